"""What must hold for a job in the sandbox, however the job is started."""

from __future__ import annotations

import os
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.project.project import ROOT
from tests.support.waiting import eventually
from tinymlaas import sandbox
from tinymlaas.contract.errors import CompilerCrashed, UnsupportedModel
from tinymlaas.sandbox import WorkKind
from tinymlaas.sandbox.step_limits import DEFAULTS

_MIB = 1 << 20
SMALL = replace(
    DEFAULTS[WorkKind.LINK], memory=256 * _MIB, files=32 * _MIB, answer=16 * _MIB, seconds=20
)


def job(name: str, *args: object, returns: object = None, **more: object):
    where = f"tests.integration.sandbox.jobs:{name}"
    facts = {
        "step": WorkKind.LINK,
        "what": "the job",
        "log": Path(os.devnull),
        "readable": (ROOT / "tests",),
    }
    return sandbox.call(where, *args, returns=returns, **(facts | more))


def facts() -> dict[str, str]:
    return job("facts", returns=dict[str, str])


def check_sandbox_job_sees_only_its_own_resources(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "planted")
    found = facts()
    assert found["here"] == "/job/work"
    assert found["files"] == ""
    assert set(found["environment"].split()) <= {
        "PATH", "LANG", "HOME", "TMPDIR", "PYTHONPATH", "PYTHONHASHSEED", "PYTHONDONTWRITEBYTECODE",
        "ORT_DISABLE_TELEMETRY",
    }  # fmt: skip
    assert found["others"] == ""
    assert found["capabilities"] == " ".join(["0" * 16] * 5)
    assert found["descriptors"] == "0 1 2 3"
    assert found["network"] == "lo"


def check_corrupting_sandbox_job_does_not_affect_the_next() -> None:
    before = facts()
    for _ in range(2):
        with pytest.raises(CompilerCrashed, match="was killed by SIGSEGV"):
            job("corrupt")
        assert facts() == before


def check_sandbox_reports_errors_and_crashes_accurately(tmp_path: Path) -> None:
    with pytest.raises(UnsupportedModel, match=r"^no such operator$"):
        job("refuse")
    with pytest.raises(CompilerCrashed, match="AttributeError"):
        job("is_not_there")
    with pytest.raises(CompilerCrashed, match="a str in place of int"):
        job("wrong", returns=int)
    with pytest.raises(CompilerCrashed, match=r"^the job took longer than 1 s and was stopped$"):
        job("nap", 60.0, seconds=1)
    with pytest.raises(CompilerCrashed, match="answered with more than 16 MiB"):
        job("flood", returns=bytes)
    log = tmp_path / "log"
    job("chatter", log=log)
    assert log.stat().st_size == SMALL.log


def check_sandbox_enforces_the_memory_limit() -> None:
    with pytest.raises(CompilerCrashed, match=r"ran out of memory|more than 256 MiB of memory"):
        job("hunger")
    with pytest.raises(CompilerCrashed, match="more than 256 MiB of memory"):
        job("share_hunger")
    with pytest.raises(CompilerCrashed, match="No space left on device"):
        job("fill")


def check_sandbox_memory_limit_includes_kernel_held_memory(name: str) -> None:
    with pytest.raises(CompilerCrashed, match="more than 256 MiB of memory"):
        job(name)


def check_sandbox_limits_the_thread_count() -> None:
    with pytest.raises(CompilerCrashed, match=r"more than 1024 threads|can't start new thread"):
        job("many_threads")


def check_leftover_noisy_process_does_not_keep_a_sandbox_job_alive() -> None:
    job("leave_noise", seconds=15)


def sleeping(seconds: int) -> list[str]:
    found = subprocess.run(
        ["pgrep", "-f", f"^sleep {seconds}$"], check=False, capture_output=True, text=True
    )
    return found.stdout.split()


def gone(seconds: int) -> bool:
    return eventually(lambda: not sleeping(seconds), 20)


def check_child_processes_end_with_their_sandbox_job() -> None:
    job("daemon")
    assert gone(618)
