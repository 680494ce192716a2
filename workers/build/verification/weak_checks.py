"""Finds what test inputs have left untried: outputs that never changed, classes that never won."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from tinymlaas.contract.front_ends.stream import window_of
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.module.coverage import (
    MAX_CLASS_LABEL_CHARS,
    MAX_WATCHED_CLASSES,
    UnseenClass,
)
from tinymlaas.models.arrays import Array
from tinymlaas.models.numerics import QUANTIZED_STEPS, float_tolerances, value_range
from tinymlaas.module.verify.reference.decisions import (
    classify,
    find_decision_output,
    find_unseen_classes,
)
from tinymlaas.module.verify.sample_errors import max_differences


def unfilled_warning(summary: ModelSummary, hops: int) -> str:
    """Return a warning if a streaming model was tested on too few calls to fill its window."""
    window = window_of(summary.stream, summary.front_end)
    if window is None or hops > window.hops:
        return ""
    return f"only {hops:,} hops were compared, and it takes {window.hops:,} to fill the window"


def flat_outputs(
    summary: ModelSummary, outputs: Sequence[Array], *, exact: bool
) -> tuple[str, ...]:
    """Return the names of the outputs that vary so little that a constant would pass every test.

    `exact` says that the module must match bit for bit. Otherwise a quantised output may be off by
    a few steps, and must vary by more than that.
    """
    if not any(spec.size for spec in summary.inputs):
        return ()
    differences_from_first = max_differences(
        outputs, [np.broadcast_to(output[0], output.shape) for output in outputs]
    )
    bounds = [
        bound * value_range([output], bound)
        if exact or spec.quantization is None
        else QUANTIZED_STEPS
        for spec, bound, output in zip(
            summary.outputs, float_tolerances(summary.outputs), outputs, strict=True
        )
    ]
    return tuple(
        spec.name
        for number, spec in enumerate(summary.outputs)
        if spec.size and differences_from_first[:, number].max() <= bounds[number]
    )


def name_unseen_classes(
    summary: ModelSummary, outputs: Sequence[Array], names: Sequence[str]
) -> tuple[tuple[UnseenClass, ...], bool]:
    """Return the classes that the model never predicts in `outputs`, and a flag.

    The flag is true if there is such a class and the model outputs a single yes/no score. Class 0
    then means "no", and class 1 "yes".
    """
    if (number := find_decision_output(summary, outputs, len(names))) is None:
        return (), False
    spec = summary.outputs[number]
    has_class_names = len(names) == spec.size > 1
    unseen = tuple(
        UnseenClass(number=n, name=names[n][:MAX_CLASS_LABEL_CHARS] if has_class_names else "")
        for n in find_unseen_classes(outputs[number], spec)
    )
    return unseen, bool(unseen) and spec.size == 1


def list_winning_classes(
    summary: ModelSummary, outputs: Sequence[Array], names: Sequence[str]
) -> tuple[int, ...]:
    """Return the classes that win in any sample of `outputs`."""
    if (number := find_decision_output(summary, outputs, len(names))) is None:
        return ()
    winners = np.unique(classify(outputs[number], summary.outputs[number]))
    return tuple(winners[winners < MAX_WATCHED_CLASSES].tolist())
