"""Runs a build's steps in this process."""

import tempfile
from pathlib import Path

from tinymlaas.contract.module.compiler import CompilerDescription, CompileTask
from tinymlaas.sandbox import job_files
from tinymlaas.workers.compilers.built_in_compiler import BuiltInCompiler
from tinymlaas.workers.compilers.interface import CompilerOutput
from tinymlaas.workers.compilers.native import plugin


class InThisProcess(BuiltInCompiler):
    """native, compiling here, where a test can change it; it promises bits only if `exact`."""

    def __init__(self, *, exact: bool = True) -> None:
        super().__init__("tinymlaas.workers.compilers.native.plugin")
        self.exact = exact

    def describe(self) -> CompilerDescription:
        found = super().describe()
        operators = tuple(o.model_copy(update={"exact": self.exact}) for o in found.operators)
        return found.model_copy(update={"operators": operators})

    def compile(self, task: CompileTask, model: bytes) -> CompilerOutput:
        with tempfile.TemporaryDirectory() as name:
            compiled = plugin.compile(task, model, Path(name))
            return CompilerOutput(compiled, job_files.read(Path(name)))
