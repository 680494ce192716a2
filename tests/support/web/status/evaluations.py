"""Results with an evaluation, each with words that the table of it must have."""

from __future__ import annotations

from typing import Any

import numpy as np

from tests.support.scheduler.facts import quantisation
from tests.support.web.status.facts import report
from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.contract.module.compression import Loss, Measure
from tinymlaas.contract.results.report import CompileResult, ResultStatus
from tinymlaas.data.evaluate.evaluation import evaluate
from tinymlaas.data.evaluate.meanings import Context

MARKUP = "<img src=x id=planted>"
_LABELS = np.repeat([0, 1], 20)
_SIGNAL = np.random.default_rng(0).standard_normal((40, 3))

_FAULTS_LOST = evaluate(
    [np.eye(2)[_LABELS]],
    [np.eye(2)[np.repeat([0, 1], [35, 5])]],
    Context(["y"], labels=_LABELS, classes=["ok", MARKUP]),
)
_VALUES = evaluate(
    [_SIGNAL, _SIGNAL], [_SIGNAL + 0.1, _SIGNAL], Context(["y", MARKUP], {"y": Meaning.VALUES})
)
_ALARMS = evaluate(
    None, [_SIGNAL + 0.1 * (1 + _LABELS[:, None])], Context(["y"], labels=_LABELS, signal=_SIGNAL)
)
_LOSS = Loss(measure=Measure.ERROR, value=0, low=0, high=0, samples=40, evaluation=_VALUES)


def _result(*candidates: dict[str, Any]) -> CompileResult:
    return CompileResult(
        status=ResultStatus.DONE,
        chosen=0,
        candidates=tuple(report("native", **each) for each in candidates),
        quantisation=quantisation().model_copy(update={"evaluation": _FAULTS_LOST}),
    )


EVALUATED = {
    "quantised": (
        _result({"quantised": True}),
        f"recall of class '{MARKUP}' 100% (83.9 to 100) 25% (5.05 to 67.6) 20",
    ),
    "damaged": (
        _result({}, {"quantised": True, "shortfalls": ("damaged",)}),
        "metric original int8, not chosen samples",
    ),
    "compressed": (_result({"quantised": True, "loss": _LOSS}), "error of value 2 in output 'y'"),
    "alone": (
        _result({"evaluation": _ALARMS}),
        "module samples rate of false alarms at a threshold of 0.01",
    ),
}
