"""Runs a built-in compiler inside a sandbox job, in the job's own folder."""

from __future__ import annotations

import importlib
import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tinymlaas.compiler.board_memory import MemoryNeeds, WatchedMemory, has_room
from tinymlaas.contract.errors import Rejection, UnsupportedModel
from tinymlaas.contract.module.compiler import Compiled, CompileTask, Estimate, Unsupported
from tinymlaas.sandbox.job_files import Files
from tinymlaas.system import startup
from tinymlaas.workers.compilers.external_job import OUT, read_output_files
from tinymlaas.workers.compilers.interface import COMPILED_FILE, TASK_FILE, UNSUPPORTED_FILE


@dataclass(frozen=True)
class EstimateOrRefusal:
    """A plugin's estimate for one task, or the `reasons` why it refuses the task."""

    estimate: Estimate | None
    reasons: tuple[str, ...] = ()


@dataclass(frozen=True)
class CompileJob:
    """A task for the built-in compiler `module`, which needs the modules `heavy` imported first.

    Unless `variants` is None, the task is estimated too, and so is each of these sets of options.
    `variables` are the environment variables that the compiler needs.
    """

    module: str
    task: CompileTask
    model: bytes
    variables: Mapping[str, str]
    heavy: Sequence[str] = ()
    variants: Sequence[Mapping[str, str]] | None = None


@dataclass(frozen=True)
class GeneratedCode:
    """The `files` that a compiler wrote; None if the estimate is a refusal, or too large.

    `estimates` are those of the task and then of its variants. All this holds for every board that
    meets the `needs`; if they are None, only for the task's own.
    """

    files: Files | None
    estimates: list[EstimateOrRefusal]
    needs: MemoryNeeds | None


def compile_built_in(job: CompileJob) -> GeneratedCode:
    """Run a built-in compiler on the job's task.

    Raises:
        Rejection: the estimate has refused a task without variants.
    """
    with startup.pause_gc_for_imports():
        for name in job.heavy:
            importlib.import_module(name)
    plugin = _import_plugin(job.module, job.variables)
    task = job.task
    memory = None
    if task.target.memory:
        # This records what the compiler asks about the board's memory, from which `needs` follow.
        memory = WatchedMemory(task.target.memory)
        task = task.model_copy(update={"target": task.target.model_copy(update={"memory": memory})})
    OUT.mkdir()
    if job.variants is None:
        _write_output(lambda: plugin.compile(task, job.model, OUT), OUT)
        estimates = []
        has_output = True
    else:
        base_estimate, has_output = _estimate_and_compile(plugin, task, job)
        variant_tasks = (
            task.model_copy(update={"options": dict(options)}) for options in job.variants
        )
        # Without a module, no estimate could spare a variant its own build.
        estimates = [base_estimate] + [
            _estimate_or_refusal(plugin, variant_task, job.model)
            if has_output
            else EstimateOrRefusal(None)
            for variant_task in variant_tasks
        ]
    files = read_output_files() if has_output else None
    return GeneratedCode(files, estimates, memory.needs if memory else None)


def _estimate_and_compile(
    plugin: Any, task: CompileTask, job: CompileJob
) -> tuple[EstimateOrRefusal, bool]:
    """Return the estimate of `task`, and whether it was compiled; the passes run once for both."""
    try:
        built = plugin.build_model(task, job.model)
        estimate = plugin.estimate_model(task, job.model, built)
    except Rejection as error:
        if not job.variants:
            raise
        return EstimateOrRefusal(None, error.reasons), False
    fits = has_room(task.target.memory, flash=estimate.flash_at_least, ram=estimate.ram_at_least)
    if fits:
        _write_output(lambda: plugin.compile(task, job.model, OUT, built), OUT)
    return EstimateOrRefusal(estimate), fits


def compile_folder(plugin: Any, folder: Path, out: Path) -> Compiled | Unsupported:
    """Compile the task in `folder` to `out`, with the files that an external compiler writes."""
    return _write_output(lambda: plugin.compile(*_read_task_and_model(folder), out), out)


def _write_output(compile_task: Callable[[], Compiled], out: Path) -> Compiled | Unsupported:
    """Call `compile_task`, and write its description or its refusal as JSON into `out`."""
    answer: Compiled | Unsupported
    try:
        answer = compile_task()
        name = COMPILED_FILE
    except UnsupportedModel as error:
        answer = Unsupported(reasons=error.reasons)
        name = UNSUPPORTED_FILE
    (out / name).write_text(answer.model_dump_json(indent=1) + "\n", newline="\n")
    return answer


def estimate_built_in(
    module: str, tasks: Sequence[CompileTask], model: bytes, variables: Mapping[str, str]
) -> list[EstimateOrRefusal]:
    """Return the estimate or refusal of the plugin `module` for each of `tasks` on `model`.

    If there is only one task, its `Rejection` is raised instead, which preserves the error's type.
    """
    plugin = _import_plugin(module, variables)
    if len(tasks) == 1:
        return [EstimateOrRefusal(plugin.estimate_model(tasks[0], model))]
    with getattr(plugin, "batch", nullcontext)():
        return [_estimate_or_refusal(plugin, task, model) for task in tasks]


def _estimate_or_refusal(plugin: Any, task: CompileTask, model: bytes) -> EstimateOrRefusal:
    try:
        return EstimateOrRefusal(plugin.estimate_model(task, model))
    except Rejection as error:
        return EstimateOrRefusal(None, error.reasons)


def _import_plugin(module: str, variables: Mapping[str, str]) -> Any:
    os.environ.update(variables)  # the next job has an environment of its own
    return importlib.import_module(module)


def _read_task_and_model(folder: Path) -> tuple[CompileTask, bytes]:
    task = CompileTask.model_validate_json((folder / TASK_FILE).read_bytes())
    return task, (folder / task.model).read_bytes()
