"""Generates the files of a Python package that pip builds and installs on a Linux board.

The package holds the module's sources and a build backend, so exporting needs no C compiler.
"""

from __future__ import annotations

import keyword
import sys

from tinymlaas.contract.compiler_names import NATIVE
from tinymlaas.contract.device import Core
from tinymlaas.module.archive import Archive
from tinymlaas.module.archive_layout import library_path
from tinymlaas.module.exports.example import find_error_bounds, slice_sample
from tinymlaas.module.exports.package import (
    PackageMetadata,
    check_exportable,
    check_library,
    legal_files,
    path_placeholders,
    render,
)
from tinymlaas.module.exports.sources import c_files, files_under, non_code_files
from tinymlaas.module.exports.systems import PYTHON
from tinymlaas.module.golden_files import read_golden_files
from tinymlaas.module.graph_scales import io_tensors_with_scales
from tinymlaas.module.loaders import render_loader
from tinymlaas.module.record import read_record
from tinymlaas.targets.cores import record_of

_MAX_THREADS = 64
_CACHE_LINE_BYTES = 64  # vector kernels are fastest in an arena that is aligned to it
# A package of such a name could not be imported, or would replace one that it needs.
_RESERVED_NAMES = {*keyword.kwlist, *sys.stdlib_module_names, "numpy", "pip", "test", "tinymlaas"}
# A module's header says this of its instances, unless they share variables.
_REENTRANT_MARK = b"also at the same time"


def make_python_files(archive: Archive, release: PackageMetadata) -> dict[str, bytes]:
    """Return the package's files by path; the same arguments give the same bytes.

    Raises:
        UsageError: the module is not for a Linux board's own processor, or cannot be linked.
    """
    manifest = archive.manifest
    check_exportable(archive, PYTHON)
    names = path_placeholders(archive, PYTHON, release)
    import_name = names["package"]
    if import_name.lower() in _RESERVED_NAMES or keyword.iskeyword(import_name):
        import_name += "_model"
    code = {f"src/{file}": content for file, content in c_files(archive).items()}
    libraries = []
    if not code:
        check_library(manifest, PYTHON)
        libraries = [library_path(manifest.name)]
        code = {path: archive.members[path] for path in libraries}
    extras = {f"extras/{path}": content for path, content in non_code_files(archive).items()}
    golden = read_golden_files(archive.members)
    alignment = max(manifest.arena.alignment, _CACHE_LINE_BYTES)
    # runtime/threads.c has only that part of OpenMP which our own kernels use.
    thread_flags = ["-fopenmp"] if manifest.compiler.name == NATIVE else []
    processor, cross_compiler = _name_tools(manifest.target.core)
    facts: dict[str, object] = {
        **names,
        "import_name": import_name,
        "distribution": "_".join(filter(None, import_name.lower().split("_"))),
        "license": release.license,
        "manifest": manifest,
        "digest": archive.digest,
        "extras": list(extras),
        "literal": ascii,
        "processor": processor,
        "cross_compiler": cross_compiler,
        "module_flags": [*manifest.compiler.cflags, *thread_flags, "-iquote", "include"],
        "module_sources": sorted(path for path in code if path.endswith(".c")),
        "module_libraries": libraries,
        "samples": golden.samples,
        "bounds": find_error_bounds(manifest, golden),
        "alignment": alignment,
        "max_threads": _MAX_THREADS,
    }
    files = legal_files(archive, facts) | extras
    facts["legal_paths"] = sorted(files)
    files |= code
    files |= {f"include/{file}": text for file, text in files_under(archive, "include/").items()}
    files["package/__init__.py"] = _render_python_loader(archive, alignment)
    files["package/golden.bin"] = b"".join(
        slice_sample(tensor, sample)
        for sample in range(golden.samples)
        for tensor in (*golden.inputs, *(golden.proven or golden.outputs))
    )
    facts["top_paths"] = sorted({path.partition("/")[0] for path in (*files, *PYTHON.files)})
    files |= {path: render(template, facts) for path, template in PYTHON.files.items()}
    return dict(sorted(files.items()))


def _name_tools(core: Core) -> tuple[str, str]:
    """Return gcc's name for the processor of `core`, and its cross compiler; empty for `host`."""
    if core is Core.HOST:
        return "", ""
    # An x86-64 machine uses its own gcc, but the package must not depend on who exports it.
    prefix = record_of(core).tools.prefix or "x86_64-linux-gnu-"
    return prefix.partition("-")[0], f"{prefix}gcc"


def _render_python_loader(archive: Archive, alignment: int) -> bytes:
    manifest = archive.manifest
    tensors = io_tensors_with_scales(archive)
    front_end = manifest.front_end
    constants = {
        "CLASSES": list(read_record(archive).classes),
        "FEATURES": front_end.features.model_dump(mode="json") if front_end else None,
        "STATEFUL": manifest.stateful,
        "ARENA_BYTES": manifest.arena.size,
        "ARENA_ALIGNMENT": alignment,
        "INPUT_OFFSETS": [tensor.offset for tensor in manifest.inputs],
        "OUTPUT_OFFSETS": [tensor.offset for tensor in manifest.outputs],
        "IS_REENTRANT": _REENTRANT_MARK in archive.members[f"include/{manifest.name}.h"],
        "MAX_THREADS": _MAX_THREADS,
    }
    return render_loader(
        "shared_library.py",
        manifest.name,
        tensors[: len(manifest.inputs)],
        tensors[len(manifest.inputs) :],
        **{key: ascii(value) for key, value in constants.items()},
    )
