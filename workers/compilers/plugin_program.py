"""Answers the plugin interface's calls, for the compilers that we ship as programs of their own.

They know nothing of tinymlaas but its contract, as a vendor's program would.
"""

from __future__ import annotations

import sys
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tinymlaas.contract.errors import TinymlaasError, UnsupportedModel, one_line
from tinymlaas.contract.module.chips import Ran, RunTask
from tinymlaas.contract.module.compiler import (
    ArenaTensor,
    Compiled,
    CompilerDescription,
    CompileTask,
    Support,
    Unsupported,
)
from tinymlaas.contract.tensors import TensorSpec

_EXIT_UNSUPPORTED = 3  # the exit status with which a plugin refuses a model
EXIT_OWN_BUG = 70  # EX_SOFTWARE of sysexits.h: our adapter has raised an unexpected exception
# These show what a machine lacks, whoever's code raises them.
_MACHINE_ERRORS = (MemoryError, OSError, ImportError)
_MAX_CRASH_CHARS = 300


def serve(
    describe: Callable[[], CompilerDescription],
    compile_model: Callable[[CompileTask, Path, Path], Compiled],
    run: Callable[[RunTask, Path, Path], Ran] | None = None,
) -> None:
    """Run a compiler plugin's command line: describe, supports, compile or run.

    `compile_model` gets the model's file and ``OUT/``, `run` the task's folder and ``OUT/``.
    An exception of theirs counts as our bug. They report a vendor's crash with `sys.exit` and the
    vendor's words, as `report_vendor_crash` does.
    """
    try:
        _answer_call(describe, compile_model, run)
    except _MACHINE_ERRORS:
        raise
    except Exception as error:
        if isinstance(error, TinymlaasError) and not error.is_defect:
            raise
        traceback.print_exc()
        sys.exit(EXIT_OWN_BUG)


@contextmanager
def report_vendor_crash(vendor: str) -> Iterator[None]:
    """End the program with the words of an exception that a call of `vendor`'s Python raises."""
    try:
        yield
    except (UnsupportedModel, *_MACHINE_ERRORS):
        raise
    except Exception as error:
        traceback.print_exc()
        sys.exit(one_line(f"{vendor} crashed: {type(error).__name__}: {error}")[:_MAX_CRASH_CHARS])


def _answer_call(
    describe: Callable[[], CompilerDescription],
    compile_model: Callable[[CompileTask, Path, Path], Compiled],
    run: Callable[[RunTask, Path, Path], Ran] | None,
) -> None:
    # All verbs but describe get the task's JSON file. Compile and run also get the folder OUT.
    verb, *paths = sys.argv[1:]
    if verb == "run" and run is not None:
        task_file, out = map(Path, paths)
        with _report_unsupported(out):
            run_report = run(
                RunTask.model_validate_json(task_file.read_bytes()), task_file.parent, out
            )
        (out / "ran.json").write_text(run_report.model_dump_json(), newline="\n")
        return
    description = describe()
    if verb == "describe":
        print(description.model_dump_json())
        return
    task = CompileTask.model_validate_json(Path(paths[0]).read_bytes())
    reasons = _unsupported_reasons(task, description)
    if verb == "supports":
        print(Support(reasons=reasons).model_dump_json())
        return
    out = Path(paths[1])
    with _report_unsupported(out):
        if reasons:
            raise UnsupportedModel(*reasons)
        compiled = compile_model(task, Path(paths[0]).parent / task.model, out)
    (out / "compiled.json").write_text(compiled.model_dump_json(), newline="\n")


@contextmanager
def _report_unsupported(out: Path) -> Iterator[None]:
    """Turn an UnsupportedModel into the file and the exit status that the interface asks for."""
    try:
        yield
    except UnsupportedModel as error:
        (out / "unsupported.json").write_text(
            Unsupported(reasons=error.reasons).model_dump_json(), newline="\n"
        )
        sys.exit(_EXIT_UNSUPPORTED)


def read_samples(path: Path, inputs: Sequence[TensorSpec]) -> Iterator[list[Any]]:
    """Yield each sample of a run or of the calibration, as an array for each input."""
    import numpy as np

    with path.open("rb") as file:
        while file.peek(1):
            parts = ((bytearray(file.read(spec.nbytes)), spec) for spec in inputs)
            yield [
                np.frombuffer(data, spec.dtype.value).reshape(spec.shape) for data, spec in parts
            ]


def print_progress(stage: str) -> None:
    """Print a ``progress:`` line, by which a compiler plugin reports its stage to the user."""
    print(f"progress: {stage}", file=sys.stderr, flush=True)


def _unsupported_reasons(task: CompileTask, description: CompilerDescription) -> tuple[str, ...]:
    if not description.has_core(task.target):
        return (f"no code generator for {task.target.core}",)
    if all(support.format is not task.format for support in description.operators):
        return (f"does not read {task.format} models",)
    return tuple(use.unsupported for use in description.lacking(task.summary))


class Arena:
    """A bump allocator for offsets in a module's tensor arena; memory is never reused."""

    def __init__(self, alignment: int) -> None:
        self.alignment = alignment
        self.size = 0

    def alloc(self, size: int) -> int:
        """Reserve `size` bytes in the tensor arena, and return their aligned offset."""
        offset = self.size
        self.size += -(-size // self.alignment) * self.alignment
        return offset

    def place(self, specs: Sequence[TensorSpec]) -> tuple[ArenaTensor, ...]:
        """Allocate arena space for each of the tensors `specs`, and return them with offsets."""
        return tuple(ArenaTensor(spec=spec, offset=self.alloc(spec.nbytes)) for spec in specs)
