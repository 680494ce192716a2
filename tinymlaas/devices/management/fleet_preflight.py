"""Runs a rollout's module and the one that devices run on the user's samples, before the start."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from os import PathLike
from pathlib import Path
from typing import Protocol

import numpy as np

from tinymlaas.contract.client_errors import UnknownRollout
from tinymlaas.contract.errors import Failure, Rejection, UsageError
from tinymlaas.contract.fleets.field import LIMITS, Signal
from tinymlaas.contract.fleets.fleet import (
    DeviceFacts,
    DeviceProgress,
    RolloutList,
    RolloutOrder,
    RolloutPlan,
    RolloutStatus,
)
from tinymlaas.contract.models.evaluation import Evaluation, Meaning, Metric
from tinymlaas.contract.requests.options import Samples as GivenSamples
from tinymlaas.devices.management.fleet_history import find_earlier_rollout
from tinymlaas.evaluate.evaluation import evaluate, stack_outputs
from tinymlaas.evaluate.limits import main_metrics
from tinymlaas.evaluate.meanings import Context, infer_meanings
from tinymlaas.evaluate.tasks import TASKS, DeviceCheck, damage_threshold
from tinymlaas.evaluate.text import describe_metric
from tinymlaas.evaluate.truth import take_truth
from tinymlaas.models.arrays import Array
from tinymlaas.models.quantising import quantised, to_real_values
from tinymlaas.module import image
from tinymlaas.module.image import Image
from tinymlaas.samples.readers import ModelTensors, Samples
from tinymlaas.samples.readers.clips import CutSettings
from tinymlaas.samples.readers.folders import open_samples
from tinymlaas.samples.readers.python_objects import pack_samples
from tinymlaas.settings import from_environment
from tinymlaas.settings.sandbox import configure_sandbox
from tinymlaas.verify.replay.recordings import load_in_parts

MAX_SAMPLES = 256
"""So many samples are run, taken from all over the user's."""
_MAX_READ_BYTES, _SEARCHED_ROLLOUTS, _PAGE_DEVICES = 64 << 20, 200, 1000
# Without the truth, retraining may change so many times more answers than quantising may.
_RETRAINING_FACTOR = 2.5
_MAX_SCORE_NOISE = 2.0  # in units of the former scores' spread


class RolloutSource(Protocol):
    """What the comparison needs of a fleet, in the store or over HTTP."""

    remarks: list[str]

    def rollouts(self, most: int = ...) -> RolloutList:
        """Return the newest rollouts."""

    def order(self, rollout_id: str) -> RolloutOrder:
        """Return what a rollout was started with."""

    def status(
        self, rollout_id: str, *, after: str | None = None, limit: int | None = None
    ) -> RolloutStatus:
        """Return a rollout's state, and a page of its devices."""

    def image(self, digest: str) -> bytes:
        """Return a signed image."""


class _NotCompared(Exception):
    """The modules cannot be compared here; the text says why."""


@dataclass(frozen=True)
class Candidate:
    """A new image. `ends` has the shapes of its tensors and its classes, if its module is known."""

    image: Image
    ends: ModelTensors | None = None


def check_before_start(
    fleet: RolloutSource,
    candidates: Sequence[Candidate],
    devices: Sequence[DeviceFacts],
    plan: RolloutPlan,
    data: GivenSamples,
    *,
    asked: bool,
) -> None:
    """Compare a new module with the one that most `devices` run; the result becomes a remark.

    Unless the user has `asked` for that, samples that cannot be used are no error.

    Raises:
        Rejection: it is clearly worse, and the plan does not expect other answers.
        UsageError: the samples do not go with the module.
    """
    try:
        candidate, running, rollout = _find_running_image(fleet, candidates, devices)
        evaluation = _compare_images(candidate, running, data)
    except (_NotCompared, Failure, ImportError, UnknownRollout, UsageError) as problem:
        if asked and isinstance(problem, UsageError):
            raise
        fleet.remarks.append(f"it was not compared with the running module here: {problem}")
        return
    basis = f"{evaluation.samples:,} samples, against the module of {rollout}"
    worse = [each for each in evaluation.all_metrics if _is_worse(each, evaluation)]
    is_meant = plan.change_answers or plan.change_interface
    if worse and not (is_meant or _is_earlier_model(fleet, candidates, devices)):
        raise Rejection(
            f"it answers differently on {basis}: {describe_metric(worse[0], evaluation)}; if that "
            "is meant, give --change-answers"
        )
    shown = worse or main_metrics(evaluation) or evaluation.all_metrics
    figure = describe_metric(shown[0], evaluation) if shown else "there is nothing to measure"
    fleet.remarks.append(f"on {basis}: {figure}")


def _find_running_image(
    fleet: RolloutSource, candidates: Sequence[Candidate], devices: Iterable[DeviceFacts]
) -> tuple[Candidate, Image, str]:
    """Return a candidate, the image that most of its devices run, and the rollout that sent it."""
    by_core = {each.image.target.core.value: each for each in candidates}
    running = [facts for facts in devices if facts.version and facts.core in by_core]
    if not running:
        raise _NotCompared("no device runs one")
    ((version, _),) = Counter(facts.version for facts in running).most_common(1)
    facts = next(each for each in running if each.version == version)
    for summary in fleet.rollouts(_SEARCHED_ROLLOUTS).rollouts:
        if summary.version == version and (
            sent := fleet.order(summary.rollout_id).image_for(facts)
        ):
            return by_core[facts.core], image.decode(fleet.image(sent.digest)), summary.rollout_id
    raise _NotCompared(f"no rollout has the image of version {version}")


def _is_earlier_model(
    fleet: RolloutSource, candidates: Sequence[Candidate], devices: Sequence[DeviceFacts]
) -> bool:
    """Return whether the devices have had this model before; it may then be meant as a repair."""

    def read_rows(status: RolloutStatus) -> Iterator[tuple[str, DeviceProgress]]:
        yield from status.progress.items()
        while status.next:
            status = fleet.status(status.rollout_id, after=status.next, limit=_PAGE_DEVICES)
            yield from status.progress.items()

    def read_progress(
        order: RolloutOrder,
    ) -> tuple[RolloutStatus, Iterator[tuple[str, DeviceProgress]]]:
        status = fleet.status(order.rollout_id, limit=_PAGE_DEVICES)
        return status, read_rows(status)

    orders = (fleet.order(each.rollout_id) for each in fleet.rollouts(_SEARCHED_ROLLOUTS).rollouts)
    made, running = [each.image for each in candidates], {d.name: d.version for d in devices}
    return bool(find_earlier_rollout(fleet, made, orders, read_progress, running))


def _compare_images(candidate: Candidate, running: Image, data: GivenSamples) -> Evaluation:
    new = candidate.image
    if image.format_interface(new) != image.format_interface(running):
        raise _NotCompared("that has other inputs or outputs")
    if candidate.ends is not None and not new.stateless:
        raise _NotCompared("it keeps state, so only devices compare it")
    specs = [each.spec for each in image.decode_tensors(new)]
    ends = candidate.ends or ModelTensors.of(specs[: new.inputs], specs[new.inputs :])
    configure_sandbox()
    loaded = _load_some_samples(data, ends)
    real = [list(map(to_real_values, sample, specs)) for sample in loaded.samples]
    before, after = (_run_image(each, real, ends) for each in (running, new))
    if not all(np.isfinite(each).all() for each in before):
        raise _NotCompared("that gives numbers that are not finite")
    if not all(np.isfinite(each).all() for each in after):
        raise Rejection("the new module gives numbers that are not finite on these samples")
    meaning = image.MEANINGS.get(new.meaning)
    if meaning is Meaning.PROBABILITIES and ends.outputs[0].size == 1:
        meaning = Meaning.SCORE
    context = Context(
        outputs=[spec.name for spec in ends.outputs],
        stated={ends.outputs[0].name: meaning} if meaning else {},
        labels=loaded.labels,
        labelled_output=loaded.output,
        classes=ends.class_names(loaded.output),
        signal=np.stack([sample[0] for sample in real]),
        truth=loaded.truth,
    )
    return evaluate(before, after, context, meanings=infer_meanings(before, context))


def _load_some_samples(data: GivenSamples, ends: ModelTensors) -> Samples:
    if isinstance(data, str | PathLike):
        file = open_samples(Path(data), "data", MAX_SAMPLES, spread=True, classes=ends.classes)
    else:
        file = pack_samples(data, "data")
    most = max(MAX_SAMPLES, _MAX_READ_BYTES // max(ends.sample_bytes, 1))
    loaded, _ = next(load_in_parts(file, ends, CutSettings(None, most)))
    count = len(loaded.samples)
    rows = np.unique(np.linspace(0, count - 1, MAX_SAMPLES).astype(int))
    labelled = loaded.labels is not None and len(loaded.labels) == count
    return replace(
        loaded,
        samples=[loaded.samples[row] for row in rows],
        labels=loaded.labels[rows] if labelled and loaded.labels is not None else None,
        truth=take_truth(loaded.truth, rows),
    )


def _run_image(made: Image, real: list[list[Array]], ends: ModelTensors) -> list[Array]:
    """Run an image on real numbers, by its own scales; return real numbers, shaped as `ends`."""
    from tinymlaas.workers.build.device_image import run_image

    specs = [each.spec for each in image.decode_tensors(made)]
    samples = [
        [
            quantised(values, spec).reshape(spec.shape)
            for values, spec in zip(s, specs, strict=False)
        ]
        for s in real
    ]
    outputs = stack_outputs(run_image(made, samples, from_environment().toolchain_cache).outputs)
    return [
        to_real_values(values, spec).reshape(len(real), *shaped.shape)
        for values, spec, shaped in zip(outputs, specs[made.inputs :], ends.outputs, strict=True)
    ]


def _is_worse(metric: Metric, evaluation: Evaluation) -> bool:
    """Return whether even the low end of a metric's interval is beyond what retraining explains."""
    output = next(each for each in evaluation.outputs if each.output == metric.output)
    factor = 1.0 if metric.original else _RETRAINING_FACTOR
    if metric.loss and metric.loss.low > factor * damage_threshold(metric):
        return True
    if metric.noise is None or output.task is None or output.meaning is Meaning.LOGITS:
        return False
    if TASKS[output.task].on_device is not DeviceCheck.VALUES or output.unclear:
        return metric.noise.low > _MAX_SCORE_NOISE
    return not evaluation.labelled and metric.noise.low > LIMITS[Signal.VALUES]
