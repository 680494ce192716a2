"""Runs a built-in compiler inside a sandbox job, in the job's own folder."""

from __future__ import annotations

import importlib
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tinymlaas.contract.errors import Rejection, UnsupportedModel
from tinymlaas.contract.module.compiler import Compiled, CompileTask, Estimate, Unsupported
from tinymlaas.sandbox.job_files import Files
from tinymlaas.system import startup
from tinymlaas.workers.compilers.external_job import OUT, TASK, read_output_files, write_task
from tinymlaas.workers.compilers.interface import COMPILED_FILE, TASK_FILE, UNSUPPORTED_FILE


@dataclass(frozen=True)
class EstimateOrRefusal:
    """A plugin's estimate for one task, or the `reasons` why it refuses the task."""

    estimate: Estimate | None
    reasons: tuple[str, ...] = ()


def compile_built_in(
    module: str, task: Files, variables: Mapping[str, str], heavy: Sequence[str] = ()
) -> Files:
    """Run the built-in compiler `module` on `task`, and return the files that it wrote.

    The modules `heavy` are imported first.
    """
    with startup.pause_gc_for_imports():
        for name in heavy:
            importlib.import_module(name)
    write_task(task)
    compile_folder(_import_plugin(module, variables), TASK, OUT)
    return read_output_files()


def compile_folder(plugin: Any, folder: Path, out: Path) -> Compiled | Unsupported:
    """Compile the task in `folder` to `out`, with the files that an external compiler writes."""
    answer: Compiled | Unsupported
    try:
        answer = plugin.compile(*_read_task_and_model(folder), out)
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
    plugin, found = _import_plugin(module, variables), []
    for task in tasks:
        try:
            found.append(EstimateOrRefusal(plugin.estimate_model(task, model)))
        except Rejection as error:
            if len(tasks) == 1:
                raise
            found.append(EstimateOrRefusal(None, error.reasons))
    return found


def _import_plugin(module: str, variables: Mapping[str, str]) -> Any:
    os.environ.update(variables)  # the next job has an environment of its own
    return importlib.import_module(module)


def _read_task_and_model(folder: Path) -> tuple[CompileTask, bytes]:
    task = CompileTask.model_validate_json((folder / TASK_FILE).read_bytes())
    return task, (folder / task.model).read_bytes()
