"""A call that takes too long neither crashes the program at its exit nor keeps it from exiting."""

from __future__ import annotations

import subprocess
import sys

_PROGRAM = """
import threading, time
import pydantic
from tinymlaas.client.jobs import timeouts

class Record(pydantic.BaseModel):
    number: int

    @pydantic.field_validator("number")
    @classmethod
    def slowly(cls, number):
        time.sleep(0.001)  # releases the GIL while pydantic's Rust code is on the stack
        return number

def parse():
    timeouts._EXIT_SECONDS = 600  # so that a busy machine makes no difference
    end = time.monotonic() + 0.5
    while time.monotonic() < end:
        Record(number=1)
    print("parsed")

hang = threading.Event().wait
try:
    timeouts.run_within(0.05, {call}, LookupError())
except LookupError:
    pass
"""


def ran(call: str) -> tuple[int, str, str]:
    command = [sys.executable, "-c", _PROGRAM.format(call=call)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    return done.returncode, done.stdout, done.stderr


def test_timed_out_parsing_call_finishes_before_interpreter_exit() -> None:
    """Otherwise the process dies of SIGABRT or SIGSEGV: CPython's gh-87135."""
    assert ran("parse") == (0, "parsed\n", "")


def test_hanging_call_does_not_block_exit() -> None:
    assert ran("hang") == (0, "", "")
