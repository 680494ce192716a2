"""Runs jobs without a sandbox, one after the other, on any operating system.

    python -m tinymlaas.sandbox.plain_server MODULE...

It imports the modules, then reads pickled requests from stdin until that closes, and writes the
frames of each answer to stdout. What jobs print goes to stderr. A job that crashes ends it.
"""

from __future__ import annotations

import contextlib
import gc
import importlib
import json
import os
import pickle
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

from tinymlaas.sandbox.frames import ANSWER, CHUNK, END, JobRequest, encode_frame
from tinymlaas.sandbox.job_function import compute_answer
from tinymlaas.system import startup


def main(modules: list[str]) -> None:
    """Import `modules`, then serve jobs in folders below the working folder."""
    requests, answers = _take_standard_streams()
    if sys.platform == "win32":  # else a crash, also of a tool, waits in a dialogue box
        import msvcrt

        msvcrt.SetErrorMode(msvcrt.SEM_FAILCRITICALERRORS | msvcrt.SEM_NOGPFAULTERRORBOX)
    with startup.pause_gc_for_imports():
        for name in modules:
            with contextlib.suppress(Exception):  # the job itself reports a missing module
                importlib.import_module(name)
    startup.reduce_garbage_collection()
    while requests.peek(1):  # type: ignore[attr-defined]
        _serve(pickle.load(requests), answers)  # noqa: S301 - from our parent
        gc.collect()  # what the job has left must not count as ours while we are idle


def _take_standard_streams() -> tuple[BinaryIO, BinaryIO]:
    """Return the pipes from and to the parent, out of the reach of libraries and child programs."""
    requests = os.fdopen(os.dup(0), "rb")
    answers = os.fdopen(os.dup(1), "wb")
    with open(os.devnull, "rb") as nothing:
        os.dup2(nothing.fileno(), 0)
    os.dup2(2, 1)
    return requests, answers


def _serve(order: JobRequest, answers: BinaryIO) -> None:
    with _enter_new_folder():
        answer = memoryview(b"".join(compute_answer(order, limited=False)))
    sys.stdout.flush()
    sys.stderr.flush()
    ending: dict[str, object] = {"status": 0}
    if len(answer) > order.limits.answer:
        answer = answer[:0]
        ending = {"reason": "answer"}
    for start in range(0, len(answer), CHUNK):
        answers.write(encode_frame(ANSWER, bytes(answer[start : start + CHUNK])))
    answers.write(encode_frame(END, json.dumps(ending).encode()))
    answers.flush()


@contextlib.contextmanager
def _enter_new_folder() -> Iterator[None]:
    """Give a job an empty working, home and temporary folder; restore the environment after it."""
    parent = Path.cwd()
    environment = dict(os.environ)
    with tempfile.TemporaryDirectory(dir=parent, ignore_cleanup_errors=True) as folder:
        os.environ.update(dict.fromkeys(("HOME", "TMPDIR"), folder))
        tempfile.tempdir = folder
        os.chdir(folder)
        try:
            yield
        finally:
            os.chdir(parent)
            os.environ.clear()
            os.environ.update(environment)


if __name__ == "__main__":
    main(sys.argv[1:])
