"""Runs a compiler that comes with tinymlaas as a program, the way a vendor's plugin is run."""

from __future__ import annotations

import importlib.util
import os
import sys
from importlib.metadata import version
from pathlib import Path

from tinymlaas.contract.errors import CompilerCrashed
from tinymlaas.contract.module.compiler import CompilerDescription
from tinymlaas.sandbox import python_paths
from tinymlaas.system import tool_paths
from tinymlaas.workers.compilers.external_compiler import CommandCompiler, CommandConfig
from tinymlaas.workers.compilers.external_job import ProgramEnd
from tinymlaas.workers.compilers.plugin_program import EXIT_OWN_BUG


class ShippedProgram(CommandCompiler):
    """A bundled compiler that runs as ``python -m module``, like an external plugin.

    Its version is that of the vendor's `package`.
    """

    def __init__(
        self, name: str, module: str, package: str, simulation_file_bytes: int | None
    ) -> None:
        """Wrap `module`. `simulation_file_bytes` is the largest file its simulator may write."""
        spec = importlib.util.find_spec(module)
        assert spec is not None and spec.origin is not None  # noqa: S101, PT018 - it is our own
        # A plugin's environment is bare, so it would not see the user's site or PYTHONPATH.
        # An editable install has only a stand-in on `sys.path`, which the sandbox does not mount.
        folders = [*map(str, python_paths.search_path()), *filter(os.path.isabs, sys.path)]
        path = os.pathsep.join(dict.fromkeys(folders))
        command = ("env", f"PYTHONPATH={path}", tool_paths.python_executable(), "-P", "-m", module)
        config = CommandConfig(name=name, version=version(package), command=command)
        super().__init__(Path(spec.origin).parent, config)
        self._module = module
        self.simulation_file_bytes = simulation_file_bytes

    def _query_description(self) -> CompilerDescription:
        """Get the compiler's description in this process, without starting its program.

        Starting it would slow down even the jobs that do not use this compiler.
        """
        description: CompilerDescription = importlib.import_module(
            f"{self._module}.__main__"
        ).describe()
        return description

    def _check_exit_status(self, ended: ProgramEnd, verb: str) -> None:
        try:
            super()._check_exit_status(ended, verb)
        except CompilerCrashed as error:
            # Any other status reports a crash of the vendor's code, or a fault of the machine.
            error.is_defect = ended.status == EXIT_OWN_BUG
            raise

    @property
    def origin(self) -> str:
        """Where this compiler comes from, for listings: always "built in"."""
        return "built in"

    def is_edited(self) -> bool:
        """Return False: a change to a bundled compiler changes the whole service's version."""
        return False
