"""Runs a rollout's module and the one that devices run on the user's samples, before the start.

256 samples are run, from all over the file; with labels up to 4,096 or 1 MiB, and 32 of each class
that is rarer. An image that keeps state gets the first ones, in their order.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from os import PathLike
from pathlib import Path
from typing import Protocol

import numpy as np

from tinymlaas.contract.client_errors import UnknownRollout
from tinymlaas.contract.errors import Failure, Rejection, UsageError
from tinymlaas.contract.fleets.devices import LINKED_VERSION, DeviceFacts
from tinymlaas.contract.fleets.field import ExpectedChange
from tinymlaas.contract.fleets.rollout_order import RolloutOrder, RolloutPlan
from tinymlaas.contract.fleets.rollout_status import DeviceProgress, RolloutStatus
from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.contract.module.scales import have_other_steps
from tinymlaas.contract.requests.options import Samples as GivenSamples
from tinymlaas.devices.management.fleet_history import find_earlier_rollout
from tinymlaas.devices.management.fleet_room import (
    SEARCHED_ROLLOUTS,
    OrderSource,
    find_kind,
    find_order,
)
from tinymlaas.evaluate.evaluation import stack_outputs
from tinymlaas.evaluate.meanings import Context
from tinymlaas.evaluate.sample_verdict import SampleVerdict, judge_samples, match_classes
from tinymlaas.evaluate.truth import take_truth
from tinymlaas.models.arrays import Array
from tinymlaas.models.quantising import quantised, to_real_values
from tinymlaas.module import image
from tinymlaas.module.archive import Archive
from tinymlaas.module.image import Image
from tinymlaas.module.updatable import linked_weights
from tinymlaas.module.weights_image import decode_weights
from tinymlaas.samples.readers import ModelTensors, Samples
from tinymlaas.samples.readers.folder_samples import open_samples
from tinymlaas.samples.readers.formats.clips import CutSettings
from tinymlaas.samples.readers.formats.python_objects import pack_samples
from tinymlaas.settings import from_environment
from tinymlaas.settings.sandbox import configure_sandbox
from tinymlaas.verify.replay.recordings import load_in_parts

MAX_SAMPLES = 256
MAX_LABELLED_SAMPLES = 4096
"""The most labelled samples that are run. Large ones are limited further by their bytes."""
_MAX_LABELLED_BYTES = 1 << 20
_MAX_READ_BYTES = 64 << 20
_PAGE_DEVICES = 1000
_SAMPLES_OF_A_CLASS = 32
_WITH_CLASSES = {None, Meaning.PROBABILITIES, Meaning.LOGITS}


class RolloutSource(OrderSource, Protocol):
    """Reads a fleet's earlier rollouts and their images, from the object store or over HTTP."""

    def status(
        self, rollout_id: str, *, after: str | None = None, limit: int | None = None
    ) -> RolloutStatus:
        """Return a rollout's state, and a page of its devices."""

    def image(self, digest: str) -> bytes:
        """Return a signed image."""


class _NotCompared(Exception):
    """The modules cannot be compared here; the text says why."""


@dataclass(frozen=True)
class CandidateImage:
    """A new image that a rollout is to install.

    Attributes:
        tensors: Its module's tensor shapes and class names, if they are known.
        code: For a weights image, the updatable module that is needed to run it.
    """

    image: Image
    tensors: ModelTensors | None = None
    code: Archive | None = None


@dataclass(frozen=True)
class _Running:
    """The image that devices run, where it is from, and the names of its classes."""

    image: Image
    origin: str
    classes: tuple[str, ...]


def check_before_start(
    fleet: RolloutSource,
    candidates: Sequence[CandidateImage],
    devices: Sequence[DeviceFacts],
    plan: RolloutPlan,
    data: GivenSamples,
    *,
    is_requested: bool,
) -> ExpectedChange | None:
    """Compare the new module with the one that most `devices` run, and tell the user the result.

    With labelled samples, return the changes in answers that devices should then see. Unusable
    samples are an error only if the comparison `is_requested` by the user.

    Raises:
        Rejection: it is clearly worse, or differs much, and the plan does not accept that.
        UsageError: the samples do not go with the module.
    """
    try:
        candidate, running = _find_running_image(fleet, candidates, devices)
        new_indices = match_outputs(candidate.image, running.image, plan.classes, running.classes)
        verdict, loaded = _compare_images(candidate, running.image, data, plan, new_indices)
    except (_NotCompared, Failure, ImportError, UnknownRollout, UsageError) as problem:
        if is_requested and isinstance(problem, UsageError):
            raise
        fleet.remarks.append(
            f"the new module was not compared with the running module here: {problem}"
        )
        return None
    basis = f"{len(loaded.samples):,} samples, against {running.origin}"
    if loaded.unlabelled:
        basis += f" (without labels: {loaded.unlabelled})"
    if new_indices and not (plan.classes and running.classes):
        basis += " (classes are matched by number, since not both rollouts have --labels)"
    if verdict.worse and not plan.accept_worse:
        figures = "; ".join(dict.fromkeys((verdict.figures, verdict.worse)))
        raise Rejection(
            f"the new module is worse on {basis}: {figures}; to start anyway, give --accept-worse"
        )
    differs = verdict.differs or _describe_moved_class(new_indices, running.classes, plan.classes)
    is_meant = plan.change_answers or plan.change_interface or plan.accept_worse
    if differs and not (is_meant or _is_earlier_model(fleet, candidates, devices)):
        labels = "" if verdict.expected else ", or labelled --data that shows which is better"
        raise Rejection(
            f"the new module answers differently on {basis}: {differs}; if that is meant, give "
            f"--change-answers{labels}"
        )
    fleet.remarks.append(f"on {basis}: {verdict.figures}")
    # Samples for calibration need not show the change that the owner says is meant.
    if verdict.expected is None or (is_meant and not is_requested):
        return None
    return verdict.expected.model_copy(update={"former": running.image.version})


def _find_running_image(
    fleet: RolloutSource, candidates: Sequence[CandidateImage], devices: Iterable[DeviceFacts]
) -> tuple[CandidateImage, _Running]:
    """Return the new image for the version that most `devices` run, and that version's image.

    Raises `_NotCompared` if no device runs one or it is not stored, and UsageError if the candidate
    is weights without their module.
    """
    by_kind = {find_kind(option.image): option for option in candidates}
    running = [facts for facts in devices if facts.version and find_kind(facts) in by_kind]
    if not running:
        raise _NotCompared("no device runs one")
    # The commonest version; of equally common ones, the highest.
    version, _ = max(Counter(device.version for device in running).items(), key=lambda it: it[::-1])
    facts = next(device for device in running if device.version == version)
    candidate = by_kind[find_kind(facts)]
    if facts.code_id and candidate.code is None:
        raise UsageError("--data needs the code that these weights run in: give --for MODULE.zip")
    if facts.runs_linked_weights and candidate.code is not None:
        linked = replace(linked_weights(candidate.code), version=LINKED_VERSION)
        origin = f"the weights that are linked into {linked.name}"
        return candidate, _Running(linked, origin, decode_weights(linked).class_names)
    order = find_order(fleet, version, facts)
    if order is None or (sent := order.image_for(facts)) is None:
        raise _NotCompared(f"no rollout has the image of version {version}")
    running_image = image.decode(fleet.image(sent.digest))
    return candidate, _Running(running_image, f"the module of {order.rollout_id}", order.classes)


def match_outputs(
    new: Image, running: Image, names: Sequence[str], former_names: Sequence[str]
) -> list[int] | None:
    """Return the index in the `new` image of each class of the `running` one; None if unchanged.

    Classes are matched by name if both lists of names are complete, and else by index. Raises
    `_NotCompared` if the tensors' sizes differ in more than the number of classes. Types may
    differ.
    """
    sizes, former_sizes = (
        [tensor.spec.size for tensor in image.decode_tensors(i)] for i in (new, running)
    )
    # An image lists its inputs before its outputs, and `inputs` is their number.
    first_output = new.inputs
    if first_output != running.inputs or (sizes[:first_output], sizes[first_output + 1 :]) != (
        former_sizes[:first_output],
        former_sizes[first_output + 1 :],
    ):
        raise _NotCompared("the running module has other inputs or outputs")
    new_indices = list(range(former_sizes[first_output]))
    if (len(names), len(former_names)) == (sizes[first_output], former_sizes[first_output]):
        by_name = match_classes(former_names, names)
        # Classes whose names have changed are still the same, unless another has taken its index.
        if any(new_index < len(names) for new_index in by_name):
            used_new_indices = set(by_name)
            # A class that is not found by name has an index beyond the new classes.
            renamed = [
                n for n in new_indices if by_name[n] >= len(names) > n and n not in used_new_indices
            ]
            new_indices = [n if n in renamed else by_name[n] for n in new_indices]
    if sizes[first_output] == former_sizes[first_output] and new_indices == list(
        range(former_sizes[first_output])
    ):
        return None
    meanings = {image.MEANINGS.get(module_image.meaning) for module_image in (new, running)}
    if min(sizes[first_output], former_sizes[first_output]) < 2 or not meanings <= _WITH_CLASSES:
        raise _NotCompared("the running module has other inputs or outputs")
    return new_indices


def _describe_moved_class(
    new_indices: Sequence[int] | None, former_names: Sequence[str], names: Sequence[str]
) -> str:
    """Describe the first class whose index has changed or that is gone; "" if there is none."""
    for number, (name, new_index) in enumerate(zip(former_names, new_indices or (), strict=False)):
        if new_index != number:
            now = f"is {new_index}" if new_index < len(names) else "is gone"
            return f"class {name[:40]!r} was number {number}, and {now}"
    return ""


def _is_earlier_model(
    fleet: RolloutSource, candidates: Sequence[CandidateImage], devices: Sequence[DeviceFacts]
) -> bool:
    """Return whether the new images hold a model that the devices ran in an earlier rollout.

    The user may then be going back to it on purpose.
    """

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

    orders = (
        fleet.order(rollout.rollout_id) for rollout in fleet.rollouts(SEARCHED_ROLLOUTS).rollouts
    )
    new_images = [candidate.image for candidate in candidates]
    running = {d.name: d.version for d in devices}
    return bool(find_earlier_rollout(fleet, new_images, orders, read_progress, running))


def _compare_images(
    candidate: CandidateImage,
    running: Image,
    data: GivenSamples,
    plan: RolloutPlan,
    new_indices: Sequence[int] | None,
) -> tuple[SampleVerdict, Samples]:
    """Run the new and the running image on `data`; return the verdict and the samples used.

    `new_indices` has the new index of each former class. Raises `_NotCompared` if the two cannot be
    compared here, and Rejection if the new image gives NaN or infinity.
    """
    new = candidate.image
    if candidate.tensors is not None and not new.stateless:
        raise _NotCompared("the model keeps state, so only devices compare it")
    if have_other_steps(image.scales(running), image.scales(new)):
        raise _NotCompared("the sensor's axes have other steps in the new module")
    specs = [tensor.spec for tensor in image.decode_tensors(new)]
    tensors = candidate.tensors or ModelTensors.of(specs[: new.inputs], specs[new.inputs :])
    if plan.classes not in ((), tuple(tensors.classes)):
        tensors = replace(tensors, classes=plan.classes)
    configure_sandbox()
    loaded = _load_some_samples(data, tensors, in_order=not new.stateless)
    real = [list(map(to_real_values, sample, specs)) for sample in loaded.samples]
    # Both images get the same real values, which each quantises by its own scales.
    before, after = (
        _run_image(module_image, real, tensors, candidate.code) for module_image in (running, new)
    )
    if not all(np.isfinite(output).all() for output in before):
        raise _NotCompared("the running module gives numbers that are not finite")
    if not all(np.isfinite(output).all() for output in after):
        raise Rejection("the new module gives numbers that are not finite on these samples")
    meaning = image.MEANINGS.get(new.meaning)
    if meaning is Meaning.PROBABILITIES and tensors.outputs[0].size == 1:
        meaning = Meaning.SCORE
    context = Context(
        outputs=[spec.name for spec in tensors.outputs],
        stated={tensors.outputs[0].name: meaning} if meaning else {},
        labels=loaded.labels,
        labelled_output=loaded.output,
        classes=tensors.class_names(loaded.output),
        signal=np.stack([sample[0] for sample in real]),
        truth=loaded.truth,
    )
    if before[0].shape != after[0].shape and (context.labels is None or loaded.output):
        raise _NotCompared("the two modules have different outputs, and the samples have no labels")
    verdict = judge_samples(before, after, context, new_indices, accepts_worse=plan.accept_worse)
    return verdict, loaded


def choose_rows(count: int, max_rows: int, labels: Array | None) -> Array:
    """Return the sorted indices of up to `max_rows` evenly spaced samples out of `count`.

    With `labels`, up to `max_rows` more are added from classes that would get too few.
    """
    rows = np.unique(np.linspace(0, count - 1, max_rows).astype(int))
    if labels is None or labels.ndim != 1:
        return rows
    # A class is rare if the evenly spaced rows would hold too few of its samples.
    kinds, counts = np.unique(labels, return_counts=True)
    rare = kinds[counts * len(rows) < _SAMPLES_OF_A_CLASS * count][
        : max_rows // _SAMPLES_OF_A_CLASS
    ]
    rare_class_rows = (np.flatnonzero(labels == kind) for kind in rare)
    spread = (
        class_rows[choose_rows(len(class_rows), _SAMPLES_OF_A_CLASS, None)]
        for class_rows in rare_class_rows
    )
    return np.unique(np.concatenate([rows, *spread]))


def _load_some_samples(data: GivenSamples, tensors: ModelTensors, *, in_order: bool) -> Samples:
    """Load a limited number of samples from `data`, for a model with the tensors `tensors`.

    They are the first ones if `in_order`, as state requires, and else spread over the whole data.
    """
    size = max(tensors.sample_bytes, 1)
    sample_limit = min(max(MAX_SAMPLES, _MAX_LABELLED_BYTES // size), MAX_LABELLED_SAMPLES)
    if isinstance(data, str | PathLike):
        file = open_samples(Path(data), "data", sample_limit, spread=True, classes=tensors.classes)
    else:
        file = pack_samples(data, "data")
    read_limit = max(MAX_SAMPLES, _MAX_READ_BYTES // size)
    loaded, _ = next(load_in_parts(file, tensors, CutSettings(None, read_limit)))
    count = len(loaded.samples)
    sample_limit = MAX_SAMPLES if loaded.answers is None else sample_limit
    labelled = loaded.labels is not None and len(loaded.labels) == count
    rows = np.arange(min(count, sample_limit))
    if not in_order:
        rows = choose_rows(count, sample_limit, loaded.labels if labelled else None)
    return replace(
        loaded,
        samples=[loaded.samples[row] for row in rows],
        labels=loaded.labels[rows] if labelled and loaded.labels is not None else None,
        truth=take_truth(loaded.truth, rows),
    )


def _run_image(
    module_image: Image, real: list[list[Array]], tensors: ModelTensors, code: Archive | None
) -> list[Array]:
    """Run an image on real-valued inputs; return dequantised outputs with the shapes in `tensors`.

    An image of weights runs in the updatable module `code`.
    """
    from tinymlaas.workers.build.delivery.device_image import run_image
    from tinymlaas.workers.build.updates.image_of_weights import run_weights_image

    specs = [tensor.spec for tensor in image.decode_tensors(module_image)]
    samples = [
        [
            quantised(values, spec).reshape(spec.shape)
            for values, spec in zip(s, specs, strict=False)
        ]
        for s in real
    ]
    cache = from_environment().toolchain_cache
    execution = (
        run_weights_image(module_image, code, samples, cache)
        if code
        else run_image(module_image, samples, cache)
    )
    outputs = stack_outputs(execution.outputs)
    return [
        to_real_values(values, spec).reshape(len(real), *_shape_like(shaped.shape, spec.size))
        for values, spec, shaped in zip(
            outputs, specs[module_image.inputs :], tensors.outputs, strict=True
        )
    ]


def _shape_like(shape: Sequence[int], size: int) -> Sequence[int]:
    return shape if math.prod(shape) == size else (1, size)
