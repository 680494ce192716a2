"""Real jobs in a real sandbox: what they see, how they end, and that none leaves anything."""

from __future__ import annotations

import errno
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.sandbox import jobs
from tests.integration.sandbox.sandbox_checks import (
    SMALL,
    check_child_processes_end_with_their_sandbox_job,
    check_corrupting_sandbox_job_does_not_affect_the_next,
    check_leftover_noisy_process_does_not_keep_a_sandbox_job_alive,
    check_sandbox_enforces_the_memory_limit,
    check_sandbox_job_sees_only_its_own_resources,
    check_sandbox_limits_the_thread_count,
    check_sandbox_memory_limit_includes_kernel_held_memory,
    check_sandbox_reports_errors_and_crashes_accurately,
    facts,
    job,
)
from tests.support.project.project import ROOT
from tests.support.waiting import eventually
from tinymlaas import sandbox
from tinymlaas.contract.errors import CompilerCrashed, Failure
from tinymlaas.sandbox import WorkKind, calls
from tinymlaas.sandbox.step_limits import DEFAULTS

pytestmark = pytest.mark.sandbox


@pytest.fixture(params=["sandbox", "bare", "plain"])
def unsafe(request: pytest.FixtureRequest) -> Iterator[bool]:
    before, off = sandbox.settings(), request.param != "sandbox"
    limits = {**DEFAULTS, WorkKind.LINK: SMALL}
    sandbox.configure(sandbox.Settings(limits, off, plain=request.param == "plain"))
    yield off
    sandbox.configure(before)


@pytest.fixture
def small() -> Iterator[None]:
    before = sandbox.settings()
    sandbox.configure(sandbox.Settings({**DEFAULTS, WorkKind.LINK: SMALL}))
    yield
    sandbox.configure(before)


def test_sandbox_job_sees_only_its_own_resources(
    small: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    check_sandbox_job_sees_only_its_own_resources(monkeypatch)


def test_corrupting_sandbox_job_does_not_affect_the_next(small: None) -> None:
    check_corrupting_sandbox_job_does_not_affect_the_next()


def test_sandbox_reports_errors_and_crashes_accurately(unsafe: bool, tmp_path: Path) -> None:
    check_sandbox_reports_errors_and_crashes_accurately(tmp_path)


def test_refused_syscall_is_logged_unless_it_is_qemus_probe(small: None, tmp_path: Path) -> None:
    log = tmp_path / "log"
    assert job("start_qemu", returns=int, log=log) == 0
    assert "refused" not in log.read_text()
    job("memory_file", log=log)
    assert log.read_text().endswith("sandbox: the job: system call memfd_create refused\n")


def test_sandbox_call_takes_a_function_and_validates_its_return_type(small: None) -> None:
    facts = {"step": WorkKind.LINK, "what": "the job", "readable": (ROOT / "tests",)}
    assert sandbox.call(jobs.halves, 3, **facts) == (1, 2)
    with pytest.raises(CompilerCrashed, match="invalid answer"):
        sandbox.call(jobs.halves, 3.0, **facts)
    with pytest.raises(TypeError, match="top level"):
        sandbox.call(lambda: None, **facts)


def test_sandbox_enforces_the_memory_limit(small: None) -> None:
    check_sandbox_enforces_the_memory_limit()


def test_only_a_job_that_asks_for_it_may_have_a_larger_file_than_its_step(small: None) -> None:
    large = {"step": WorkKind.SIMULATE}
    with pytest.raises(CompilerCrashed, match="File too large"):
        job("make_sparse_file", 2 << 30, **large)
    job("make_sparse_file", 2 << 30, files=2 << 30, **large)
    with pytest.raises(CompilerCrashed, match="File too large"):  # this step's limit is the user's
        job("make_sparse_file", 2 << 30, files=2 << 30)


def test_library_abort_in_the_sandbox_is_reported_with_its_cause(small: None) -> None:
    enough = r"more than 256 MiB of memory .*TINYMLAAS_SANDBOX_LIMITS=link\.memory=512MiB raises"
    with pytest.raises(CompilerCrashed, match=enough):
        job("hunger_of_a_library")
    with pytest.raises(CompilerCrashed, match="was killed by SIGABRT: Check failed: the sky"):
        job("give_up")


def test_a_crash_is_a_defect_unless_a_limit_or_the_reference_caused_it(small: None) -> None:
    def is_defect(name: str, step: WorkKind) -> bool:
        with pytest.raises(CompilerCrashed) as raised:
            job(name, step=step)
        return raised.value.is_defect

    assert is_defect("give_up", WorkKind.LINK)
    assert not is_defect("give_up", WorkKind.REFERENCE)
    assert not is_defect("hunger", WorkKind.LINK)
    assert not is_defect("hunger_of_a_library", WorkKind.LINK)


def test_sandbox_refuses_allocations_hidden_from_memory_accounting(small: None) -> None:
    assert job("hidden_hunger", returns=str) == str(errno.EPERM)
    with pytest.raises(CompilerCrashed, match=r"ran out of memory|more than 256 MiB of memory"):
        job("lie_about_size")


@pytest.mark.parametrize("name", ["headless_hunger", "table_hunger"])
def test_sandbox_memory_limit_includes_kernel_held_memory(small: None, name: str) -> None:
    check_sandbox_memory_limit_includes_kernel_held_memory(name)


def test_sandbox_limits_the_thread_count(small: None) -> None:
    check_sandbox_limits_the_thread_count()


def test_no_signal_of_a_job_reaches_its_supervisor(small: None) -> None:
    job("interrupt_supervisor")


def test_leftover_noisy_process_does_not_keep_a_sandbox_job_alive(small: None) -> None:
    check_leftover_noisy_process_does_not_keep_a_sandbox_job_alive()


def test_child_processes_end_with_their_sandbox_job(small: None) -> None:
    check_child_processes_end_with_their_sandbox_job()


def test_a_zygote_that_was_killed_is_replaced(small: None) -> None:
    job("nap", 0.0)
    for zygote in list(calls._zygotes._started.values()):
        os.killpg(zygote._process.pid, signal.SIGKILL)
        zygote._process.wait()
    job("nap", 0.0)


def test_killing_the_parent_leaves_no_sandbox_behind() -> None:
    tmp_path = Path(tempfile.mkdtemp(prefix="kill-"))  # short, for sockets lie in it
    code = (
        "from tests.integration.sandbox.sandbox_checks import job\n"
        "print('begun', flush=True); job('nap', 611.0)\n"
    )
    process = subprocess.Popen(
        [sys.executable, "-c", code],
        cwd=ROOT,
        stdout=subprocess.PIPE,
        env={**os.environ, "TMPDIR": str(tmp_path)},
    )
    assert process.stdout is not None
    process.stdout.readline()
    deadline = time.monotonic() + 20
    while not (zygotes := _zygotes_below(tmp_path)) and time.monotonic() < deadline:
        time.sleep(0.05)
    assert zygotes
    process.kill()
    process.wait()
    process.stdout.close()
    deadline = time.monotonic() + 20
    while (_zygotes_below(tmp_path) or any(tmp_path.iterdir())) and time.monotonic() < deadline:
        time.sleep(0.05)
    assert not _zygotes_below(tmp_path)
    tmp_path.rmdir()


def test_a_tmpdir_may_be_longer_than_the_path_of_a_socket(tmp_path: Path) -> None:
    folder = tmp_path / ("as build systems name them " * 6)
    folder.mkdir()
    code = "from tests.integration.sandbox.sandbox_checks import job; job('nap', 0.0)"
    environment = {**os.environ, "TMPDIR": str(folder)}
    subprocess.run([sys.executable, "-c", code], cwd=ROOT, env=environment, check=True)
    assert eventually(lambda: not any(folder.iterdir()), 20)


def _zygotes_below(folder: Path) -> list[str]:
    """Return sockets of zygotes below `folder` that somebody listens at."""
    listening = os.fsdecode(Path("/proc/net/unix").read_bytes())
    return [line for line in listening.splitlines() if str(folder) in line]


def test_missing_sandbox_blocks_jobs_and_reports_the_reason(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    refusing = tmp_path / "bwrap"
    refusing.write_text(
        "#!/bin/sh\necho 'bwrap: No permissions to create new namespace' >&2; exit 1\n"
    )
    refusing.chmod(0o755)
    fresh = calls.Zygotes()
    monkeypatch.setattr(calls, "_zygotes", fresh)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    with pytest.raises(
        Failure, match=r"there is no sandbox: .*--no-sandbox.*bwrap: No permissions"
    ):
        job("nap", 0.0)
    monkeypatch.setenv("PATH", "/nonexistent")
    with pytest.raises(Failure, match="apt-get install bubblewrap"):
        job("nap", 0.0, preload=("json",))


def test_onnxruntime_telemetry_is_off_for_every_importer(unsafe: bool) -> None:
    """A converter imports it by itself, and without a sandbox there is a network."""
    assert "ORT_DISABLE_TELEMETRY" in facts()["environment"].split()


def test_sandbox_sees_pythonpath_packages_but_not_neighbouring_files(
    small: None, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """The layout is that of `pip install --target` (packaging.python.org, "The RECORD file")."""
    (tmp_path / "theirs").mkdir()
    (tmp_path / "theirs" / "__init__.py").write_text("import single")
    (tmp_path / "single.py").touch()
    (tmp_path / "theirs-1.dist-info").mkdir()
    record = "theirs/__init__.py,,\nsingle.py,,\n../../bin/theirs,,\n"
    (tmp_path / "theirs-1.dist-info" / "RECORD").write_text(record)
    (tmp_path / "private.key").touch()
    monkeypatch.syspath_prepend(tmp_path)
    seen = job("installed", "theirs", str(tmp_path), returns=list[str], preload=("theirs",))
    assert seen == ["single.py", "theirs", "theirs-1.dist-info"]


def test_a_job_holds_a_large_argument_once(small: None) -> None:
    size = 40 << 20
    without, with_argument = (
        job("measure_resident_bytes", bytes(n), returns=int) for n in (0, size)
    )
    assert 0.9 * size < with_argument - without < 1.2 * size
