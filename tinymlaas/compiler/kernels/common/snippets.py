"""The shared C helpers (types, macros, DSP instructions) that specialised kernels build on."""

from __future__ import annotations

from functools import cache

from tinymlaas.compiler.kernels.common.code import Snippet
from tinymlaas.compiler.kernels.common.templates import render_shared


@cache
def types_snippet() -> Snippet:
    """Return the types and macros that all special kernels use."""
    return render_shared("common/words.c.j2", "tk_words")


@cache
def dsp_snippets() -> tuple[Snippet, ...]:
    """Return C wrappers of Arm's DSP instructions, preceded by the types that they use."""
    return types_snippet(), render_shared("common/instruction_sets/dual_mac.c.j2", "tk_dual_mac")
