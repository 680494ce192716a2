"""A job with samples for calibration."""

from __future__ import annotations

from typing import Any

from tests.support.scheduler.world import request
from tinymlaas.contract.job.client_messages import CompileRequested
from tinymlaas.contract.job.order import Payload

SAMPLES = Payload.of(b"samples", "a")


def calibrated(job: str, only: bool = False, **changes: Any) -> CompileRequested:
    return request("a", job, calibration={"samples": SAMPLES, "only": only}, **changes)
