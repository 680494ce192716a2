"""What a person reads of jobs."""

from __future__ import annotations

import io

import pytest
from rich.console import Console

from tinymlaas.cli.output import Output
from tinymlaas.cli.watch import _progress_bar_amounts, display_status_changes
from tinymlaas.client.reports import report_text
from tinymlaas.client.reports.render import jobs as render_jobs
from tinymlaas.contract.job.client_messages import JobEnd, JobStanding, JobState
from tinymlaas.contract.job.job_status import JobStatus, finished_job_status, unfinished_job_status
from tinymlaas.contract.job.queue_messages import PoolQueue, QueueReport, TenantQueue
from tinymlaas.contract.results.report import CompileResult, ResultStatus

QUEUED = JobStatus(job_id="j", tenant="t", status=JobState.QUEUED)
WAITS = QUEUED.model_copy(
    update={
        "status": JobState.COMPILING,
        "position": 3,
        "waits_for": ("pool tvm, whose worker is busy; 3 jobs of the tenant ahead of it",),
        "estimate_seconds": 130.0,
    }
)
RUNS = QUEUED.model_copy(
    update={
        "status": JobState.COMPILING,
        "pool": "tvm",
        "stage": "compiling",
        "percent": 5,
        "line": "[1/3] cc",
    }
)


@pytest.mark.parametrize(
    ("value", "said"), [(0.4, "0 s"), (119.0, "119 s"), (120.0, "2 min"), (7200.0, "2 hours")]
)
def test_durations_are_formatted_in_a_suitable_unit(value: float, said: str) -> None:
    assert report_text.format_duration(value) == said


def test_job_status_change_is_rendered_as_one_line() -> None:
    assert render_jobs.format_status_line(QUEUED) == "queued"
    assert render_jobs.format_status_line(WAITS) == (
        "compiling: waits for pool tvm, whose worker is busy; 3 jobs of the tenant ahead of it; "
        "about 2 min left"
    )
    assert render_jobs.format_status_line(RUNS) == "compiling: tvm: compiling 5%: [1/3] cc"
    one = {"candidate": "tvm latency int8", "candidates_done": 0, "candidates_total": 1}
    several = RUNS.model_copy(update=one | {"candidates_done": 2, "candidates_total": 5})
    assert render_jobs.format_status_line(RUNS.model_copy(update=one)) == (
        "compiling: tvm latency int8: compiling 5%: [1/3] cc"
    )
    assert render_jobs.format_status_line(several) == (
        "compiling, 2 of 5 builds done: tvm latency int8: compiling 5%: [1/3] cc"
    )
    assert [_progress_bar_amounts(each) for each in (QUEUED, RUNS, several)] == [
        (0, None),
        (5, 100),
        (2, 5),
    ]
    lines = list(render_jobs.status_lines(several))
    assert "candidates  2 of 5 builds done" in lines
    assert "stage       tvm latency int8: compiling 5%" in lines


def test_waiting_job_status_shows_why_it_waits() -> None:
    lines = list(render_jobs.status_lines(WAITS))
    assert lines[:3] == ["job         j", "tenant      t", "status      compiling"]
    assert "position    3" in lines
    assert "estimate    about 2 min (from the last builds)" in lines


def test_each_status_change_is_printed_once_without_a_terminal(
    capsys: pytest.CaptureFixture[str],
) -> None:
    done = QUEUED.model_copy(update={"status": JobState.DONE})
    told = [QUEUED, QUEUED, WAITS, RUNS, RUNS, done]
    output = Output()
    assert list(display_status_changes(told, output, quiet=False)) == told
    captured = capsys.readouterr()
    assert captured.out == ""
    assert captured.err.splitlines() == [
        render_jobs.format_status_line(s) for s in (QUEUED, WAITS, RUNS)
    ]


def test_a_refusals_reasons_are_those_of_its_result() -> None:
    result = CompileResult(status=ResultStatus.REJECTED, reasons=("will not fit",))
    end = JobEnd(tenant="t", job_id="j", state=JobState.REJECTED, result=result)
    assert finished_job_status(end, "b").reasons == ("will not fit",)
    own = end.model_copy(update={"reasons": ("cancelled",)})
    assert finished_job_status(own, "b").reasons == ("cancelled",)
    assert finished_job_status(own, "b").location is None


def test_job_status_keeps_every_field_of_the_schedulers_report() -> None:
    standing = JobStanding(
        tenant="t",
        job_id="j",
        state=JobState.COMPILING,
        position=1,
        waits_for=("x",),
        estimate_seconds=2.0,
        pool="p",
        stage="s",
        percent=3,
        line="l",
        reasons=("r",),
    )
    status = unfinished_job_status(standing, JobState.COMPILING)
    facts = standing.model_dump(exclude={"state", "details"})  # details are for who asks for them
    assert {name: getattr(status, name) for name in facts} == facts


def test_the_queue_fits_a_terminal_of_80_columns() -> None:
    report = QueueReport(
        tenants=(TenantQueue(tenant="t" * 32, jobs={JobState.QUEUED: 50_000}),),
        pools=(PoolQueue(pool="cmsis-nn", workers=4, busy=4, sent=4, waiting=1234, seconds=3.21),),
        scheduler=True,
        unread=7,
        dead={"dead.letters": 2, "pool.tvm.XQ": 0},
    )
    file = io.StringIO()
    Console(file=file, width=80).print(render_jobs.render_queue_report(report))
    text = file.getvalue()
    for said in ("t" * 32, "50,000", "1,234", "3.2", "7 requests", "2 in dead.letters"):
        assert said in text
    assert "pool.tvm.XQ" not in text


def test_the_queue_says_why_workers_are_paused() -> None:
    pool = PoolQueue(pool="tvm", paused={"the disk is full": 2})
    report = QueueReport(pools=(pool,), scheduler=True, unread=0, dead={})
    file = io.StringIO()
    Console(file=file, width=80).print(render_jobs.render_queue_report(report))
    assert "Pool tvm has 2 paused workers, because the disk is full" in file.getvalue()


def test_running_job_shows_its_stage_and_no_queue_position() -> None:
    begun = RUNS.model_copy(
        update={"position": 0, "waits_for": ("pool tvm to finish a step of this job",)}
    )
    lines = list(render_jobs.status_lines(begun))
    assert "stage       tvm: compiling 5%" in lines
    assert not any(line.startswith(("position", "waits for")) for line in lines)
