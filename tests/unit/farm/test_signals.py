"""Signals: the first asks, the second hurries, the third kills."""

from __future__ import annotations

import signal
import subprocess
import sys

from tests.support.project.project import ROOT

CODE = """
import sys, threading, time
from tinymlaas.farm.signals import Stop
hurried = threading.Event()
stop = Stop(hurried.set if sys.argv[1] == "hurry" else None)
print("up", flush=True)
while not stop.wait(60): pass
print("asked", flush=True)
hurried.wait(60)
print("hurried", flush=True)
time.sleep(60)
"""


def started(kind: str, *launcher: str) -> subprocess.Popen[str]:
    command = [*launcher, sys.executable, "-c", CODE, kind]
    process = subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True)
    assert process.stdout is not None
    assert process.stdout.readline() == "up\n"
    return process


def said(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    return process.stdout.readline()


def test_repeated_signals_escalate_from_graceful_stop_to_kill() -> None:
    with started("hurry") as process:
        process.send_signal(signal.SIGTERM)
        assert said(process) == "asked\n"
        process.send_signal(signal.SIGINT)
        assert said(process) == "hurried\n"
        process.send_signal(signal.SIGTERM)
        assert process.wait(30) == -signal.SIGTERM


def test_hangup_stays_ignored_during_a_stop_under_nohup() -> None:
    with started("plain", "nohup") as process:
        process.send_signal(signal.SIGTERM)
        assert said(process) == "asked\n"
        process.send_signal(signal.SIGHUP)
        process.send_signal(signal.SIGTERM)
        assert process.wait(30) == -signal.SIGTERM


def test_second_signal_kills_if_there_is_no_fast_stop() -> None:
    with started("plain") as process:
        process.send_signal(signal.SIGTERM)
        assert said(process) == "asked\n"
        process.send_signal(signal.SIGTERM)
        assert process.wait(30) == -signal.SIGTERM
