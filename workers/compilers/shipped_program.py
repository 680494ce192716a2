"""Runs a compiler that comes with tinymlaas as a program, the way a vendor's plugin is run."""

from __future__ import annotations

import importlib.util
import os
import sys
from importlib.metadata import version
from pathlib import Path

from tinymlaas.contract.compiler import CompilerDescription
from tinymlaas.system import tool_paths
from tinymlaas.workers.compilers.external_compiler import CommandCompiler, CommandConfig


class ShippedProgram(CommandCompiler):
    """The package `module`, run by this Python. Its version is that of the vendor's `package`."""

    def __init__(self, name: str, module: str, package: str) -> None:
        spec = importlib.util.find_spec(module)
        assert spec is not None and spec.origin is not None  # noqa: S101, PT018 - it is our own
        # A plugin's environment is bare, so it would not see the user's site or PYTHONPATH.
        path = os.pathsep.join(filter(os.path.isabs, sys.path))
        command = ("env", f"PYTHONPATH={path}", tool_paths.python(), "-P", "-m", module)
        config = CommandConfig(name=name, version=version(package), command=command)
        super().__init__(Path(spec.origin).parent, config)
        self._module = module

    def _description(self) -> CompilerDescription:
        """Call the program's own function: starting it would slow races that it sits out."""
        described: CompilerDescription = importlib.import_module(
            f"{self._module}.__main__"
        ).describe()
        return described

    @property
    def origin(self) -> str:
        """It comes with tinymlaas."""
        return "built in"

    def is_edited(self) -> bool:
        """Return False: an edit of our sources makes another version of the whole service."""
        return False
