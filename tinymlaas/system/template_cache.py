"""Keeps compiled Jinja templates in ``__pycache__``: compiling takes longer than rendering."""

from __future__ import annotations

import sys
from contextlib import suppress
from pathlib import Path

import jinja2


class TemplateCache(jinja2.FileSystemBytecodeCache):
    """A cache that does nothing where it cannot write. Jinja checks entries against the source."""

    def __init__(self, folder: Path, configured_in: str) -> None:
        """Use `folder` for the Jinja environment that the Python file `configured_in` sets up."""
        super().__init__(str(folder))
        configuration = Path(configured_in).read_text("utf-8")
        self._settings = f"{sys.implementation.cache_tag} {jinja2.__version__} {configuration}"

    def get_cache_key(self, name: str, filename: str | None = None) -> str:
        """Return a template's key, which is the same whichever link leads to its file."""
        return super().get_cache_key(name, self._settings)

    def load_bytecode(self, bucket: jinja2.bccache.Bucket) -> None:
        """Load a compiled template, unless it is missing or another user's."""
        with suppress(OSError):
            super().load_bytecode(bucket)

    def dump_bytecode(self, bucket: jinja2.bccache.Bucket) -> None:
        """Store a compiled template, unless the folder is missing or read-only."""
        with suppress(OSError):
            super().dump_bytecode(bucket)
