"""The interface that every compiler implements, built in or external."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol, runtime_checkable

from tinymlaas.sandbox.job_files import Files

if TYPE_CHECKING:  # sandbox jobs import this module, and must stay small: see `external_job`
    from tinymlaas.contract.module.compiler import (
        Compiled,
        CompilerDescription,
        CompileTask,
        Estimate,
        Support,
    )

# The files through which a compiler gets its task and answers. RUN_FILE, RAN_FILE and OUTPUTS_FILE
# are the request, the report and the results of a run in the compiler's own simulator.
TASK_FILE = "task.json"
COMPILED_FILE = "compiled.json"
UNSUPPORTED_FILE = "unsupported.json"
RUN_FILE = "run.json"
RAN_FILE = "ran.json"
OUTPUTS_FILE = "outputs.bin"
EXIT_UNSUPPORTED = 3  # the exit status of a refusal, whose reasons are in UNSUPPORTED_FILE
MAX_JSON_BYTES = 8 << 20


@dataclass(frozen=True)
class CompilerOutput:
    """A compiler's result: its checked ``compiled.json``, and all files of its ``OUT/`` by path."""

    compiled: Compiled
    files: Files


class Compiler(Protocol):
    """A compiler behind the plugin interface (docs/reference/plugin-interface.md).

    `model` holds the bytes of the static model that the task names. Only a job in the sandbox
    parses them.
    """

    @property
    def origin(self) -> str:
        """Where the compiler comes from: ``built in``, or the folder of its ``compiler.toml``."""

    def describe(self) -> CompilerDescription:
        """Return the compiler's name, version, and supported operators, cores and options.

        Raises:
            CompilerCrashed: the compiler gave no valid description.
        """

    def supports(self, task: CompileTask, model: bytes) -> Support:
        """Return whether the compiler takes `task`.

        Raises:
            CompilerCrashed: the compiler gave no valid answer.
        """

    def estimate(self, task: CompileTask, model: bytes) -> Estimate | None:
        """Return the flash and RAM that the module of `task` will need; None if not known.

        Raises:
            UnsupportedModel: the compiler has found that it cannot take the task.
            CompilerCrashed: the compiler gave no valid answer.
        """

    def compile(self, task: CompileTask, model: bytes) -> CompilerOutput:
        """Compile the model of `task`, and return the generated files with their description.

        Raises:
            UnsupportedModel: the compiler cannot take this task after all.
            CompilerCrashed: it crashed, hung, or broke the interface.
        """

    def warm_up(self) -> None:
        """Start the process that this compiler's jobs are forked from, so that the first is quick.

        Raises:
            Failure: there is no sandbox.
        """


@runtime_checkable
class CalibratingCompiler(Protocol):
    """A compiler that can be given further files, such as the samples that its task names."""

    def compile_with_files(self, task: CompileTask, model: bytes, files: Files) -> CompilerOutput:
        """Compile as `Compiler.compile` does, with `files` beside the model."""


def task_files(task: CompileTask, model: bytes) -> Files:
    """Return ``task.json`` and the model beside it, as files."""
    return {TASK_FILE: task.model_dump_json().encode(), task.model: model}
