"""Jobs with samples, and the comparisons of their candidates."""

from __future__ import annotations

from typing import Any

import numpy as np

from tinymlaas.contract.job.order import Payload
from tinymlaas.contract.models.evaluation import Evaluation
from tinymlaas.data.evaluate.evaluation import evaluate
from tinymlaas.data.evaluate.meanings import Context

SAMPLES, DATA = Payload.of(b"samples", "a"), Payload.of(b"data", "a")
LABELS = np.repeat([0, 1], [900, 100])


def missing(faults: int) -> list[np.ndarray]:
    """Return the answers of a model that misses so many of the 100 faults."""
    return [np.r_[np.zeros(900 + faults, int), np.ones(100 - faults, int)]]


def compared(before: int | None, after: int, labels: np.ndarray | None = LABELS) -> Evaluation:
    context = Context(["y"], labels=labels, classes=["ok", "fault"])
    return evaluate(None if before is None else missing(before), missing(after), context)


def recall(bound: float) -> dict[str, Any]:
    return {"metrics": [{"name": "recall", "part": "fault", "bound": bound}]}
