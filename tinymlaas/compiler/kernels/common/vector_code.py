"""Finds out whether a kernel's C uses Helium, or the vector unit of an ESP32-S3 or P4."""

from __future__ import annotations

import re
from functools import cache

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.library import inline_library_files
from tinymlaas.compiler.kernels.common.pie.assembly import uses_vector_unit

_HELIUM_ACCESS = re.compile(r"v(?:ld|st)(?:r[bhw][q.]|[124]q)")  # as an intrinsic or in assembly


def has_vector_code(code: KernelCode) -> bool:
    """Return whether a kernel, or any C that it brings along, loads or stores vectors."""
    texts = (code.body.statements, code.body.helpers, *(snippet.text for snippet in code.snippets))
    has_inline_vectors = uses_vector_unit(code) or any(map(_HELIUM_ACCESS.search, texts))
    return has_inline_vectors or any(map(_has_helium, code.library))


@cache
def _has_helium(library_file: str) -> bool:
    return bool(_HELIUM_ACCESS.search(inline_library_files([library_file])[0]))
