"""Answers ``/backlog``: the tasks that wait or run in each pool, for an autoscaler.

A Kubernetes Service may lead to a standby scheduler, whose own metrics are empty. So the active
scheduler is asked.
"""

from __future__ import annotations

import json
from http import HTTPStatus

from starlette.responses import Response

from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.queue_messages import QueueStatusReply
from tinymlaas.farm.web.status.http import text_answer
from tinymlaas.farm.web.status.status_client import StatusClient


def backlog_response(asking: StatusClient | None) -> Response:
    """Return each pool's number of pending tasks as JSON, such as ``{"pools": {"tvm": 97}}``.

    If no scheduler answers, return 503, because a zero would make the autoscaler stop workers.
    """
    overview = asking.overview() if asking else None
    if overview is None or overview.stale or not isinstance(overview.event, QueueStatusReply):
        return text_answer(HTTPStatus.SERVICE_UNAVAILABLE, "no scheduler is answering")
    farm = overview.event.data
    jobs = sum(sum(tenant.jobs.values()) for tenant in farm.tenants)
    planned = jobs - sum(tenant.jobs.get(JobState.QUEUED, 0) for tenant in farm.tenants)
    # Only a tenant's first jobs are planned and have tasks. The others are taken to be like them.
    scale = jobs / planned if planned else 1
    pools = {load.pool: round((load.waiting + load.sent) * scale) for load in farm.pools}
    return Response(json.dumps({"pools": pools}), media_type="application/json")
