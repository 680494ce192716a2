"""The rights and limits of a job in the real sandbox."""

from __future__ import annotations

import resource
import sys
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

import pytest

from tests.support.project.project import ROOT
from tests.unit.sandbox import confined_jobs as jobs
from tinymlaas import sandbox
from tinymlaas.contract.errors import CompilerCrashed
from tinymlaas.sandbox import WorkKind
from tinymlaas.sandbox.step_limits import DEFAULTS

pytestmark = pytest.mark.sandbox

SMALL = replace(DEFAULTS[WorkKind.LINK], memory=256 << 20, files=300 << 20, processes=4)


@pytest.fixture(scope="module", autouse=True)
def small_sandbox() -> Iterator[None]:
    before = sandbox.settings()
    sandbox.configure(sandbox.Settings({**DEFAULTS, WorkKind.LINK: SMALL}))
    yield
    sandbox.configure(before)


def run(function: Callable[..., Any], *arguments: object, step: WorkKind = WorkKind.LINK) -> Any:
    return sandbox.call(function, *arguments, step=step, what="the job", readable=(ROOT / "tests",))


@pytest.mark.parametrize(
    ("step", "allowed"),
    [(WorkKind.INSPECT, False), (WorkKind.REFERENCE, False), (WorkKind.LINK, True)],
)
def test_steps_that_only_read_a_model_start_no_program(step: WorkKind, allowed: bool) -> None:
    assert run(jobs.can_start_program, step=step) == allowed


def test_job_has_no_capability_and_can_gain_none() -> None:
    status = run(jobs.read_status)
    assert {int(value, 16) for name, value in status.items() if name.startswith("Cap")} == {0}
    assert status["NoNewPrivs"] == "1"


def test_system_and_shared_folders_are_mounted_read_only() -> None:
    folders = [".", "/", "/usr", "/tmp", "/dev", sys.prefix, str(ROOT / "tests")]
    assert run(jobs.list_writable, folders) == ["."]


def test_resource_limits_are_hard_limits() -> None:
    expected = {
        resource.RLIMIT_DATA: SMALL.memory,
        resource.RLIMIT_FSIZE: SMALL.files,
        resource.RLIMIT_NOFILE: SMALL.descriptors,
        resource.RLIMIT_CORE: 0,
    }
    assert run(jobs.read_hard_limits, list(expected)) == list(expected.values())


def test_written_files_count_as_memory() -> None:
    with pytest.raises(CompilerCrashed, match="more than 256 MiB of memory"):
        run(jobs.hold_file, SMALL.memory)


def test_job_with_too_many_processes_is_stopped() -> None:
    with pytest.raises(CompilerCrashed, match="more than 4 processes"):
        run(jobs.hold_processes, SMALL.processes)
