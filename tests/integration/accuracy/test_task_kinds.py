"""For every kind of task, outside code judges on fresh samples what the quantiser delivers.

``SEEDS=20 pytest -s`` tries more tasks of each kind, and prints the figures.
"""

from __future__ import annotations

import os
from functools import cache
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.accuracy.quantised_tasks import (
    DAMAGED,
    HEALTHY,
    quantise_and_keep_plain,
    run_float,
    run_quantised,
)
from tests.support.accuracy.task_kinds import RECIPES, GeneratedTask
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.models.evaluation import Criteria
from tinymlaas.data.evaluate.limits import check_default_limits, main_metrics
from tinymlaas.data.samples import encode_npz
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.workers.build.models.quantised_model import QuantisationRequest, quantise

# Four successive seeds have each kind of fault, with the test samples' truth and without it.
FRAGILE_SEEDS = range(100, 100 + int(os.environ.get("SEEDS", "4")))
# A share of 98% can only be told from about a hundred models.
SOUND_SEEDS = range(100, 100 + max(len(FRAGILE_SEEDS), 8))


class Verdict(NamedTuple):
    """What became of a model, and the losses of plain int8 and of what was delivered."""

    outcome: str
    plain_loss: float
    loss: float


def judge(kind: str, seed: int, *, fragile: bool) -> Verdict:
    """Quantise one task; even seeds have test samples with their truth, and odd ones have none."""
    task = GeneratedTask(kind, seed, fragile=fragile)
    recipe, calibration = task.recipe, encode_npz(task.draw(200)[0])
    data = None
    if seed % 2 == 0 and recipe.array:
        x, truth = task.draw(300)
        data = UserFile.of(encode_npz({"x": x, recipe.array: truth}), "data.npz")
    meanings = {"*": recipe.meaning} if recipe.meaning and (not data or kind == "anomaly") else {}

    asked = {"classes": recipe.names, "criteria": Criteria(meanings=meanings), "data": data}
    made, plain = quantise_and_keep_plain(
        QuantisationRequest(task.model, "m.onnx", calibration, "c.npz", **asked)
    )
    x, truth = task.draw(400)
    before = recipe.score(truth, run_float(task.model, x), x)
    # Rounded, or 1 - 0.95 would count as more than 0.05.
    loss = round(before - recipe.score(truth, run_quantised(made.model, x), x), 9)
    evaluation = made.report.evaluation
    if data and kind != "anomaly":  # the report has the field's metric, against the truth
        (reported,) = main_metrics(evaluation)
        assert reported.original.value == pytest.approx(before, abs=0.1)
    if check_default_limits(evaluation).broken:
        return Verdict("refused", loss, loss)
    if not made.report.mixed:
        return Verdict("int8", loss, loss)
    return Verdict("mixed", before - recipe.score(truth, run_quantised(plain, x), x), loss)


@pytest.mark.parametrize("kind", RECIPES)
def test_healthy_model_stays_int8_and_damaged_one_is_repaired(kind):
    seed = 2 if kind in ("multi-label", "regression", "pixels", "boxes", "heat map") else 3
    assert judge(kind, seed, fragile=False).outcome == "int8"
    damaged = judge(kind, seed, fragile=True)
    assert damaged.outcome == "mixed"
    assert damaged.loss < DAMAGED < damaged.plain_loss


@pytest.mark.parametrize(("kind", "seed"), [("multi-class", 117), ("grid", 903)])
def test_model_without_truth_is_repaired_if_its_loss_is_likely_but_unproven(kind, seed):
    verdict = judge(kind, seed, fragile=True)
    assert verdict.outcome == "mixed"
    assert verdict.loss < DAMAGED < verdict.plain_loss


@cache
def sweep(kind: str) -> list[Verdict]:
    sound = [judge(kind, seed, fragile=False) for seed in SOUND_SEEDS]
    return sound + [judge(kind, seed, fragile=True) for seed in FRAGILE_SEEDS]


@pytest.mark.slow
@pytest.mark.parametrize("kind", RECIPES)
def test_no_damaged_model_passes(kind):
    found = sweep(kind)
    good = [each.outcome for each in found if each.plain_loss <= HEALTHY]
    bad = [each.outcome for each in found if each.plain_loss > DAMAGED]
    print(f"{kind}: {good.count('int8')} of {len(good)} healthy stay int8; ", end="")
    print(
        f"of {len(bad)} damaged, {bad.count('mixed')} are repaired, {bad.count('refused')} refused"
    )
    assert bad
    assert [each for each in found if each.outcome != "refused" and each.loss > DAMAGED] == []


@pytest.mark.slow
def test_few_healthy_models_lose_plain_int8():
    healthy = [x.outcome for kind in RECIPES for x in sweep(kind) if x.plain_loss <= HEALTHY]
    print(f"{healthy.count('int8')} of {len(healthy)} healthy models stay int8")
    assert healthy.count("int8") >= 0.98 * len(healthy) > len(SOUND_SEEDS) * len(RECIPES) / 2


@pytest.mark.parametrize("columns", [None, ("a", "b")])
def test_data_with_the_calibrations_columns_in_another_order_needs_their_names(columns):
    task = GeneratedTask("probability", 0, fragile=False)
    x, truth = task.draw(50)
    fit = "a,b\n" + "".join(f"{a},{b}\n" for a, b in x)
    data = "B,A,label\n" + "".join(f"{b},{a},{y}\n" for (a, b), y in zip(x, truth, strict=True))
    asked = {"data": UserFile.of(data.encode(), "d.csv"), "sensor": Sensor(columns=columns)}
    request = QuantisationRequest(task.model, "m.onnx", fit.encode(), "c.csv", **asked)
    if columns is None:
        with pytest.raises(
            UsageError, match=r'columns of c\.csv in another order.*--columns "a,b"'
        ):
            quantise(request, Path())
    else:
        (accuracy,) = main_metrics(quantise(request, Path()).report.evaluation)
        assert accuracy.original.value == task.recipe.score(truth, run_float(task.model, x), x)
