"""Compiles C for this machine and loads it into the process of the tests."""

from __future__ import annotations

import ctypes
import subprocess
from collections.abc import Sequence
from pathlib import Path


def load(source: Path, flags: Sequence[str]) -> ctypes.CDLL:
    """Return `source` as a library. A path that was loaded before gives the old one."""
    library = source.with_suffix(".so")
    # Reading libc and libm takes two thirds of the linker's time. This process has both, and
    # loading fails for a symbol that it lacks. A sanitizer brings a library of its own.
    sanitized = any(flag.startswith("-fsanitize") for flag in flags)
    link = ["-shared", *(["-lm"] if sanitized else ["-nostdlib", "-lgcc"]), "-o", library]
    subprocess.run(["gcc", *flags, "-fPIC", source, *link], check=True)
    return ctypes.CDLL(str(library))
