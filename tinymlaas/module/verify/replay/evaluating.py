"""Evaluates a module's outputs on a user's samples, alone or beside the original model's.

A streaming module is called once for each "hop" of new readings. A "clip" is a labelled recording
that takes several hops.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import numpy as np

from tinymlaas.contract.codes import Code, about_file, fields_of
from tinymlaas.contract.front_ends.scale_front_end import ScaleFrontEnd
from tinymlaas.contract.front_ends.stream import scores_index, window_of
from tinymlaas.contract.models.box_layout import BoxLayout
from tinymlaas.contract.models.evaluation import (
    EVERY_OUTPUT,
    Evaluation,
    Meaning,
    Metric,
    MetricLimit,
    MetricName,
)
from tinymlaas.contract.models.graph_facts import GraphFacts
from tinymlaas.contract.module.anomaly import AnomalyThreshold
from tinymlaas.contract.module.manifest import ModuleManifest
from tinymlaas.data.evaluate.evaluation import evaluate, stack_outputs
from tinymlaas.data.evaluate.event_classes import background_classes
from tinymlaas.data.evaluate.meanings import Context, infer_meanings
from tinymlaas.data.evaluate.runs import with_estimated_overlap
from tinymlaas.data.samples import ModelTensors, Samples
from tinymlaas.models.arrays import Array
from tinymlaas.models.predicted_classes import UNJUDGED
from tinymlaas.models.quantising import real_values

Tensors = Sequence[Sequence[Array]]


def evaluate_outputs(
    manifest: ModuleManifest,
    tensors: ModelTensors,
    loaded: Samples,
    outputs: Tensors,
    *,
    original: Sequence[Array] | None = None,
    meanings: Mapping[str, Meaning] | None = None,
    limits: Sequence[MetricLimit] = (),
    threshold: AnomalyThreshold | None = None,
    box_layout: BoxLayout | None = None,
    graph_facts: GraphFacts | None = None,
    box_words: str | None = None,
) -> Evaluation:
    """Return the evaluation of a module's `outputs`, as it stores them, on the `loaded` samples.

    Of clips only one call is evaluated: see `find_peak_hops`, or else the last. `original` has an
    array of real numbers for each output, with a row for each call of the module. `threshold` and
    `box_layout` are those in its header, and `graph_facts` and `box_words` those in its record.

    Raises:
        UsageError: one of the stated `meanings` does not suit the module's outputs.
    """
    clip_ends = loaded.ends
    window = window_of(manifest.stream, manifest.front_end)
    calls = np.array(clip_ends or range(len(outputs)))
    stated_meanings = dict(meanings or {})
    if threshold is not None:
        stated_meanings.setdefault(tensors.outputs[threshold.output].name, Meaning.RECONSTRUCTION)
    if box_layout is not None and EVERY_OUTPUT not in stated_meanings:
        meaning = Meaning.BOXES if box_layout.grid is None else Meaning.HEATMAP
        stated_meanings.setdefault(tensors.outputs[box_layout.main_output].name, meaning)
    context = Context(
        outputs=[spec.name for spec in tensors.outputs],
        stated=stated_meanings,
        labels=loaded.labels,
        labelled_output=loaded.output,
        classes=tensors.class_names(loaded.output),
        signal=_autoencoder_inputs(manifest, tensors, loaded, calls),
        overlap=1 if clip_ends or window is None else window.hops,
        truth=loaded.truth,
        head=tensors.head,
        groups=loaded.groups,
        header_threshold=threshold.value if threshold else None,
        box_layout=box_layout,
        graph_facts=graph_facts,
        box_words=box_words,
    )

    def evaluated(arrays: Sequence[Array]) -> list[Array]:
        """Return the rows of each output that are to be evaluated."""
        peak_hops = find_peak_hops(manifest, tensors, loaded, arrays[loaded.output])
        selected_rows = [array[peak_hops or calls] for array in arrays]
        labelled_output = selected_rows[loaded.output]
        if (
            loaded.labels is not None
            and labelled_output[0].size > 1
            and labelled_output.dtype.kind != "f"
        ):
            # These are scores, although they are integers.
            selected_rows[loaded.output] = labelled_output.astype(np.float64)
        return selected_rows

    actual = evaluated(list(map(real_values, stack_outputs(outputs), tensors.outputs)))
    expected = None if original is None else evaluated(original)
    left_out = loaded.left_out
    # Samples with the label `UNJUDGED` are left out.
    if loaded.labels is not None and not (is_judged := loaded.labels != UNJUDGED).all():
        left_out = left_out.add(samples=int((~is_judged).sum()))
        context = context.select_samples(is_judged)
        actual = [output[is_judged] for output in actual]
        expected = None if expected is None else [output[is_judged] for output in expected]
    inferred_meanings = infer_meanings(actual if expected is None else expected, context)
    if not clip_ends and isinstance(manifest.front_end, ScaleFrontEnd | None) and window is None:
        context = with_estimated_overlap(context, loaded.samples)
    evaluation = evaluate(expected, actual, context, limits, inferred_meanings)
    return evaluation.model_copy(update={"left_out": left_out or None})


def find_peak_hops(
    manifest: ModuleManifest, tensors: ModelTensors, loaded: Samples, scores: Array
) -> list[int] | None:
    """Return for each file of a folder the hop at which a detector is most sure of an event.

    A wake word's score has fallen again when a clip ends, so the last hop says nothing. A stream
    is taken for a detector if it has one score, or if a class has a name such as silence. For any
    other the result is None. `scores` is the labelled output, with a row for each hop.
    """
    last_hops = loaded.ends if loaded.starts else None
    if not last_hops or loaded.labels is None or scores_index(tensors.outputs) != loaded.output:
        return None
    rows = scores.reshape(len(scores), -1).astype(np.float64)
    names = list(tensors.classes)
    # `lead` says how sure each hop is: the one score, or the best event's lead over the background.
    if rows.shape[1] == 1 and np.isin(loaded.labels, (0, 1, UNJUDGED)).all():
        lead = rows[:, 0]
    elif len(names) == rows.shape[1] and (
        background_names := background_classes(len(names), names)
    ):
        background = [names.index(name) for name in background_names]
        lead = np.delete(rows, background, axis=1).max(axis=1) - rows[:, background].max(axis=1)
    else:
        return None
    window = window_of(manifest.stream, manifest.front_end)
    lead = np.nan_to_num(lead, nan=-np.inf)
    # Skip the hops of each clip in which the model's window is not full yet.
    filling = window.hops - 1 if window else 0
    first_hops = np.minimum(np.add(loaded.starts, filling), last_hops).tolist()
    return [
        first + int(lead[first : last + 1].argmax())
        for first, last in zip(first_hops, last_hops, strict=True)
    ]


def pick_peaks(
    manifest: ModuleManifest, tensors: ModelTensors, loaded: Samples, outputs: Tensors
) -> tuple[list[Array], list[str]]:
    """Select the output that represents each clip, at its peak score if any, and the notes."""
    scores = [sample[loaded.output] for sample in outputs]
    peak_hops = (
        find_peak_hops(manifest, tensors, loaded, np.array(scores)) if loaded.starts else None
    )
    if peak_hops is None:
        return loaded.labelled_outputs(outputs), list(loaded.remarks)
    remarks = [
        about_file(str(fields_of(remark).get("file")), Code.JUDGED_AT_PEAK())
        if Code.JUDGED_AT_END.matches(remark)
        else remark
        for remark in loaded.remarks
    ]
    return [scores[hop] for hop in peak_hops], remarks


def get_accuracy_metric(evaluation: Evaluation) -> Metric | None:
    """Return the metric of the accuracy; there is none without labels, or without classes."""
    return next(
        (metric for metric in evaluation.metrics if metric.name is MetricName.ACCURACY), None
    )


def is_logit(evaluation: Evaluation | None, output: int) -> bool:
    """Return whether the evaluation has split an output at 0, if that is a single number."""
    return evaluation is not None and evaluation.outputs[output].meaning is Meaning.LOGITS


def may_be_autoencoder(tensors: ModelTensors) -> bool:
    """Return whether an output has the size of the network's input, as an autoencoder's has.

    Only then does the evaluation need the samples as well as the outputs.
    """
    front_end = tensors.front_end or tensors.camera
    spec = tensors.inputs[0] if front_end is None else front_end.feeds
    return any(output.size == spec.size for output in tensors.outputs)


def _autoencoder_inputs(
    manifest: ModuleManifest, tensors: ModelTensors, loaded: Samples, calls: Array
) -> Array | None:
    """Return the network's inputs at `calls` if it may be an autoencoder, otherwise None."""
    if not may_be_autoencoder(tensors):
        return None
    front_end = manifest.front_end
    samples = loaded.samples
    spec = tensors.inputs[0] if front_end is None else front_end.feeds
    if isinstance(front_end, ScaleFrontEnd):  # as the header does, before the input clips a peak
        from tinymlaas.models.features.scaling import scale_to_reals

        return scale_to_reals(front_end, np.stack([samples[call][0] for call in calls]))
    if front_end is not None:
        from tinymlaas.models.features.extraction import make_extractor

        samples = [fed for file in loaded.by_file() for fed in map(make_extractor(front_end), file)]
    signal = np.stack([samples[call][0] for call in calls])
    return signal if signal.dtype.kind == "f" else real_values(signal, spec)
