"""Answers ``/backlog``: the tasks that wait or run in each pool, for an autoscaler.

A Service leads to any scheduler, and a standby's own metrics are empty. So the active one is asked.
"""

from __future__ import annotations

import json
from http import HTTPStatus

from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.queue_messages import QueueStatusReply
from tinymlaas.web.status.http import HttpResponse, text_answer
from tinymlaas.web.status.status_client import StatusClient


def backlog_response(asking: StatusClient | None) -> HttpResponse:
    """Return each pool's number of pending tasks as JSON, such as ``{"pools": {"tvm": 97}}``.

    If no scheduler answers, return 503, because a zero would make the autoscaler stop workers.
    """
    found = asking.overview() if asking else None
    if found is None or found.stale or not isinstance(found.event, QueueStatusReply):
        return text_answer(HTTPStatus.SERVICE_UNAVAILABLE, "no scheduler is answering")
    farm = found.event.data
    jobs = sum(sum(each.jobs.values()) for each in farm.tenants)
    planned = jobs - sum(each.jobs.get(JobState.QUEUED, 0) for each in farm.tenants)
    # Only a tenant's first jobs are planned and have tasks. The others are taken to be like them.
    scale = jobs / planned if planned else 1
    pools = {each.pool: round((each.waiting + each.sent) * scale) for each in farm.pools}
    return HttpResponse(HTTPStatus.OK, "application/json", json.dumps({"pools": pools}).encode())
