"""A run in parts gives what the whole run would, and all its samples run on one machine."""

from __future__ import annotations

from collections.abc import Callable
from unittest.mock import Mock

import pytest

from tinymlaas.module.verify.harness_streams import Commands
from tinymlaas.module.verify.run_job import HarnessRun, JobResult, RunFailed, RunJob
from tinymlaas.module.verify.split_run import run_in_parts


def make_job(samples: int) -> RunJob:
    """Return a job whose samples are numbers, each with ten times its number as its order."""
    return RunJob(
        name="net",
        target=Mock(),
        library=b"",
        header=b"",
        inputs=(),
        outputs=(),
        samples=list(range(samples)),
        run_targets=(),
        timeout=1.0,
        script=Commands(tuple(range(0, 10 * samples, 10))),
    )


def simulate(machine_of: Callable[[int], int]) -> Callable[[RunJob], JobResult]:
    def run(job: RunJob) -> JobResult:
        part = HarnessRun(len(job.samples), bytes(job.samples))
        return JobResult(max(map(machine_of, job.samples)), (part,), None, job.script.orders)

    return run


@pytest.mark.parametrize("samples", range(1, 14))
def test_each_sample_runs_once_with_its_own_order(samples: int) -> None:
    early_results: list[JobResult] = []
    result = run_in_parts(make_job(samples), simulate(lambda _: 0), early_results.append)
    assert b"".join(part.stream for part in result.parts) == bytes(range(samples))
    assert result.instructions == tuple(range(0, 10 * samples, 10))
    assert [early.instructions for early in early_results] == [(0,)]


def test_all_samples_move_to_the_larger_machine_that_one_of_them_needs() -> None:
    result = run_in_parts(make_job(9), simulate(lambda sample: int(sample == 5)), Mock())
    assert (result.run_target_index, result.parts) == (1, (HarnessRun(9, bytes(range(9))),))


def test_a_crash_on_the_last_sample_fails_the_run() -> None:
    def crash_on_last(sample: int) -> int:
        if sample == 8:
            raise RunFailed("a fault")
        return 0

    with pytest.raises(RunFailed):
        run_in_parts(make_job(9), simulate(crash_on_last), Mock())
