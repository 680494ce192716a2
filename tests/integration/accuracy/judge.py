"""Judges a smaller model on fresh samples with onnxruntime, LiteRT and scikit-learn.

It reads an evaluation as the JSON that users get. Nothing here imports tinymlaas.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

import numpy as np
from ai_edge_litert.interpreter import Interpreter, OpResolverType
from sklearn import metrics

from tests.integration.accuracy.tasks import Task
from tinymlaas.models.onnx.ort import ort

LOST_RECALL = (
    0.35  # docs/models/accuracy.md: 20 points are damage, and 15 more must not go unnoticed
)
LOST_ALARMS = 0.25  # the same for false alarms, of which 10 points are damage
LOST_R2 = 0.5  # half of a value's variance
_LOWER_IS_BETTER = ("disagreement", "error", "false-alarms")


class Figure(NamedTuple):
    """A stated interval, and the `truth` on fresh samples."""

    name: str
    part: str | None
    side: str
    low: float
    high: float
    truth: float

    @property
    def outside(self) -> bool:
        return not self.low - 1e-9 <= self.truth <= self.high + 1e-9


class Judge:
    """Holds the outputs of the original and of the smaller `model` on a task's fresh samples."""

    def __init__(self, task: Task, model: bytes) -> None:
        options = ort.SessionOptions()
        options.intra_op_num_threads = 1
        session = ort.InferenceSession(task.model, options)
        self._task = task
        self._original = session.run(None, {"x": task.fresh})[0].astype(np.float64)
        self._module = run_in_litert(model, task.fresh)

    def figures(self, evaluation: dict) -> Iterator[Figure]:
        """Yield each interval of `evaluation` once, leaving out those that rest on no sample."""
        threshold = next(filter(None, (each["threshold"] for each in evaluation["metrics"])), None)
        for each in evaluation["metrics"]:
            name, metric = each["name"], each | {"threshold": threshold}
            before, after = (self._measured(metric, y) for y in (self._original, self._module))
            loss = after - before if name in _LOWER_IS_BETTER else before - after
            truths = {"original": before, "module": after, "loss": loss}
            if metric["original"] is None:  # the loss is the module's figure over again
                truths = {"module": after}
            for side, truth in truths.items():
                if metric["samples"] and not np.isnan(truth):
                    stated = metric[side]
                    yield Figure(name, metric["part"], side, stated["low"], stated["high"], truth)

    def lost(self) -> Iterator[str]:
        """Yield the classes and the values that the smaller model has lost."""
        if self._task.classifies:
            parts = map(str, np.unique(self._truth()))
            yield from (f"class '{p}'" for p in parts if self._fall("recall", p) > LOST_RECALL)
        elif self._task.kind == "autoencoder":
            normal = self._scores(self._original)[self._anomalous() == 0]
            threshold = np.quantile(normal, 0.99)
            if -self._fall("false-alarms", None, threshold) > LOST_ALARMS:
                yield "false alarms"
            if self._fall("recall", "anomaly", threshold) > LOST_RECALL:
                yield "class 'anomaly'"
        else:
            kept = metrics.r2_score(self._original, self._module, multioutput="raw_values")
            yield from (f"value {at}" for at in np.flatnonzero(kept < LOST_R2))

    def _fall(self, name: str, part: str | None, threshold: float | None = None) -> float:
        metric = {"name": name, "part": part, "threshold": threshold}
        return self._measured(metric, self._original) - self._measured(metric, self._module)

    def _measured(self, metric: dict, y: np.ndarray) -> float:
        name, part = metric["name"], metric["part"]
        if name == "error":
            columns = slice(None) if part is None else int(part)
            squares = metrics.mean_squared_error(self._original[:, columns], y[:, columns])
            return np.sqrt(squares) / metric["range"]
        if self._task.kind == "autoencoder":
            return self._of_alarms(metric, self._scores(y))
        truth, answers = self._truth(), _classes(y)
        if name == "auc":
            return metrics.roc_auc_score(truth, y[:, 0])
        if name in ("accuracy", "disagreement"):
            accuracy = metrics.accuracy_score(truth, answers)
            return accuracy if name == "accuracy" else 1 - accuracy
        score = metrics.recall_score if name == "recall" else metrics.precision_score
        return score(truth == int(part), answers == int(part), zero_division=np.nan)

    def _of_alarms(self, metric: dict, scores: np.ndarray) -> float:
        anomalous = self._anomalous()
        if metric["name"] == "auc":
            return metrics.roc_auc_score(anomalous, scores)
        alarms = scores > metric["threshold"]
        if metric["name"] == "false-alarms":
            return 1 - metrics.recall_score(~anomalous, ~alarms)
        return metrics.recall_score(anomalous, alarms, zero_division=np.nan)

    def _truth(self) -> np.ndarray:
        return _classes(self._original) if self._task.labels is None else self._task.labels

    def _anomalous(self) -> np.ndarray:
        labels = self._task.labels
        return np.zeros(len(self._original), bool) if labels is None else labels != 0

    def _scores(self, y: np.ndarray) -> np.ndarray:
        return ((y - self._task.fresh) ** 2).mean(axis=1)


def _classes(y: np.ndarray) -> np.ndarray:
    return y.argmax(axis=1) if y.shape[1] > 1 else (y[:, 0] >= 0.5).astype(np.int64)


def run_in_litert(model: bytes, x: np.ndarray) -> np.ndarray:
    """Return a TFLite model's real outputs; its ends may be quantised."""
    reference = OpResolverType.BUILTIN_REF
    interpreter = Interpreter(model_content=model, experimental_op_resolver_type=reference)
    interpreter.allocate_tensors()
    (given,), (computed,) = interpreter.get_input_details(), interpreter.get_output_details()
    scale, zero = given["quantization"]
    if scale:
        limits = np.iinfo(given["dtype"])
        x = np.clip(np.round(x / scale) + zero, limits.min, limits.max).astype(given["dtype"])
    y = np.empty((len(x), computed["shape"][-1]))
    for at in range(len(x)):
        interpreter.set_tensor(given["index"], x[at : at + 1])
        interpreter.invoke()
        y[at] = interpreter.get_tensor(computed["index"])
    scale, zero = computed["quantization"]
    return (y - zero) * scale if scale else y
