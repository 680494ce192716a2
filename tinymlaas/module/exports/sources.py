"""Puts a module's C files into one folder, so that a build system needs no include paths."""

from __future__ import annotations

import codecs
import posixpath
import re
from collections.abc import Mapping

from pydantic import ValidationError

from tinymlaas.contract.compiler_names import BINARY_WEIGHTS_SUFFIX
from tinymlaas.contract.errors import VerificationError
from tinymlaas.contract.module.stand_in import VECTOR_UNIT_MACRO
from tinymlaas.contract.wire import parse_stored
from tinymlaas.module.archive import Archive
from tinymlaas.module.archive_layout import library_path
from tinymlaas.module.source_list import SOURCE_LIST_PATH, SourceList, is_plain_c

_HEADERS = (".h", ".hh", ".hpp", ".inc", ".def")
_CODE = (*_HEADERS, ".c", ".cc", ".cpp", ".S", BINARY_WEIGHTS_SUFFIX)
# The groups are the directive, the opening quote or bracket, and the file's name.
_INCLUDE = re.compile(rb'^([ \t]*#[ \t]*include[ \t]*)(["<])([^">\n]+)[">]', re.MULTILINE)
_BY_MACRO = re.compile(rb"^[ \t]*#[ \t]*include[ \t]+\w", re.MULTILINE)
# The name, in the static library, of an object that a compiler supplied in place of a source file.
_GIVEN_OBJECT = re.compile(rb"given_[\w.+-]+\.o/")
# Results depend on these, and no pragma sets them.
_ONLY_AS_FLAG = re.compile(r"-f(no-)?(un)?signed-char")


def files_under(archive: Archive, folder: str) -> dict[str, bytes]:
    """Return the archive's files in `folder`, by their paths from there."""
    members = archive.members.items()
    return {path.removeprefix(folder): data for path, data in members if path.startswith(folder)}


def non_code_files(archive: Archive) -> dict[str, bytes]:
    """Return the files other than code that the compiler added to a module, such as its licence."""
    files = files_under(archive, "src/")
    return {path: files[path] for path in _read_source_list(archive, files).extras if path in files}


def has_vector_kernels(archive: Archive) -> bool:
    """Return whether a module has kernels for the vector unit of an ESP32-S3 or P4."""
    return any(
        VECTOR_UNIT_MACRO.encode() in content for content in files_under(archive, "src/").values()
    )


def c_files(archive: Archive) -> dict[str, bytes]:
    """Return a module's C sources, headers and binary weights, renamed to live in a single folder.

    Each file name gets the module's name as a prefix, because several modules may share the folder.
    The files that end in ``.c`` are to be compiled. The result is empty if the module needs more
    than a C compiler and these files: objects, C++ or assembly.
    """
    files = files_under(archive, "src/")
    prefix = f"{archive.manifest.name}_"
    source_list = _read_source_list(archive, files)
    is_all_source = len(source_list.sources) > 1 and not source_list.objects  # one is the interface
    if not is_all_source or not all(
        path.endswith(".c") and path in files for path in source_list.sources
    ):
        return {}
    if any(map(_ONLY_AS_FLAG.fullmatch, archive.manifest.compiler.cflags)):
        return {}

    def resolve_include(path: str, include: re.Match[bytes]) -> str | None:
        sibling_folders = [posixpath.dirname(path)] if include[2] == b'"' else []
        name = include[3].decode(errors="replace")
        candidate_paths = (
            posixpath.join(folder, name) for folder in (*sibling_folders, *source_list.include_dirs)
        )
        return next(
            (
                candidate_path
                for candidate_path in map(posixpath.normpath, candidate_paths)
                if candidate_path in files
            ),
            None,
        )

    texts: dict[str, bytes] = {}
    todo = [*source_list.sources, *(path for path in files if path.endswith(_HEADERS))]
    while todo:
        if (path := todo.pop()) not in texts:
            texts[path] = files[path].removeprefix(codecs.BOM_UTF8)
            todo += filter(
                None,
                (resolve_include(path, directive) for directive in _INCLUDE.finditer(texts[path])),
            )
    new_names = _flat_names(sorted(texts), source_list, prefix)
    # An #include that names its file by a macro cannot be rewritten.
    if new_names is None or any(map(_BY_MACRO.search, texts.values())):
        return {}

    def rewritten(path: str) -> bytes:
        def renamed(include: re.Match[bytes]) -> bytes:
            file = resolve_include(path, include)
            return (
                include[0] if file is None else b'%b"%b"' % (include[1], new_names[file].encode())
            )

        return _INCLUDE.sub(renamed, texts[path])

    # A header finds its binary weights by its own name.
    weights = {
        f"{name}.bin": files[f"{path}.bin"]
        for path, name in new_names.items()
        if f"{path}.bin".endswith(BINARY_WEIGHTS_SUFFIX) and f"{path}.bin" in files
    }
    return {name: rewritten(path) for path, name in new_names.items()} | weights


def _flat_names(paths: list[str], source_list: SourceList, prefix: str) -> dict[str, str] | None:
    """Map source paths to prefixed file names without folders; None if two names collide.

    A file that is only included, never compiled, gets the suffix ``.h``.
    """
    flat = {}
    for path in paths:
        suffix = "" if path in source_list.sources or path.endswith(".h") else ".h"
        flat[path] = path.replace("/", "_") + suffix
    prefixed_if_needed = {
        path: name if name.startswith(prefix) else prefix + name for path, name in flat.items()
    }
    always_prefixed = {path: prefix + name for path, name in flat.items()}
    # Some file systems ignore case.
    collision_free = (
        names
        for names in (prefixed_if_needed, always_prefixed)
        if len({*map(str.lower, names.values())}) == len(names)
    )
    return next(collision_free, None)


def _read_source_list(archive: Archive, files: Mapping[str, bytes]) -> SourceList:
    """Return the module's source list (sources.json), or infer it from the files if absent.

    Raises:
        VerificationError: the list is malformed.
    """
    if SOURCE_LIST_PATH in archive.members:
        try:
            return parse_stored(archive.members[SOURCE_LIST_PATH], SourceList)
        except ValidationError:
            raise VerificationError(
                f"the module's {SOURCE_LIST_PATH} is malformed. Fetch or compile the module again"
            ) from None
    library = archive.members.get(library_path(archive.manifest.name), b"")
    has_all_sources = is_plain_c(files) and not _GIVEN_OBJECT.search(library)
    return SourceList(
        sources=tuple(path for path in files if has_all_sources and path.endswith(".c")),
        extras=tuple(path for path in files if not path.endswith(_CODE)),
    )
