"""Hashes tinymlaas's own source files, so that a changed compiler never reuses cached builds."""

from __future__ import annotations

import hashlib
import importlib.util
import os
import re
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path

from tinymlaas.system import tool_paths
from tinymlaas.targets import simulator_choice

BUILDING = tuple(
    f"tinymlaas.{name}"
    for name in (
        *("compiler", "contract", "data", "models", "module", "prepare", "sandbox"),
        *("system.seals", "system.template_cache"),
        *("system.tool_paths", "system.tool_versions", "system.tools", "system.zig"),
        *("targets.core_record", "targets.cores", "targets.instructions", "targets.machines"),
        *("targets.counters", "targets.msp430_multiplier", "targets.xtensa"),
        *("targets.address_ranges", "targets.linker_map", "targets.pipelines"),
        *("targets.simulator_choice", "targets.xtensa_instructions"),
        *("targets.pie_instructions", "targets.p4_pie_instructions", "targets.esp32_p4"),
        *("workers.build", "workers.compilers"),
        "workers.tasks.execution",
        "workers.tasks.handlers",
        "workers.tasks.stored_results",
    )
)
"""The code that can affect a module or its verification. A test checks it against the imports."""
# No build reads these, or hidden files. Any other file counts, so that no new kind is missed.
_UNREAD_FOLDERS = ("/module/exports", "/module/signing", "/contract/schemas", "/__pycache__")
_UNREAD_FILES = (".md", "~")
# A note is a file that caches a digest, together with the state of the files that it covers.
_NOTES = Path(__file__).with_name("__pycache__")
# A file system's clock may tick only every two seconds, so a younger file can change unnoticed.
_SETTLING_NS = 2 * 10**9
_by_state: dict[str, str] = {}  # the digests known to this process, by `_describe_state`
# How much code before a string is searched for the colon that makes the string a docstring.
_LOOKBEHIND_BYTES = 40
_QUOTES = b'"""'
_COMMENTS = re.compile(rb"^ *#[^\n]*\n", re.MULTILINE)
_BLOCK_BEGINS = re.compile(rb":\n *\Z")


@cache
def source_digest(*names: str) -> str:
    """Return the SHA-256 of the source files of the packages or modules `names`.

    It changes with any code and any file name. It does not change with comments and docstrings, or
    with the place where the packages are installed.
    Like bytecode, it is kept in ``__pycache__`` and used again while no file has been touched.
    """
    files = source_files(*names)
    state = _describe_state((__file__, *files.values()))
    if state is None:
        return _hash_sources(files)
    if state not in _by_state:
        note = _NOTES / f"sources-{hashlib.sha256(repr(names).encode()).hexdigest()[:16]}"
        _by_state[state] = _read_note(note, state) or _write_note(note, state, _hash_sources(files))
    return _by_state[state]


def _hash_sources(files: Mapping[str, str]) -> str:
    digest = hashlib.sha256()
    for name, path in files.items():
        with open(path, "rb", buffering=0) as file:
            content = file.read()
        if name.endswith(".py"):
            content = strip_docs_and_comments(content)
        digest.update(f"{name}:{len(content)}:".encode() + content)
    return digest.hexdigest()


def _describe_state(paths: Sequence[str]) -> str | None:
    """Return a digest of the files' paths, sizes and times; None if one has only just changed."""
    settled = time.time_ns() - _SETTLING_NS
    facts = [(x.st_mtime_ns, x.st_ctime_ns, x.st_size, x.st_ino) for x in map(os.stat, paths)]
    # The first two facts are the times of the last change to the content and to the metadata.
    if any(file_facts[0] > settled or file_facts[1] > settled for file_facts in facts):
        return None
    return hashlib.sha256(ascii((paths, facts)).encode()).hexdigest()


def _read_note(note: Path, state: str) -> str | None:
    with suppress(OSError, UnicodeError):
        if match := re.fullmatch(f"{state} ([0-9a-f]+)\n", note.read_text("ascii")):
            return match[1]
    return None


def _write_note(note: Path, state: str, digest: str) -> str:
    with suppress(OSError):  # in a read-only installation each program reads the files
        note.parent.mkdir(exist_ok=True)
        note.write_text(f"{state} {digest}\n", "ascii", newline="\n")
    return digest


def source_files(*names: str) -> dict[str, str]:
    """Map the files that `source_digest` covers from names like ``tinymlaas/x.py`` to paths."""
    paths_by_name: dict[str, str] = {}
    for name in names:
        spec = importlib.util.find_spec(name)
        if spec is None or spec.origin is None:
            raise ModuleNotFoundError(f"no module named {name}")
        origin = Path(spec.origin)
        folder = (spec.parent or "").replace(".", "/")
        if origin.stem == "__init__":
            paths_by_name.update(_files_below(str(origin.parent), folder))
        else:
            paths_by_name[f"{folder}/{origin.name}"] = spec.origin
    return paths_by_name


def _files_below(folder: str, name: str) -> Iterator[tuple[str, str]]:
    """Yield (name, path) of the files below `folder` that the digest covers, in sorted order.

    `name` is the prefix of the yielded names. Excluded folders are not entered, which saves time.
    """
    with os.scandir(folder) as listing:
        entries = sorted(listing, key=lambda entry: entry.name)
    for entry in entries:
        entry_name = f"{name}/{entry.name}"
        if entry.name.startswith("."):
            continue
        if entry.is_dir(follow_symlinks=False):
            if not entry_name.endswith(_UNREAD_FOLDERS):
                yield from _files_below(entry.path, entry_name)
        elif entry.is_file() and not entry_name.endswith(_UNREAD_FILES):
            yield entry_name, entry.path


def files_digest(root: Path, paths: Iterable[Path]) -> str:
    """Return the SHA-256 over the names below `root` and the contents of files, in this order."""
    digest = hashlib.sha256()
    for path in paths:
        content = path.read_bytes()
        digest.update(f"{path.relative_to(root)}:{len(content)}:".encode() + content)
    return digest.hexdigest()


def strip_docs_and_comments(source: bytes) -> bytes:
    """Return Python source without docstrings and without lines that are comments.

    All other strings stay, as they may be templates.
    """
    first, *parts = source.split(_QUOTES)  # code and strings alternate
    code = first
    stripped_parts = list[bytes]()
    for text, after in zip(parts[::2], parts[1::2], strict=False):
        # A string is a docstring if it begins the file, or directly follows a line that ends in a
        # colon.
        is_docstring = (
            _BLOCK_BEGINS.search(code[-_LOOKBEHIND_BYTES:]) if stripped_parts else not code.strip()
        )
        stripped_parts += [_COMMENTS.sub(b"", code), b"" if is_docstring else text]
        code = after
    return _QUOTES.join([*stripped_parts, _COMMENTS.sub(b"", code)])


@cache
def service_sources_digest() -> str:
    """Return the digest of the tinymlaas source files that can affect a build's result."""
    return source_digest(*BUILDING)


def identify_tools() -> str:
    """Return what identifies the tools that replace the system's gcc and QEMU here, or "".

    Raises:
        UsageError: the user's choice of toolchains or of the simulator is wrong.
        ToolNotInstalled: the user has chosen Unicorn, which is missing.
    """
    return tool_paths.compilers_digest() + simulator_choice.describe_replacements()


def service_digest() -> str:
    """Return a digest of tinymlaas's build code and of `identify_tools`; raises as that does."""
    tools_id = identify_tools()
    sources = service_sources_digest()
    return hashlib.sha256(f"{sources} {tools_id}".encode()).hexdigest() if tools_id else sources
