"""Compares a retrained model with the former one, on held-out recordings that are new to both.

With cross-validation, each fold's model stands for the new one on that fold's recordings. The
verdict is reached as for an image or a rollout.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from tinymlaas.contract.models.evaluation import EVERY_OUTPUT, Meaning
from tinymlaas.contract.module.retraining_comparison import FormerComparison
from tinymlaas.data.evaluate.event_verdict import judge_events
from tinymlaas.data.evaluate.events import EventResults
from tinymlaas.data.evaluate.meanings import Context
from tinymlaas.data.evaluate.sample_verdict import (
    SampleVerdict,
    judge_samples,
    move_classes,
    place_classes,
)
from tinymlaas.data.evaluate.truth import Truth, TruthKind
from tinymlaas.data.samples import Windows
from tinymlaas.models.arrays import Array
from tinymlaas.prepare.training.figures import join_tests
from tinymlaas.prepare.training.fingerprints import match_rows
from tinymlaas.prepare.training.former_model import FormerModel
from tinymlaas.prepare.training.model_files import TrainedModelFile
from tinymlaas.prepare.training.request import TrainingRequest

_MIN_NEW_SHARE = 0.9


def run_former(
    former: FormerModel, like: TrainedModelFile, classes: Sequence[str], inputs: Array
) -> Array:
    """Return the `former` model's outputs, in the order of the new `classes`.

    `like` is the new model, which has the same design.
    """
    outputs = replace(like, data=former.file).run(inputs)
    if outputs.shape[1] == 1:
        return outputs
    # A class that is gone gets a column after the new ones, which is then cut off.
    new_indices = place_classes(former.classes, classes)
    return move_classes(outputs, new_indices, 2 * len(classes))[:, : len(classes)]


def compare_windows(
    request: TrainingRequest,
    tests: Sequence[tuple[Array, Windows]],
    classes: Sequence[str],
    meaning: Meaning,
    held_out_windows: int,
) -> FormerComparison | None:
    """Compare two models' `tests`, whose outputs are [windows, former or new, values].

    `held_out_windows` also counts those that have trained the former model.
    """
    if not tests:
        return None
    outputs, windows = join_tests(tests)
    values = windows.values
    context = Context(
        outputs=["output"],
        stated={EVERY_OUTPUT: meaning},
        labels=windows.labels if values is None else None,
        truth=None if values is None else Truth(TruthKind.VALUES, values[:, None]),
        classes=classes,
        groups=windows.groups,
        overlap=windows.overlap,
    )
    verdict = judge_samples([outputs[:, 0]], [outputs[:, 1]], context)
    unit = "rows" if request.data.is_table else "windows"
    basis = f"{len(outputs):,} held-out {unit}"
    return _describe(request, verdict, basis, len(outputs) / held_out_windows)


def compare_events(
    request: TrainingRequest, former: EventResults, new: EventResults, held_out_events: int
) -> FormerComparison:
    """Compare what the `former` and the `new` detector have made of the same streams."""
    count = len(new.classes)
    basis = f"{count:,} held-out events"
    return _describe(request, judge_events(former, new), basis, count / max(held_out_events, 1))


def _describe(
    request: TrainingRequest, verdict: SampleVerdict, basis: str, new_share: float
) -> FormerComparison:
    """Return the comparison; `new_share` of the held-out data is new to the former model."""
    former = request.former
    assert former is not None  # noqa: S101 - there is nothing to compare without one
    # The former model has learnt from recordings, and so perhaps from people, that were kept from
    # the tested one. The delivered model learns from them too.
    has_head_start = new_share < _MIN_NEW_SHARE
    if former.trained_rows is not None:
        match = match_rows(request.data, former.trained_rows)
        # Known rows say nothing about new ones, unless both are of one person or machine.
        has_head_start = match.may_hide_known or (has_head_start and request.data.has_named_groups)
        basis += " that are new to both"
        if not match.is_known.any():
            basis += ", unless they are former rows in another order"
    elif former.trained_on:
        basis += " that are new to both"
    else:
        has_head_start = True  # it may have learnt the very recordings of the test
    return verdict.to_comparison(
        basis,
        accepts_worse=former.accepts_worse,
        has_head_start=has_head_start and not request.has_test,
    )
