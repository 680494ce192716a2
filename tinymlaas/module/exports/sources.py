"""Puts a module's C files into one folder, so that a build system needs no include paths."""

from __future__ import annotations

import codecs
import posixpath
import re
from collections.abc import Mapping

from pydantic import ValidationError

from tinymlaas.contract.errors import VerificationError
from tinymlaas.contract.wire import stored
from tinymlaas.module.archive import Archive
from tinymlaas.module.archive_layout import library_path
from tinymlaas.module.source_list import SOURCE_LIST_PATH, SourceList

_HEADERS = (".h", ".hh", ".hpp", ".inc", ".def")
_CODE = (*_HEADERS, ".c", ".cc", ".cpp", ".S")
_INCLUDE = re.compile(rb'^([ \t]*#[ \t]*include[ \t]*)(["<])([^">\n]+)[">]', re.MULTILINE)
_BY_MACRO = re.compile(rb"^[ \t]*#[ \t]*include[ \t]+\w", re.MULTILINE)
_GIVEN_OBJECT = re.compile(rb"given_[\w.+-]+\.o/")  # its name in the library
# Results depend on these, and no pragma sets them.
_ONLY_AS_FLAG = re.compile(r"-f(no-)?(un)?signed-char")


def below(archive: Archive, folder: str) -> dict[str, bytes]:
    """Return the archive's files in `folder`, by their paths from there."""
    members = archive.members.items()
    return {path.removeprefix(folder): data for path, data in members if path.startswith(folder)}


def extras_of(archive: Archive) -> dict[str, bytes]:
    """Return what the compiler has put beside its code, such as its licence."""
    given = below(archive, "src/")
    return {path: given[path] for path in _listed(archive, given).extras if path in given}


def c_files(archive: Archive) -> dict[str, bytes]:
    """Return the module's C files, each with its name in front: several modules share folders.

    Those that end in ``.c`` are to be compiled. Return none if the module needs more than a C
    compiler and these files: objects, C++, assembly.
    """
    given, prefix = below(archive, "src/"), f"{archive.manifest.name}_"
    listed = _listed(archive, given)
    whole = len(listed.sources) > 1 and not listed.objects  # one is the interface
    if not whole or not all(path.endswith(".c") and path in given for path in listed.sources):
        return {}
    if any(map(_ONLY_AS_FLAG.fullmatch, archive.manifest.compiler.cflags)):
        return {}

    def meant(path: str, found: re.Match[bytes]) -> str | None:
        beside = [posixpath.dirname(path)] * (found[2] == b'"')
        name = found[3].decode(errors="replace")
        places = (posixpath.join(folder, name) for folder in (*beside, *listed.include_dirs))
        return next((each for each in map(posixpath.normpath, places) if each in given), None)

    texts: dict[str, bytes] = {}
    todo = [*listed.sources, *(path for path in given if path.endswith(_HEADERS))]
    while todo:
        if (path := todo.pop()) not in texts:
            texts[path] = given[path].removeprefix(codecs.BOM_UTF8)
            todo += filter(None, (meant(path, each) for each in _INCLUDE.finditer(texts[path])))
    new = _flat_names(sorted(texts), listed, prefix)
    if new is None or any(map(_BY_MACRO.search, texts.values())):
        return {}

    def rewritten(path: str) -> bytes:
        def renamed(found: re.Match[bytes]) -> bytes:
            file = meant(path, found)
            return found[0] if file is None else b'%b"%b"' % (found[1], new[file].encode())

        return _INCLUDE.sub(renamed, texts[path])

    return {name: rewritten(path) for path, name in new.items()}


def _flat_names(paths: list[str], listed: SourceList, prefix: str) -> dict[str, str] | None:
    """Return names without folders; None if two are the same. What is only included ends in .h."""
    flat = {
        path: path.replace("/", "_") + ".h" * (path not in listed.sources and path[-2:] != ".h")
        for path in paths
    }
    short = {
        path: name if name.startswith(prefix) else prefix + name for path, name in flat.items()
    }
    long = {path: prefix + name for path, name in flat.items()}
    distinct = (new for new in (short, long) if len({*map(str.lower, new.values())}) == len(new))
    return next(distinct, None)


def _listed(archive: Archive, given: Mapping[str, bytes]) -> SourceList:
    """Return the module's list of sources; for one without, what its files show.

    Raises:
        VerificationError: the list is malformed.
    """
    if SOURCE_LIST_PATH in archive.members:
        try:
            return stored(archive.members[SOURCE_LIST_PATH], SourceList)
        except ValidationError:
            raise VerificationError(f"the module's {SOURCE_LIST_PATH} is malformed") from None
    library = archive.members.get(library_path(archive.manifest.name), b"")
    plain = all("/" not in path and path.endswith((".c", ".h")) for path in given)
    whole = plain and not _GIVEN_OBJECT.search(library)
    return SourceList(
        sources=tuple(path for path in given if whole and path.endswith(".c")),
        extras=tuple(path for path in given if not path.endswith(_CODE)),
    )
