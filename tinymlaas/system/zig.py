"""Finds zig, which PyPI's package `ziglang` installs, and which contains clang, LLD and ar."""

from __future__ import annotations

import functools
import importlib.util
import os
from pathlib import Path

PACKAGE = "ziglang"
EXTRA = "standalone"


def find_program() -> Path | None:
    """Return the path of the program zig, or None if its package is not installed."""
    spec = importlib.util.find_spec(PACKAGE)
    if spec is None or spec.origin is None:
        return None
    program = Path(spec.origin).with_name("zig.exe" if os.name == "nt" else "zig")
    return program if program.is_file() else None


@functools.cache
def package_version() -> str:
    """Return the version of the installed package."""
    from importlib.metadata import version  # slow, and not needed where gcc is installed

    return version(PACKAGE)


def cache_variables(folder: Path) -> dict[str, str]:
    """Return the variables that put zig's caches below `folder`, as the home may be read-only."""
    cache = str(folder.absolute() / ".zig-cache")
    return {"ZIG_GLOBAL_CACHE_DIR": cache, "ZIG_LOCAL_CACHE_DIR": cache}
