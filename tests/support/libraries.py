"""Compiles C for this machine and loads it into the process of the tests."""

from __future__ import annotations

import ctypes
import subprocess
from collections.abc import Sequence
from pathlib import Path

from tinymlaas.module.toolchain.object_cache import make_key

_compiled: dict[str, bytes] = {}


def load(source: Path, flags: Sequence[str]) -> ctypes.CDLL:
    """Return `source` as a library. A path that was loaded before gives the old one.

    It may include the files beside it. Many models become the same C, which is compiled once.
    """
    library = source.with_suffix(".so")
    library.unlink(missing_ok=True)  # a loaded one must not be written to
    files = {path.name: path.read_bytes() for path in source.parent.iterdir() if path.is_file()}
    key = make_key((source.name, *flags), files)
    if key in _compiled:
        library.write_bytes(_compiled[key])
    else:
        _compile(source, flags, library)
        _compiled[key] = library.read_bytes()
    return ctypes.CDLL(str(library))


def _compile(source: Path, flags: Sequence[str], library: Path) -> None:
    # Reading libc and libm takes two thirds of the linker's time. This process has both, and
    # loading fails for a symbol that it lacks. A sanitizer brings a library of its own.
    sanitized = any(flag.startswith("-fsanitize") for flag in flags)
    link = ["-shared", *(["-lm"] if sanitized else ["-nostdlib", "-lgcc"]), "-o", library]
    subprocess.run(["gcc", *flags, "-fPIC", "-fno-use-linker-plugin", source, *link], check=True)
