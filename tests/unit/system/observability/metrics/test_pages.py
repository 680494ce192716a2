"""The pages themselves: promtool finds nothing to say about names, help and types."""

from __future__ import annotations

import subprocess

import pytest

from tinymlaas import sandbox
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.load import PoolLoad, TenantLoad
from tinymlaas.system.observability.metrics import SchedulerMetrics, WorkerMetrics
from tinymlaas.workers.tasks.observations import STAGES


class Link:
    standing = (True, 1)


def scheduler() -> SchedulerMetrics:
    metrics = SchedulerMetrics("f" * 64, lambda tenant: "standard")
    metrics.init_labels(["tvm", "prepare"], ["standard", "gold"])
    metrics.set_gauges(
        {("a", JobState.QUEUED): TenantLoad(1, 2.0)}, {"tvm": PoolLoad(1, 1, 1, 1, 1.0)}
    )
    metrics.record_finished_job("a", JobState.DONE, 2.0)
    return metrics


def worker() -> WorkerMetrics:
    metrics = WorkerMetrics("f" * 64, "tvm")
    metrics.init_labels(STAGES, sandbox.WorkKind, sandbox.REASONS, signs=True)
    return metrics


@pytest.mark.parametrize("make", [scheduler, worker])
def test_promtool_accepts_the_metrics_pages(make) -> None:
    metrics = make()
    metrics.export_broker_link("publisher", Link())
    _, body = metrics.render_page("text/plain")
    ran = subprocess.run(
        ["promtool", "check", "metrics"], input=body, capture_output=True, check=False, timeout=60
    )
    assert (ran.returncode, ran.stdout, ran.stderr) == (0, b"", b"")


def test_metrics_page_is_small() -> None:
    """In series: a farm of a hundred workers is to be no burden for a Prometheus."""
    for metrics in (scheduler(), worker()):
        _, body = metrics.render_page("text/plain")
        series = [line for line in body.splitlines() if line and not line.startswith(b"#")]
        assert len(series) < 700
