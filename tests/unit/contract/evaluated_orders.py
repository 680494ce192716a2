"""An order with labelled samples, and the messages of its tasks."""

from __future__ import annotations

from typing import Any

from tinymlaas.client.orders.compile_order import make_farm_order
from tinymlaas.contract.job.client_messages import JobEnd, JobEnded, JobState
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.job.pool_messages import PoolTask, TaskSent
from tinymlaas.contract.requests.options import Options
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.scheduler.work_items import WorkItem, make_quantise_task

SAMPLES = UserFile.of(b"samples", "samples.npz")


def order(**options: Any) -> CompileOrder:
    return make_farm_order("acme", b"model", Options("host", **{"calibration": SAMPLES} | options))[
        0
    ]


def messages(given: CompileOrder) -> tuple[JobEnded, TaskSent]:
    end = JobEnd(tenant="acme", job_id="a" * 32, state=JobState.REJECTED, order=given)
    item = WorkItem.of(make_quantise_task(given), "prepare", "1")
    task = PoolTask(
        task_id="a" * 32, action=item.digest, pool=item.pool, service="1", seconds=1, work=item.work
    )
    return JobEnded(id="1", source="test", data=end), TaskSent(id="1", source="test", data=task)
