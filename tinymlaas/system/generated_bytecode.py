"""Keeps the bytecode of what the standard library generates, as Python keeps that of files.

`dataclasses` writes and compiles the methods of each class, and `typing` compiles each annotation,
at every start. For our several hundred classes that is a sixth of a short command.
Bytecode is found by its whole source text, so an entry can be missing but never out of date.
"""

from __future__ import annotations

import atexit
import contextlib
import dataclasses
import marshal
import os
import sys
import typing
from types import CodeType
from typing import Any

_NAME = f"generated.{sys.implementation.cache_tag}-{sys.hexversion:x}"
_MAX_ENTRIES = 20_000  # then those that a program has not used are dropped


class BytecodeCache:
    """Compiled source texts, which are read from a file and can be written back to it."""

    def __init__(self, path: str) -> None:
        """Read the file `path`; if it is missing or damaged, begin without entries."""
        self._path = path
        self._stored: dict[tuple[str, str, str], bytes] = {}
        self._used: dict[tuple[str, str, str], CodeType] = {}
        with (
            contextlib.suppress(OSError, EOFError, ValueError, TypeError),
            open(path, "rb") as file,
        ):
            self._stored = dict(marshal.loads(file.read()))  # noqa: S302 - as trusted as a .pyc

    def compile(self, source: Any, filename: str, mode: str, *more: Any, **named: Any) -> Any:
        """Do what the built-in `compile` does in a module without ``__future__`` imports."""
        if more or named or not isinstance(source, str):
            return compile(source, filename, mode, *more, **named)
        key = (str(source), filename, mode)
        if key not in self._used:
            if key in self._stored:
                self._used[key] = marshal.loads(self._stored[key])  # noqa: S302
            else:
                self._used[key] = compile(source, filename, mode, dont_inherit=True)
        return self._used[key]

    def execute(self, source: Any, namespace: dict[str, Any], *more: Any, **named: Any) -> None:
        """Do what the built-in `exec` does with a global `namespace`."""
        code = self.compile(source, "<string>", "exec") if isinstance(source, str) else source
        exec(code, namespace, *more, **named)  # noqa: S102 - in place of the caller's own

    def save(self) -> None:
        """Write the file if there are new entries, unless its folder is read-only."""
        used = dict(self._used)  # other threads may still import
        if used.keys() <= self._stored.keys():
            return
        kept = self._stored if len(self._stored) < _MAX_ENTRIES else {}
        entries = kept | {key: marshal.dumps(code) for key, code in used.items() if key not in kept}
        unfinished = f"{self._path}.{os.urandom(8).hex()}"
        try:
            with open(unfinished, "xb") as file:
                file.write(marshal.dumps(entries))
            os.replace(unfinished, self._path)
        except OSError:
            with contextlib.suppress(OSError):
                os.unlink(unfinished)


def enable(*, save: bool = True) -> None:
    """Have `dataclasses` and `typing` use a cache in our ``__pycache__``. Only for entry points.

    With `save`, new entries are written when the program ends.
    A module's global hides the built-in function of that name. A Python whose modules no longer
    call these functions is as correct, and as slow, as without this.
    """
    if "exec" not in vars(dataclasses):
        cache = BytecodeCache(os.path.join(os.path.dirname(__file__), "__pycache__", _NAME))
        vars(dataclasses)["exec"], vars(typing)["compile"] = cache.execute, cache.compile
        if save:
            atexit.register(cache.save)
