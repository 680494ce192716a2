"""Where nothing inside bubblewrap may make namespaces, as on Ubuntu, jobs are contained alike.

Ubuntu's profile needs a kernel with AppArmor. Here bubblewrap's own `--disable-userns` (bwrap(1))
forbids the same: the real program runs, and the kernel refuses its children.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.sandbox import sandbox_checks
from tests.integration.sandbox.sandbox_checks import SMALL, facts, job
from tests.support.project.project import ROOT
from tinymlaas import sandbox
from tinymlaas.contract.errors import CompilerCrashed
from tinymlaas.sandbox import WorkKind, calls
from tinymlaas.sandbox.step_limits import DEFAULTS


def without_nesting(folder: Path) -> str:
    """Return a PATH whose bubblewrap lets its children make no namespaces."""
    bwrap = folder / "bwrap"
    real = shutil.which("bwrap")
    bwrap.write_text(f'#!/bin/sh\nexec {real} --unshare-user --disable-userns "$@"\n')
    bwrap.chmod(0o755)
    return f"{folder}{os.pathsep}{os.environ['PATH']}"


@pytest.fixture(scope="module", autouse=True)
def restricted(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    fresh = calls.Zygotes()
    fresh.configure(sandbox.Settings({**DEFAULTS, WorkKind.LINK: SMALL}))
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", without_nesting(tmp_path_factory.mktemp("bin")))
        patch.setattr(calls, "_zygotes", fresh)
        job("nap", 0.0)
        assert not sandbox.forks_jobs()
        yield
    fresh.close()


def test_sandbox_job_sees_only_its_own_resources(monkeypatch: pytest.MonkeyPatch) -> None:
    sandbox_checks.check_sandbox_job_sees_only_its_own_resources(monkeypatch)


def test_standalone_sandbox_job_writes_only_to_its_own_folders() -> None:
    places = ("/", "/usr", "/tmp", "/dev", "/proc", "/proc/sys", str(ROOT / "tests"))
    assert job("writable", (*places, "/job", "/dev/shm"), returns=list[str]) == ["/job", "/dev/shm"]


def test_sandbox_enforces_the_memory_limit() -> None:
    sandbox_checks.check_sandbox_enforces_the_memory_limit()


def test_standalone_sandbox_limits_the_file_count() -> None:
    with pytest.raises(CompilerCrashed, match="made too many files"):
        job("many_files")


def test_syscalls_are_filtered_and_the_supervisor_is_unreachable() -> None:
    assert job("hidden_hunger", returns=str) == "1"
    job("interrupt_supervisor")


def test_child_processes_end_with_their_sandbox_job() -> None:
    sandbox_checks.check_child_processes_end_with_their_sandbox_job()


@pytest.mark.slow
def test_standalone_sandbox_has_the_limits_and_errors_of_the_forked_one(tmp_path: Path) -> None:
    before = facts()
    sandbox_checks.check_sandbox_reports_errors_and_crashes_accurately(tmp_path)
    sandbox_checks.check_corrupting_sandbox_job_does_not_affect_the_next()
    sandbox_checks.check_sandbox_limits_the_thread_count()
    sandbox_checks.check_leftover_noisy_process_does_not_keep_a_sandbox_job_alive()
    for name in ("headless_hunger", "table_hunger"):
        sandbox_checks.check_sandbox_memory_limit_includes_kernel_held_memory(name)
    assert facts() == before
