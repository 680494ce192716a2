"""Quantises models of ordered, grouped and rare-event data, and judges them on fresh recordings.

``pytest -s`` prints the figures. ``SEEDS=120`` tries more tasks, and ``FIRST_SEED=N`` others.
"""

from __future__ import annotations

import os
from typing import NamedTuple

import numpy as np
import pytest
from sklearn.metrics import accuracy_score, recall_score

from tests.integration.accuracy.judge import LOST_RECALL, run_in_litert
from tests.integration.accuracy.recordings import KINDS, RecordedTask
from tests.support.accuracy.quantised_tasks import DAMAGED, HEALTHY, quantise_and_keep_plain
from tinymlaas.client.workflows.local.quantisation import check_quality_limits
from tinymlaas.contract.codes import Code, code_of
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.models.onnx.ort import ort
from tinymlaas.workers.build.models.quantised_model import QuantisationRequest

WARNINGS = (Code.POSSIBLE_LOSS, Code.TOO_FEW_SAMPLES)


class Verdict(NamedTuple):
    """What became of a model. `held` is None if its interval cannot be expected to hold."""

    seed: int
    shuffled: bool
    outcome: str
    warned: bool
    plain_loss: float
    plain_damaged: bool
    damaged: bool
    held: bool | None


def judge(seed: int, *, shuffled: bool) -> Verdict:
    """Quantise one task. Either file may lack labels, and grouped ones may lack their groups."""
    task = RecordedTask(seed)
    fit, test, named = np.random.default_rng(seed).random(3) < (0.5, 0.8, 0.7)
    form = {"grouped": named and task.kind == "grouped", "shuffled": shuffled}
    data = UserFile.of(task.data.encode(labelled=test, **form), "data.npz")
    calibration = task.calibration.encode(labelled=fit, **form)
    request = QuantisationRequest(task.model, "m.onnx", calibration, "fit.npz", data=data)
    made, plain = quantise_and_keep_plain(request)
    found = check_quality_limits(made.report, request.criteria)

    x, labels = task.fresh.x, task.fresh.labels
    original = ort.InferenceSession(task.model).run(None, {"x": x})[0].argmax(axis=1)
    answers = {each: run_in_litert(each, x).argmax(axis=1) for each in {plain, made.model}}

    def measure(model: bytes) -> tuple[float, bool]:
        both = original, answers[model]
        loss = np.subtract(*(accuracy_score(labels, each) for each in both))
        worst = np.subtract(*(recall_score(labels, each, average=None) for each in both)).max()
        return loss, bool(loss > DAMAGED or worst > LOST_RECALL)

    (loss, damaged), stated = measure(made.model), made.report.evaluation.metrics[0]
    if stated.name == "disagreement":
        loss = np.mean(original != answers[made.model])
    # Shuffling a recording hides which rows belong together, unless their groups are given.
    held = stated.loss.low <= loss <= stated.loss.high if form["grouped"] or not shuffled else None
    codes = {code_of(each) for each in (*made.report.warnings, *found.doubts)}
    outcome = "refused" if found.broken else "mixed" if made.report.mixed else "int8"
    warned = any(each.code in codes for each in WARNINGS)
    return Verdict(seed, shuffled, outcome, warned, *measure(plain), damaged, held)


@pytest.mark.slow
def test_no_damaged_model_passes_in_either_order_and_intervals_hold():
    first = int(os.environ.get("FIRST_SEED", "1000"))
    seeds = range(first, first + int(os.environ.get("SEEDS", "60")))
    found = [judge(seed, shuffled=shuffled) for seed in seeds for shuffled in (False, True)]
    healthy = [each.outcome for each in found if each.plain_loss <= HEALTHY]
    bad = [each.outcome for each in found if each.plain_damaged]
    held = [each.held for each in found if each.held is not None]
    print(f"{healthy.count('int8')} of {len(healthy)} healthy models stay int8")
    print(f"of {len(bad)} damaged, {bad.count('mixed')} are mixed, {bad.count('refused')} refused")
    for at, kind in enumerate(KINDS):
        own = [x.held for x in found if x.held is not None and x.seed % len(KINDS) == at]
        print(f"{kind}: {sum(own)} of {len(own)} intervals hold")
    assert bad
    assert [x for x in found if x.damaged and x.outcome != "refused" and not x.warned] == []
    assert healthy.count("int8") >= 0.97 * len(healthy) > 0
    assert np.mean(held) >= 0.9
