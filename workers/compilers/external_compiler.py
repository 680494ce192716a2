"""Runs an external compiler: a program that answers ``describe``, ``supports`` and ``compile``."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

from pydantic import Field, ValidationError

from tinymlaas import sandbox
from tinymlaas.contract.base import Model
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import CompilerCrashed, UsageError
from tinymlaas.contract.exit_status import raise_if_machine_fault
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.chips import Ran, RunTask
from tinymlaas.contract.module.compiler import CompilerDescription, CompileTask, Estimate, Support
from tinymlaas.contract.toml_text import NotToml, load_toml
from tinymlaas.models.tflite.shape_signatures import strip
from tinymlaas.sandbox import WorkKind
from tinymlaas.sandbox.job_files import Files
from tinymlaas.workers.compilers import plugin_progress
from tinymlaas.workers.compilers.external_job import ProgramEnd, run_program
from tinymlaas.workers.compilers.folder_digest import folder_digest
from tinymlaas.workers.compilers.interface import (
    EXIT_UNSUPPORTED,
    RUN_FILE,
    CompilerOutput,
    task_files,
)
from tinymlaas.workers.compilers.output_check import (
    parse,
    read_compiled,
    read_run_result,
    read_unsupported,
    trim_reasons,
)

CONFIG_FILE = "compiler.toml"
_ASK_SECONDS = 30.0  # the time limit of describe, supports and estimate


class CommandConfig(Model):
    """The contents of an external compiler's ``compiler.toml``: name, version and command.

    The command runs in the compiler's folder.

    `ignore` has patterns of files in the folder whose changes are no reason to compile again.
    """

    name: Annotated[str, Field(pattern=r"^[a-z][a-z0-9-]*$", max_length=32)]
    version: Annotated[str, Field(min_length=1)]
    command: Annotated[tuple[str, ...], Field(min_length=1)]
    ignore: tuple[str, ...] = ()


class CommandCompiler:
    """An external compiler plugin: a program in its own folder, run in the sandbox."""

    # The largest file that its simulator may write, if the sandbox's usual limit is too small.
    simulation_file_bytes: int | None = None

    def __init__(
        self, folder: Path, config: CommandConfig, compile_seconds: float | None = None
    ) -> None:
        """Wrap the external compiler in `folder`, which `config` describes.

        `compile_seconds` limits one compile, instead of the sandbox's own limit.
        """
        self._folder = folder
        self._config = config
        self._compile_seconds = compile_seconds
        self._described: CompilerDescription | None = None
        # The folder's digest when the compiler was described; empty if edits are ignored.
        self._described_digest = ""
        # The last TFLite model, and what `strip` made of it: None if it needed no change.
        self._last_stripped: tuple[bytes, bytes | None] | None = None

    @property
    def origin(self) -> str:
        """The path of the folder in which this external compiler was found."""
        return str(self._folder)

    @property
    def name(self) -> str:
        """The external compiler's name, from its compiler.toml."""
        return self._config.name

    def describe(self) -> CompilerDescription:
        """Ask the external compiler to describe itself, and cache the answer.

        A digest of the compiler's files is appended to its build ID.
        """
        if self._described is None:
            digest = self._folder_digest()
            description = self._query_description()
            # Without the sandbox, a compiler may write into its folder and so change the digest.
            # Then the build ID that it states itself is used alone.
            self._described_digest = (
                "" if description.build and sandbox.settings().unsafe else digest
            )
            build = "+".join(filter(None, (description.build, self._described_digest[:16])))
            self._described = description.model_copy(update={"build": build})
        return self._described

    def is_edited(self) -> bool:
        """Return whether the folder has changed since the compiler was described."""
        return bool(self._described_digest) and self._described_digest != self._folder_digest()

    def reload(self) -> None:
        """Re-read the external compiler's compiler.toml, and drop its cached description.

        Raises:
            UsageError: see `load`.
        """
        self._config = _read_config(self._folder)
        self._described = None

    def _folder_digest(self) -> str:
        return folder_digest(self._folder, [pattern.strip("/") for pattern in self._config.ignore])

    def _query_description(self) -> CompilerDescription:
        """Run ``describe``, and check its name and version against compiler.toml."""
        subject = f"{self.name}: describe"
        description = parse(CompilerDescription, self._query_program("describe"), subject)
        if (description.name, description.version) != (self._config.name, self._config.version):
            raise CompilerCrashed(
                f"{subject} says {description.name} {description.version}, its {CONFIG_FILE} says "
                f"{self._config.name} {self._config.version}. The compiler must give the same "
                "name and version in both"
            )
        return description

    def _task_files(self, task: CompileTask, model: bytes) -> Files:
        """Return the files to give an external compiler, with all model dimensions fixed."""
        if task.format is not ModelFormat.TFLITE:
            return task_files(task, model)
        model_and_stripped = self._last_stripped
        if model_and_stripped is None or model_and_stripped[0] != model:
            stripped_model = sandbox.call(
                strip, model, step=WorkKind.INSPECT, what="preparing the model"
            )
            model_and_stripped = self._last_stripped = model, stripped_model
        if (changed := model_and_stripped[1]) is None:
            return task_files(task, model)
        summary = task.summary.model_copy(update={"digest": sha256(changed)})
        return task_files(task.model_copy(update={"summary": summary}), changed)

    def supports(self, task: CompileTask, model: bytes) -> Support:
        """Ask the external compiler whether it can compile `task`, and why not."""
        answer = self._query_program("supports", self._task_files(task, model))
        support = parse(Support, answer, f"{self.name}: supports")
        return Support(reasons=trim_reasons(support.reasons))

    def estimate(self, task: CompileTask, model: bytes) -> Estimate | None:
        """Ask the external compiler for a size estimate; None if it offers no estimates."""
        if not self.describe().estimates:
            return None
        answer = self._query_program("estimate", self._task_files(task, model))
        return parse(Estimate, answer, f"{self.name}: estimate")

    def compile(self, task: CompileTask, model: bytes) -> CompilerOutput:
        """Run the external compiler on `task` in the sandbox, and return its validated output."""
        return self.compile_with_files(task, model, {})

    def compile_with_files(self, task: CompileTask, model: bytes, files: Files) -> CompilerOutput:
        """Run the external compiler on `task`, with further `files` beside the model."""
        input_files = files | self._task_files(task, model)
        ended = self._run("compile", WorkKind.COMPILE, self._compile_seconds, input_files)
        if ended.status == EXIT_UNSUPPORTED:
            raise read_unsupported(ended.files, self.name)
        self._check_exit_status(ended, "compile")
        output = read_compiled(ended.files, self.describe())
        compiled = output.compiled
        # If the model has state and the compiler gives an init function, the module is marked
        # stateful without the compiler saying so. An init named `<name>_reset` is the exception.
        if task.summary.stateful and compiled.init not in (None, f"{task.name}_reset"):
            return CompilerOutput(compiled.model_copy(update={"stateful": True}), output.files)
        return output

    def run(self, task: RunTask, files: Files) -> tuple[Ran, bytes]:
        """Have the external compiler run a module in its own simulator, and return the results."""
        input_files = files | {RUN_FILE: task.model_dump_json().encode()}
        ended = self._run("run", WorkKind.SIMULATE, None, input_files)
        if ended.status == EXIT_UNSUPPORTED:
            raise read_unsupported(ended.files, self.name)
        self._check_exit_status(ended, "run")
        return read_run_result(ended.files, self.name)

    def warm_up(self) -> None:
        """Start the process that jobs are forked from.

        Raises:
            Failure: there is no sandbox.
        """
        sandbox.start_fork_server(readable=(self._folder,))

    def _query_program(self, verb: str, task: Files | None = None) -> bytes:
        """Run one of the short commands, such as ``describe``, and return its stdout."""
        ended = self._run(verb, WorkKind.ESTIMATE, _ASK_SECONDS, task)
        self._check_exit_status(ended, verb)
        return ended.output

    def _check_exit_status(self, ended: ProgramEnd, verb: str) -> None:
        if ended.status != 0:
            raise_if_machine_fault(f"{self.name}: {verb}", ended.status)
            raise CompilerCrashed(
                f"{self.name}: {verb} ended with status {ended.status}: {ended.complaint}"
            )

    def _command(self) -> list[str]:
        program, *rest = self._config.command
        local_program = self._folder / program
        return [str(local_program) if local_program.is_file() else program, *rest]

    def _run(
        self, verb: str, step: WorkKind, seconds: float | None, task: Files | None
    ) -> ProgramEnd:
        """Run the program once in a sandbox job that can read the compiler's folder."""
        subject = f"{self.name}: {verb}"
        try:
            ended = sandbox.call(
                run_program,
                self._command(),
                str(self._folder),
                verb,
                task,
                step=step,
                what=subject,
                seconds=seconds,
                files=self.simulation_file_bytes if step is WorkKind.SIMULATE else None,
                readable=(self._folder,),
                # The program reports its progress in the lines that it prints.
                hears=plugin_progress.ProgressParser().feed,
            )
        except CompilerCrashed as error:
            prefixed_reasons = (
                line if line.startswith(subject) else f"{subject}: {line}" for line in error.reasons
            )
            prefixed_error = CompilerCrashed(*prefixed_reasons)
            prefixed_error.is_defect = error.is_defect  # a limit on time or memory is none
            raise prefixed_error from None
        return ended


def load(folder: Path) -> CommandCompiler:
    """Return the compiler that ``folder/compiler.toml`` describes.

    Raises:
        UsageError: the file is missing or wrong; the message says what is wrong.
    """
    return CommandCompiler(folder, _read_config(folder))


def _read_config(folder: Path) -> CommandConfig:
    path = folder / CONFIG_FILE
    try:
        return CommandConfig.model_validate(load_toml(path.read_bytes()))
    except OSError as error:
        raise UsageError(
            f"no compiler in {folder}: cannot read {CONFIG_FILE}: {error}. "
            "Correct the compiler's folder (docs/models/add-a-compiler.md)"
        ) from None
    except NotToml as error:
        raise UsageError(
            f"{path}: not TOML: {error}. "
            "Correct the compiler's folder (docs/models/add-a-compiler.md)"
        ) from None
    except ValidationError as error:
        first = error.errors()[0]
        field_path = ".".join(str(part) for part in first["loc"])
        raise UsageError(
            f"{path}: {field_path}: {first['msg']}. "
            "Correct the compiler's folder (docs/models/add-a-compiler.md)"
        ) from None
