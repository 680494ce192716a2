"""Answers the calls of Arm's driver in a simulated machine; see ``harness/ethos_u_driver.c``."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from importlib.util import find_spec
from pathlib import Path
from typing import BinaryIO

from tinymlaas.contract.errors import ToolchainError, UnsupportedModel
from tinymlaas.module.verify.ethos_u.commands import BadStream, UnsupportedCommand, decode
from tinymlaas.module.verify.ethos_u.interpreter import execute
from tinymlaas.module.verify.run_job import RunFailed
from tinymlaas.system import extras

_CALLS = "npu.calls"
_ANSWERS = "npu.answers"
_FILES = ("npu.payload", "npu.weights", "npu.arena")


@contextlib.contextmanager
def emulate_npu(accelerator: str, folder: Path) -> Iterator[None]:
    """Emulate an Ethos-U NPU, within the context, for a simulator that runs in `folder`.

    Raises:
        UnsupportedModel: a stream needs what the interpreter does not know.
        RunFailed: a stream is wrong.
        ToolchainError: Vela, which decompresses weights, is not installed.
    """
    if find_spec("ethosu") is None:
        raise ToolchainError(
            f"running a module for an NPU needs Vela: {extras.install_command('ethos-u')}"
        )
    paths = folder / _CALLS, folder / _ANSWERS
    for path in paths:
        os.mkfifo(path)
    # While these are open, opening a pipe never waits. Closing them ends the thread.
    descriptors = [os.open(path, os.O_RDWR) for path in paths]
    with ThreadPoolExecutor(1) as thread:
        calls = paths[0].open("rb", buffering=0)
        answers = paths[1].open("wb", buffering=0)
        served = thread.submit(_serve_driver_calls, accelerator, folder, calls, answers)
        try:
            yield
        finally:
            for descriptor in descriptors:
                os.close(descriptor)
            _raise_emulation_error(served.exception(), accelerator)


def _raise_emulation_error(error: BaseException | None, accelerator: str) -> None:
    if isinstance(error, UnsupportedCommand):
        raise UnsupportedModel(
            f"the command stream for {accelerator} cannot be verified: the interpreter does not "
            f"know {error}. Try another --compiler"
        )
    if isinstance(error, BadStream):
        raise RunFailed(
            f"the command stream for {accelerator} is wrong: {error}. Please report this bug"
        )
    if error is not None and not isinstance(error, BrokenPipeError):  # the simulator has ended
        raise error


def _serve_driver_calls(accelerator: str, folder: Path, calls: BinaryIO, answers: BinaryIO) -> None:
    """Run a command stream for each byte from the pipe `calls`, until that is closed.

    The driver passes its memory in `_FILES`. It is answered with one byte, which is 1 on failure.
    """
    cached_decode = cache(decode)
    with calls, answers:
        while calls.read(1):
            failed = True
            try:
                payload, weights, initial_arena = ((folder / name).read_bytes() for name in _FILES)
                arena = bytearray(initial_arena)
                execute(cached_decode(payload, accelerator), (weights, arena))
                (folder / _FILES[-1]).write_bytes(arena)
                failed = False
            finally:
                answers.write(bytes([failed]))
