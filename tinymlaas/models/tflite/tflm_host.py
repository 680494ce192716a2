"""Runs TFLM's own interpreter and memory planner on this machine (PyPI ``tflite-micro``).

These are the kernels that a TFLM module has on the device, compiled for the host. Its integer
kernels give the same bits on every machine.

TFLM's *arena* is the one block of memory in which it places all tensors and its own records.
"""

from __future__ import annotations

import faulthandler
import importlib.util
import os
import signal
import tempfile
from collections.abc import Sequence
from functools import cache
from importlib.metadata import PackageNotFoundError, version
from typing import Any, NoReturn

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel, UsageError
from tinymlaas.models.arrays import Array
from tinymlaas.system import extras

LIBRARY = "tflite_micro"
DISTRIBUTION = "tflite-micro"
EXACT_VERSION = "0.dev20261023182759"
"""The daily build whose bits our integer modules have, and which ``pyproject.toml`` asks for.

Others may compute otherwise: those since 16 December 2026 round once, and not twice.
"""
_ALIGNMENT = 16
_MIN_ARENA_BYTES = 1 << 10
_MAX_ARENA_BYTES = 256 << 20
# How much of TFLM's log goes into an error message.
_MAX_LOG_BYTES = 400
_NO_ROOM = 3  # the exit status of a fork that could not allocate the arena


def available() -> bool:
    """Return whether TensorFlow Lite Micro's Python interpreter is installed."""
    return importlib.util.find_spec(LIBRARY) is not None


def is_exact() -> bool:
    """Return whether the installed TFLM is the build whose bits our integer modules have."""
    return available() and _installed_version() == EXACT_VERSION


@cache  # each look-up searches the environment
def _installed_version() -> str:
    try:
        return version(DISTRIBUTION)
    except PackageNotFoundError:  # a build of the user's own, on the path
        return "unknown"


def name() -> str:
    """Return ``tflite-micro`` and its version.

    Raises:
        UsageError: it is not installed.
    """
    if not available():
        raise UsageError(extras.missing_library_message(DISTRIBUTION, "tflm"))
    return f"{DISTRIBUTION} {_installed_version()}"


def _open_interpreter(data: bytes, arena: int, *, preserve: bool = False) -> Any:
    from tflite_micro import runtime

    kinds = runtime.InterpreterConfig
    kind = kinds.kPreserveAllTensors if preserve else kinds.kAllocationRecording
    return runtime.Interpreter.from_bytes(data, arena_size=arena, intrepreter_config=kind)


def load(data: bytes, *, preserve: bool = False) -> Any:
    """Return an interpreter of `data` with an arena that is always large enough.

    With `preserve` no two tensors share memory, so that `read_preserved_tensors` can read them.

    Raises:
        UnsupportedModel: TFLM cannot prepare the model with any arena.
    """
    _refuse_unpreparable(data)
    return _open_interpreter(data, _MAX_ARENA_BYTES, preserve=preserve)


def read_preserved_tensors(interpreter: Any, numbers: Sequence[int]) -> list[Array]:
    """Return tensors of the first subgraph after the last run of an interpreter with `preserve`."""
    return [np.array(interpreter.GetTensor(number, 0)["tensor_data"]) for number in numbers]


def smallest_arena(data: bytes) -> int:
    """Return the smallest arena in bytes, a multiple of 16, in which TFLM can plan `data`.

    Found by bisection over arenas for the planner, since planning itself needs more than remains in
    use afterwards. The host's pointers have 8 bytes: a 32-bit core needs less.

    Raises:
        UnsupportedModel: TFLM cannot prepare the model with any arena.
    """
    _refuse_unpreparable(data)
    low, high = 0, _MIN_ARENA_BYTES
    while _planning_error(data, high) is not None:
        low, high = high, 4 * high
    while high - low > _ALIGNMENT:
        middle = (low + high) // (2 * _ALIGNMENT) * _ALIGNMENT
        if _planning_error(data, middle) is None:
            high = middle
        else:
            low = middle
    return high


def count_resource_variables(data: bytes) -> int:
    """Return the number of resource variables that TFLM needs memory for."""
    from tflite_micro import runtime

    return int(runtime.count_resource_variables(data))


def _refuse_unpreparable(data: bytes) -> None:
    complaint = _planning_error(data, _MAX_ARENA_BYTES)
    if complaint is not None:
        raise UnsupportedModel(f"TFLM cannot prepare the model: {complaint}")


def _planning_error(data: bytes, arena: int) -> str | None:
    """Return TFLM's error for planning `data` in `arena` bytes; None if it succeeds.

    Runs in a fork: if an arena is too small, some kernels write to a null pointer (for example a
    fully connected layer with a scale for each channel), which would crash this process.

    Raises:
        MemoryError: there is no memory for the arena, which says nothing about the model.
    """
    import tflite_micro  # noqa: F401 - once here instead of in every fork

    with tempfile.TemporaryFile() as log:
        pid = os.fork()
        if pid == 0:
            _plan_in_fork_and_exit(data, arena, log.fileno())
        _, status = os.waitpid(pid, 0)
        if status == 0:
            return None
        if os.waitstatus_to_exitcode(status) == _NO_ROOM:
            raise MemoryError(f"cannot allocate {arena >> 20} MiB for TFLM's arena")
        if os.WIFSIGNALED(status):
            return f"it ends with {signal.Signals(os.WTERMSIG(status)).name}"
        log.seek(0)
        lines = log.read(_MAX_LOG_BYTES).decode(errors="replace").splitlines()
    return "; ".join(line.strip() for line in lines if line.strip()) or "it gives no reason"


def _plan_in_fork_and_exit(data: bytes, arena: int, log_fd: int) -> NoReturn:
    """End this process, a fork, with status 0 if TFLM can plan `data` in `arena` bytes."""
    import resource  # Windows imports this module too

    status = 1
    faulthandler.disable()
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    try:
        os.dup2(log_fd, 1)
        os.dup2(log_fd, 2)
        _open_interpreter(data, arena)
        status = 0
    except MemoryError:
        status = _NO_ROOM
    finally:
        os._exit(status)


def run_samples(
    data: bytes, samples: Sequence[Sequence[Array]], outputs: int, arena: int
) -> list[list[Array]]:
    """Return the outputs of `data` for each of `samples`, run in `arena` bytes.

    Variables keep their values from sample to sample, as in a module.

    Raises:
        UnsupportedModel: TFLM cannot prepare or run the model.
    """
    try:
        interpreter = _open_interpreter(data, arena)
    except RuntimeError as error:
        raise UnsupportedModel(f"TFLM cannot run the model: {error}") from error
    return [run(interpreter, sample, outputs) for sample in samples]


def run(interpreter: Any, inputs: Sequence[Array], outputs: int) -> list[Array]:
    """Return the first `outputs` outputs that a loaded interpreter computes from `inputs`.

    Raises:
        UnsupportedModel: TFLM cannot run the model on them.
    """
    try:
        for index, value in enumerate(inputs):
            interpreter.set_input(value, index)
        interpreter.invoke()
        return [np.array(interpreter.get_output(index)) for index in range(outputs)]
    except (RuntimeError, ValueError) as error:
        raise UnsupportedModel(f"TFLM cannot run the model: {error}") from error
