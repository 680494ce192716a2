"""Runs a new image and the former one on the user's samples, to see whether it is worse.

A stream with class scores hears all recordings, and its events are compared. Another module with
state is evaluated as `tinymlaas run` does it. Any other gets 256 samples from all over the data;
with labels up to 4,096 or 1 MiB, and 32 of each class that is rarer.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from os import PathLike
from pathlib import Path

import numpy as np

from tinymlaas.client.inference.detectors import DetectorRequest, measure_events
from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.front_ends.stream import scores_index
from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.contract.models.left_out import format_left_out
from tinymlaas.contract.module.scales import have_other_steps
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.requests.options import Samples as GivenSamples
from tinymlaas.data.evaluate.evaluation import stack_outputs
from tinymlaas.data.evaluate.event_verdict import judge_events
from tinymlaas.data.evaluate.meanings import Context
from tinymlaas.data.evaluate.sample_verdict import (
    SampleVerdict,
    judge_evaluation,
    judge_samples,
    move_classes,
    place_classes,
)
from tinymlaas.data.evaluate.truth import take_truth
from tinymlaas.data.samples import (
    ModelTensors,
    Samples,
    list_test_paths,
    load_module_samples,
    open_samples,
    pack_samples,
)
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.models.arrays import Array
from tinymlaas.models.quantising import quantised, real_values, to_real_values
from tinymlaas.module import image
from tinymlaas.module.archive import Archive
from tinymlaas.module.image import Image
from tinymlaas.module.record import read_record
from tinymlaas.module.verify.replay.archive_run import get_io_tensors, run_archive
from tinymlaas.module.verify.replay.evaluating import evaluate_outputs
from tinymlaas.module.verify.replay.other_weights import with_image
from tinymlaas.sandbox.configuration import configure_sandbox
from tinymlaas.system.settings import from_environment

MAX_SAMPLES = 256
MAX_LABELLED_SAMPLES = 4096
"""The most labelled samples that are run. Large ones are limited further by their bytes."""
_MAX_LABELLED_BYTES = 1 << 20
_MAX_READ_BYTES = 64 << 20
_SAMPLES_OF_A_CLASS = 32
_WITH_CLASSES = {None, Meaning.PROBABILITIES, Meaning.LOGITS}


class NotCompared(Exception):
    """The modules cannot be compared here; the text says why."""


@dataclass(frozen=True)
class CandidateImage:
    """A new image that is to replace the former one.

    Attributes:
        tensors: Its module's tensor shapes and class names, if they are known.
        code: For a weights image, the updatable module that is needed to run it.
    """

    image: Image
    tensors: ModelTensors | None = None
    code: Archive | None = None


def match_outputs(
    new: Image, former: Image, names: Sequence[str], former_names: Sequence[str]
) -> list[int] | None:
    """Return the index in the `new` image of each class of the `former` one; None if unchanged.

    Classes are matched by name if both lists of names are complete, and else by index. Raises
    `NotCompared` if the tensors' sizes differ in more than the number of classes. Types may
    differ.
    """
    sizes, former_sizes = (
        [tensor.spec.size for tensor in image.decode_tensors(i)] for i in (new, former)
    )
    # An image lists its inputs before its outputs, and `inputs` is their number.
    first_output = new.inputs
    if first_output != former.inputs or (sizes[:first_output], sizes[first_output + 1 :]) != (
        former_sizes[:first_output],
        former_sizes[first_output + 1 :],
    ):
        raise NotCompared("the former module has other inputs or outputs")
    new_indices = list(range(former_sizes[first_output]))
    if (len(names), len(former_names)) == (sizes[first_output], former_sizes[first_output]):
        new_indices = place_classes(former_names, names)
    if sizes[first_output] == former_sizes[first_output] and new_indices == list(
        range(former_sizes[first_output])
    ):
        return None
    meanings = {image.MEANINGS.get(module_image.meaning) for module_image in (new, former)}
    if min(sizes[first_output], former_sizes[first_output]) < 2 or not meanings <= _WITH_CLASSES:
        raise NotCompared("the former module has other inputs or outputs")
    return new_indices


def compare_images(
    candidate: CandidateImage,
    former: Image,
    reading: Options,
    classes: Sequence[str],
    new_indices: Sequence[int] | None,
    *,
    accepts_worse: bool,
) -> tuple[SampleVerdict, str]:
    """Run the new and the `former` image on the same data; return the verdict, and on what.

    `reading` has that `data`, and the checked options on how to read it. `classes` are the new
    names, if the user has given any, and `new_indices` is the result of `match_outputs`.

    Raises:
        NotCompared: the two cannot be compared here.
        Rejection: the new image gives NaN or infinity.
        UsageError: the samples do not go with the module.
    """
    new = candidate.image
    if have_other_steps(image.scales(former), image.scales(new)):
        raise NotCompared("the sensor's axes have other steps in the new module")
    configure_sandbox()
    if not new.stateless:
        if (code := candidate.code) is None:
            raise NotCompared("the model keeps state, so only devices compare it")
        # An image without constants stands for the weights that are linked into the module.
        former_module = with_image(code, former) if former.setup else code
        modules = former_module, with_image(code, new)
        return _compare_events(modules, code, reading) or _compare_in_order(
            modules, reading, new_indices
        )
    specs = [tensor.spec for tensor in image.decode_tensors(new)]
    tensors = candidate.tensors or ModelTensors.of(specs[: new.inputs], specs[new.inputs :])
    if tuple(classes) not in ((), tuple(tensors.classes)):
        tensors = replace(tensors, classes=classes)
    loaded = _load_some_samples(reading, _read_as_test(tensors, reading))
    real = [list(map(to_real_values, sample, specs)) for sample in loaded.samples]
    # Both images get the same real values, which each quantises by its own scales.
    before, after = (
        _run_image(module_image, real, tensors, candidate.code) for module_image in (former, new)
    )
    _check_finite(before, after)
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
        raise NotCompared("the two modules have different outputs, and the samples have no labels")
    verdict = judge_samples(before, after, context, new_indices, accepts_worse=accepts_worse)
    remark = f" (without labels: {loaded.unlabelled})" if loaded.unlabelled else ""
    return verdict, f"{len(loaded.samples):,} samples{remark}{_describe_left_out(loaded)}"


def _compare_events(
    modules: Sequence[Archive], code: Archive, reading: Options
) -> tuple[SampleVerdict, str] | None:
    """Play the recordings to the former and the new stream, each with its own detector's settings.

    Returns None if there is nothing to compare in this way: they are no detectors, the time of a
    hop is not known, or neither finds a labelled event.
    """
    tensors = get_io_tensors(code)
    if not code.manifest.is_streaming or scores_index(tensors.outputs) is None or not tensors.rate:
        return None
    request = DetectorRequest(
        _list_test_recordings(reading.data),
        columns=reading["columns"],
        label_column=reading["label_column"],
        group_column=reading["group_column"],
        file_pattern=reading.file_pattern,
        average_channels=reading.average_channels,
    )
    former, new = (measure_events(module, code, request) for module in modules)
    if len(former.classes) != len(new.classes):
        raise NotCompared("the two modules do not have the same classes of events")
    if not (former.found or new.found):
        return None
    return judge_events(former, new), f"{len(new.classes):,} events"


def _list_test_recordings(data: GivenSamples) -> Sequence[Path | UserFile]:
    """Return the recordings to play; of a split data set, those that have not trained a model."""
    if not isinstance(data, str | PathLike):
        return [pack_samples(data, "data", suffix=True)]
    return list_test_paths(Path(data))


def _compare_in_order(
    modules: Sequence[Archive], reading: Options, new_indices: Sequence[int] | None
) -> tuple[SampleVerdict, str]:
    """Evaluate the former and the new module with state on labelled samples, as `run` would."""
    new_module = modules[1]
    manifest = new_module.manifest
    record = read_record(new_module)
    keeps_state = manifest.is_streaming or bool(record.limits and record.limits.sequence)
    new_tensors = _read_as_test(get_io_tensors(new_module), reading)
    loaded = load_module_samples(manifest, _open_data(reading, new_tensors, None), new_tensors)
    if loaded.answers is None:
        raise NotCompared("the model keeps state and the samples have no labels")
    cache = from_environment().toolchain_cache
    former_tensors = get_io_tensors(modules[0])
    former_samples = [
        [
            quantised(to_real_values(values, new_spec), former_spec)
            for values, new_spec, former_spec in zip(
                sample, new_tensors.inputs, former_tensors.inputs, strict=True
            )
        ]
        for sample in loaded.samples
    ]
    former_outputs, outputs = (
        run_archive(module, samples, cache, sequence=keeps_state, resets=loaded.starts).outputs
        for module, samples in zip(modules, (former_samples, loaded.samples), strict=True)
    )
    before = list(map(real_values, stack_outputs(former_outputs), former_tensors.outputs))
    _check_finite(before, stack_outputs(outputs))
    if new_indices is not None:
        if max(new_indices) >= len(new_indices):
            raise NotCompared("the two modules do not have the same classes")
        before[0] = move_classes(before[0], new_indices, len(new_indices)).reshape(before[0].shape)
    evaluation = evaluate_outputs(
        manifest, new_tensors, loaded, outputs, original=before, meanings=record.meanings
    )
    # Modules with state may answer at other moments and be equally right, so only labels decide.
    verdict = replace(judge_evaluation(evaluation), differs="")
    return verdict, f"{evaluation.samples:,} samples{_describe_left_out(loaded)}"


def _read_as_test(tensors: ModelTensors, reading: Options) -> ModelTensors:
    """Return `tensors` for a test, which leaves out no class unless `reading` allows that."""
    test = replace(tensors, is_test=True, leaves_out_classes=False)
    with_columns = test.with_columns(reading["columns"], tensors.known_headings)
    return with_columns.with_sensor(Sensor.of(reading))


def _describe_left_out(loaded: Samples) -> str:
    text = format_left_out(loaded.left_out).removeprefix("; ")
    return f" ({text})" if text else ""


def _check_finite(before: Sequence[Array], after: Sequence[Array]) -> None:
    if not all(np.isfinite(output).all() for output in before):
        raise NotCompared("the former module gives numbers that are not finite")
    if not all(np.isfinite(output).all() for output in after):
        raise Rejection(
            "the new module gives numbers that are not finite on these samples. Check the samples' "
            "scale, and train it again"
        )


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


def _open_data(reading: Options, tensors: ModelTensors, limit: int | None) -> UserFile:
    """Open the samples; with a `limit`, only so many files from all over a folder."""
    if not isinstance(reading.data, str | PathLike):
        return pack_samples(reading.data, "data")
    return open_samples(
        Path(reading.data),
        "data",
        limit,
        spread=limit is not None,
        classes=tensors.classes,
        pattern=reading.file_pattern,
    )


def _load_some_samples(reading: Options, tensors: ModelTensors) -> Samples:
    """Load a limited number of samples from all over the data, for a model with these `tensors`."""
    size = max(tensors.sample_bytes, 1)
    sample_limit = min(max(MAX_SAMPLES, _MAX_LABELLED_BYTES // size), MAX_LABELLED_SAMPLES)
    file = _open_data(reading, tensors, sample_limit)
    read_limit = max(MAX_SAMPLES, _MAX_READ_BYTES // size)
    loaded = load_module_samples(None, file, tensors, read_limit)
    count = len(loaded.samples)
    sample_limit = MAX_SAMPLES if loaded.answers is None else sample_limit
    labelled = loaded.labels is not None and len(loaded.labels) == count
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
