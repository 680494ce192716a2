"""Turns a request over AMQP into its order."""

from __future__ import annotations

import json

from tinymlaas.contract.job.delivery import AckToken, Delivery
from tinymlaas.contract.job.order import CompileOrder, Payload
from tinymlaas.scheduler.jobs.job import FarmJob, read_order
from tinymlaas.scheduler.jobs.requests import read_request
from tinymlaas.scheduler.runtime.in_memory import SystemClock


def job_for(**fields: object) -> FarmJob:
    data = {"tenant": "acme", "model": Payload.of(b"x", "acme").model_dump(), **fields}
    event = {"type": "tinymlaas.compile.request.v1", "source": "/test", "id": "job", "data": data}
    delivery = Delivery(AckToken("requests", 0, 1), json.dumps(event).encode())
    return read_request(delivery, SystemClock())[0]


def order_for(board: str) -> CompileOrder:
    return read_order(job_for(board=board).order)
