"""Modules of seeded models, built for this machine, give their library's predictions."""

from __future__ import annotations

import os
import warnings
from collections.abc import Iterable
from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.operators.running import HOST, UNOPTIMISED, Module
from tinymlaas.client.orders.model_files import serialise_model
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.errors import Rejection
from tinymlaas.models.summary import inspect
from tinymlaas.workers.compilers.native.compile_model import build

for _name in ("skl2onnx", "xgboost", "lightgbm", "catboost", "pandas"):
    pytest.importorskip(_name, reason=f"{_name} (extra dev) is not installed")
from threadpoolctl import threadpool_limits  # noqa: E402

from tests.integration.prepare.frameworks.classical.cases import draw_case  # noqa: E402

MODELS = int(os.environ.get("MODELS", "72"))


def find_fault(number: int, folder: Path) -> str | None:
    """Return how the module of a case differs from its library on fresh rows; None if it does not.

    Raises:
        Rejection: the model gets no module.
    """
    case, numbers = draw_case(number), np.random.default_rng(number)
    np.random.seed(number)  # estimators without a random_state draw from it
    model = case.fit(numbers)
    found = inspect(serialise_model(model), "model")
    module = Module(
        build(found.model, "m_run", HOST, Switches(), fmt=found.format), folder, UNOPTIMISED
    )
    rows = case.draw_rows(numbers, 100)
    ran = zip(*(module.run([row[None]]) for row in rows), strict=True)
    for spec, results in zip(found.summary.outputs, ran, strict=True):
        got = np.array(results).reshape(len(rows), -1)
        method = "predict"
        if spec.name == "probabilities":
            method = "predict_proba"
        elif spec.name == "scores":
            methods = ("decision_function", "score_samples", "transform")
            method = next(each for each in methods if hasattr(model, each))
        wanted = np.asarray(getattr(model, method)(case.to_input(rows))).reshape(len(rows), -1)
        if spec.name == "label_class_place":
            got = np.asarray(model.classes_)[got]
        if spec.name.startswith("label"):
            right = got == wanted
        else:
            right = np.abs(got - wanted) <= 1e-3 * np.ptp(wanted) + 1e-6
        if not right.all():
            return f"{method} differs on {(~right).any(axis=1).sum()} rows: {model!r}"
    return None


def sweep(numbers: Iterable[int], folder: Path) -> tuple[dict[int, str], dict[int, str]]:
    """Return the faults and the refusals, by the number of their case."""
    faults, refusals, state = {}, {}, np.random.get_state()
    with warnings.catch_warnings(action="ignore"), threadpool_limits(1):
        for number in numbers:
            try:
                if fault := find_fault(number, folder / str(number)):
                    faults[number] = fault
            except Rejection as error:
                refusals[number] = str(error)
    np.random.set_state(state)
    return faults, refusals


@pytest.mark.parametrize("count", [12, pytest.param(MODELS, marks=pytest.mark.slow)])
def test_no_module_differs_from_its_library_and_nine_of_ten_models_get_one(count, tmp_path):
    faults, refusals = sweep(range(count), tmp_path)
    print(f"{count} models, {len(faults)} wrong, {len(refusals)} refused")
    print(*(f"{number}: {why}" for number, why in refusals.items()), sep="\n")
    assert not faults
    assert len(refusals) <= count / 10, refusals
