import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.project.project import ROOT

# The first signal is answered slowly, so that a second one comes in between. Naps are short: Python
# answers a signal that came just before a sleep after it.
CODE = """
import signal, sys, time
from tinymlaas.cli import stopping

def nap():
    while True:
        time.sleep(0.05)

SETUP
with stopping.handle_signals():
    try:
        print("ready", flush=True)
        nap()
    except BaseException as stop:
        print(type(stop).__name__, flush=True)
        PAUSE
        raise
"""


def start(setup: str = "", pause: str = "") -> subprocess.Popen[str]:
    return python("-c", CODE.replace("SETUP", setup).replace("PAUSE", pause))


def python(*arguments: str, **variables: str) -> subprocess.Popen[str]:
    """Start Python, and wait until it says that it is ready."""
    process = subprocess.Popen(
        [sys.executable, *arguments],
        cwd=ROOT,
        env=os.environ | variables,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    assert process.stdout is not None
    assert process.stdout.readline() == "ready\n"
    return process


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_signal_unwinds_the_stack_and_then_kills_the_process(number: signal.Signals) -> None:
    process = start()
    process.send_signal(number)
    out, err = process.communicate(timeout=60)
    assert (out, err) == ("Stopped\n", f"stopped by {number.name}\n")
    assert process.returncode == -number


def test_second_signal_exits_immediately() -> None:
    process = start(pause="nap()")
    process.send_signal(signal.SIGINT)
    assert process.stdout is not None
    assert process.stdout.readline() == "Stopped\n"
    process.send_signal(signal.SIGINT)
    assert process.communicate(timeout=60)[1] == ""
    assert process.returncode == -signal.SIGINT


def test_ignored_signal_stays_ignored() -> None:
    """As nohup does it."""
    process = start(setup="signal.signal(signal.SIGHUP, signal.SIG_IGN)")
    process.send_signal(signal.SIGHUP)
    process.send_signal(signal.SIGTERM)
    assert process.communicate(timeout=60)[1] == "stopped by SIGTERM\n"
    assert process.returncode == -signal.SIGTERM


def test_sigint_is_handled_during_cli_startup(tmp_path: Path) -> None:
    slow = 'import time\nprint("ready", flush=True)\nwhile True:\n    time.sleep(0.05)\n'
    (tmp_path / "typer.py").write_text(slow)
    process = python("-m", "tinymlaas", "boards", PYTHONPATH=str(tmp_path))
    process.send_signal(signal.SIGINT)
    assert process.communicate(timeout=60) == ("", "stopped by SIGINT\n")
    assert process.returncode == -signal.SIGINT
