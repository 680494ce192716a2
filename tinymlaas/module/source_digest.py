"""Computes a digest of our own source files, so that no changed compiler uses an old cache."""

from __future__ import annotations

import hashlib
import importlib.util
import re
from collections.abc import Iterable
from functools import cache
from pathlib import Path

from tinymlaas.system import tool_paths

# All sources that can change a module's bytes or numbers; part of the action digest.
_SERVICE = tuple(
    f"tinymlaas.{room}"
    for room in (
        "compiler",
        "contract",
        "models",
        "module",
        "signing",
        "toolchain",
        "verify",
        "workers",
    )
)
_INDENT = 40
_QUOTES = b'"""'
_COMMENTS = re.compile(rb"^ *#[^\n]*\n", re.MULTILINE)
_BLOCK_BEGINS = re.compile(rb":\n *\Z")
_SUFFIXES = {".py", ".c", ".h", ".S", ".ld", ".j2", ".mjs", ".in", ".json"}


@cache
def source_digest(*names: str) -> str:
    """Return the SHA-256 of the source files of the packages or modules `names`.

    It changes with any code and any file name. It does not change with comments and docstrings, or
    with the place where the packages are installed.
    """
    digest = hashlib.sha256()
    for name in names:
        spec = importlib.util.find_spec(name)
        if spec is None or spec.origin is None:
            raise ModuleNotFoundError(f"no module named {name}")
        origin = Path(spec.origin)
        root = origin.parent
        files = root.rglob("*") if origin.name == "__init__.py" else [origin]
        for path in sorted(p for p in files if p.suffix in _SUFFIXES and p.is_file()):
            content = path.read_bytes()
            if path.suffix == ".py":
                content = without_prose(content)
            digest.update(f"{name}/{path.relative_to(root)}:{len(content)}:".encode() + content)
    return digest.hexdigest()


def files_digest(root: Path, paths: Iterable[Path]) -> str:
    """Return the SHA-256 over the names below `root` and the contents of files, in this order."""
    digest = hashlib.sha256()
    for path in paths:
        content = path.read_bytes()
        digest.update(f"{path.relative_to(root)}:{len(content)}:".encode() + content)
    return digest.hexdigest()


def without_prose(source: bytes) -> bytes:
    """Return Python source without docstrings and without lines that are comments.

    All other strings stay, as they may be templates.
    """
    first, *parts = source.split(_QUOTES)  # code and strings alternate
    code, kept = first, list[bytes]()
    for text, after in zip(parts[::2], parts[1::2], strict=False):
        documents = _BLOCK_BEGINS.search(code[-_INDENT:]) if kept else not code.strip()
        kept += [_COMMENTS.sub(b"", code), b"" if documents else text]
        code = after
    return _QUOTES.join([*kept, _COMMENTS.sub(b"", code)])


def service_sources() -> str:
    """Return the digest of this service's sources."""
    return source_digest(*_SERVICE)


def service_digest() -> str:
    """Return this service's version: its sources, and compilers that replace the system's.

    Raises:
        UsageError: the user's choice of toolchains is wrong.
    """
    own = tool_paths.own_compilers()
    sources = service_sources()
    return hashlib.sha256(f"{sources} {own}".encode()).hexdigest() if own else sources
