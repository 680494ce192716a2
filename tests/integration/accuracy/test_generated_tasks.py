"""Quantises or compresses generated tasks, and checks on fresh samples what the results state.

``pytest -s`` prints the figures. `judge` and `tasks` share no code with the evaluation.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from tests.integration.accuracy.judge import Figure, Judge
from tests.integration.accuracy.tasks import KINDS, Task, task_of
from tinymlaas.client.workflows.local import compression, quantisation
from tinymlaas.contract.module.compression import Goal
from tinymlaas.data.user_files.excerpts import Excerpt
from tinymlaas.prepare.compression.request import CompressionRequest
from tinymlaas.prepare.compression.variant_search import search_variants
from tinymlaas.targets import catalog
from tinymlaas.workers.build.models import quantised_model

BOARD = catalog.get("nucleo-l4r5zi")
WAYS = ("quantised", "compressed", "quantised", "compressed with a limit")
MAX_SHARE_OUTSIDE = 0.05


@dataclass(frozen=True)
class Delivery:
    """What a user gets: a model, its evaluation as JSON, reasons to refuse it, and notes."""

    model: bytes
    evaluation: dict
    refusals: tuple[str, ...]
    notes: tuple[str, ...]


@dataclass(frozen=True)
class Verdict:
    seed: int
    figures: list[Figure]
    refused: bool
    lost: list[str]
    silently_lost: list[str]


def quantised(task: Task, scratch: Path) -> Delivery:
    data = task.data and Excerpt.whole(task.data)
    request = quantised_model.QuantisationRequest(
        task.model, "task.onnx", task.calibration, "fit.npz", data=data, data_name="check.npz"
    )
    made = quantised_model.quantise(request, scratch)
    judged = quantisation.check_quality_limits(made.report, request.criteria)
    evaluation = made.report.evaluation.model_dump(mode="json")
    return Delivery(made.model, evaluation, judged.broken, judged.doubts)


def compressed(task: Task, scratch: Path, max_loss: float | None) -> Delivery:
    # About half of what int8 needs, beside the code: so much is taken that some tasks break.
    goal = Goal(flash_bytes=2500 + task.weights // 2, max_loss=max_loss)
    files = (task.model, "task.onnx", task.calibration, "fit.npz")
    request = CompressionRequest(*files, BOARD.capability_class(), goal, task.data, "check.npz")
    request = replace(request, effort=0.02, judge=True)
    result = search_variants(request, scratch)
    report = compression.report(request, result, BOARD, Path("small.tflite"))
    evaluation = report.written.loss.evaluation.model_dump(mode="json")
    # A refusal for the size alone would not tell the user of a lost class.
    refusals = tuple(each for each in report.reasons if "the closest compressed model" not in each)
    return Delivery(result.forms[0].model, evaluation, refusals, report.notes)


def way_of(seed: int) -> str:
    return WAYS[seed % len(WAYS)]


def verdict_on(seed: int, scratch: Path) -> Verdict:
    task, way = task_of(seed), way_of(seed)
    scratch.mkdir()
    if way == "quantised":
        given = quantised(task, scratch)
    else:
        given = compressed(task, scratch, None if way == "compressed" else 0.02)
    judge = Judge(task, given.model)
    lost = list(judge.lost())
    doubts = " ".join(note for note in given.notes if note.startswith("cannot tell"))
    silent = [] if given.refusals else [p for p in lost if p.removeprefix("class ") not in doubts]
    return Verdict(seed, list(judge.figures(given.evaluation)), bool(given.refusals), lost, silent)


def summary(verdicts: list[Verdict]) -> str:
    figures, outside = Counter[str](), Counter[str]()
    for verdict in verdicts:
        kind, way = KINDS[verdict.seed % len(KINDS)], way_of(verdict.seed)
        for figure in verdict.figures:
            groups = ["all", f"metric {figure.name}", f"kind {kind}", f"way {way}"]
            figures.update(groups)
            outside.update(groups if figure.outside else ())
    lines = [
        f"{group}: {outside[group]} of {count} outside ({outside[group] / count:.1%})"
        for group, count in sorted(figures.items())
    ]
    refused, lost = sum(each.refused for each in verdicts), sum(bool(v.lost) for v in verdicts)
    return "\n".join([*lines, f"{len(verdicts)} tasks: {refused} refused, {lost} lost a part"])


@pytest.mark.parametrize(
    "count", [14, pytest.param(224, marks=(pytest.mark.slow, pytest.mark.exhaustive))]
)
def test_confidence_intervals_hold_and_no_accuracy_loss_goes_unreported(count, tmp_path):
    verdicts = [verdict_on(seed, tmp_path / str(seed)) for seed in range(count)]
    print(summary(verdicts))
    assert {each.seed: each.silently_lost for each in verdicts if each.silently_lost} == {}
    outside = [figure.outside for each in verdicts for figure in each.figures]
    assert sum(outside) <= MAX_SHARE_OUTSIDE * len(outside), summary(verdicts)
