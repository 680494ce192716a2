"""Wrapped models, compiled and run on a user's table, give what their own `predict` gives.

To draw others:
``python -m tests.integration.prepare.frameworks.classical.test_wrapped_sweep FIRST COUNT``
"""

from __future__ import annotations

import sys
import tempfile
import warnings
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import tinymlaas
from tests.support.compiler.operators.running import HOST, UNOPTIMISED, Module
from tinymlaas.client.orders.model_files import load_job_model
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.requests.options import Options
from tinymlaas.data.samples import ModelTensors
from tinymlaas.data.samples.formats.python_objects import pack_samples
from tinymlaas.data.samples.loading import load_excerpt
from tinymlaas.models import class_names
from tinymlaas.models.input_columns import read_embedded
from tinymlaas.models.missing_values import model_accepts_nan
from tinymlaas.models.summary import inspect
from tinymlaas.workers.compilers.native.compile_model import build

for _name in ("skl2onnx", "xgboost", "lightgbm", "imblearn", "pandas"):
    pytest.importorskip(_name, reason=f"{_name} (extra dev) is not installed")
import pandas as pd  # noqa: E402
from threadpoolctl import threadpool_limits  # noqa: E402

from tests.integration.prepare.frameworks.classical.wrapped_cases import fit_case  # noqa: E402

HERE = {"compiler": "native", "first": True, "sandbox": False}
JOB_EVERY = 5  # cases, one goes through `tinymlaas.compile` and `predict`


def round_to_float32(table: Any) -> Any:
    """Return `table` with the numbers that a module's input holds."""
    frame = pd.DataFrame(table).copy()
    for name in frame.columns[:4]:
        frame[name] = frame[name].astype(np.float32).astype(float)
    return frame if isinstance(table, pd.DataFrame) else frame.to_numpy()


def build_quickly(model: Any, data: Any, folder: Path) -> Callable[[Any], Any]:
    """Return the `predict` of a module that is converted and compiled as in a job, but without one.

    That leaves out the job's own verification, packing and signing, which take most of its time.
    """
    found = inspect(load_job_model(model, Options("host", None, data=data)).data, "model")
    summary, names = found.summary, class_names.read_embedded(found.model)
    module = Module(
        build(found.model, "m_run", HOST, Switches(), fmt=found.format), folder, UNOPTIMISED
    )
    ends = ModelTensors(
        summary.inputs, gaps=model_accepts_nan(summary), columns=read_embedded(found.model)
    )

    def predict(table: Any) -> Any:
        (rows,) = load_excerpt(pack_samples(table, "table").whole(), "table", ends).inputs
        got = np.squeeze([module.run([row])[0] for row in rows])
        return (
            np.array(names)[got]
            if summary.outputs[0].name.endswith(class_names.INDEX_SUFFIX)
            else got
        )

    return predict


def find_fault(number: int, folder: Path) -> str | None:
    """Return how the module of a case differs from its model on fresh rows; None if it does not.

    A row is right if the model gives that for it, either as it is or rounded to float32.

    Raises:
        Rejection: the model gets no module.
    """
    numbers = np.random.default_rng(number)
    np.random.seed(number)  # estimators without a random_state draw from it
    model, kind, has_data = fit_case(number, numbers)
    data = kind.draw_table(numbers, 100) if has_data else None
    if number % JOB_EVERY:
        predict = build_quickly(model, data, folder)
    else:
        predict = tinymlaas.compile(model, "host", folder, data=data, **HERE).predict
    table, _ = kind.draw_table(numbers, 200)
    try:
        got = predict(table)
    except tinymlaas.Rejection as error:
        return f"its table is refused: {error}"
    right = np.zeros(len(table), bool)
    for wanted in (model.predict(table), model.predict(round_to_float32(table))):
        if kind.classes:
            same = got == wanted
        else:
            bound = 1e-3 * np.ptp(np.nanpercentile(wanted, (1, 99), axis=0), axis=0)
            same = np.isclose(got, wanted, 1e-4, bound, equal_nan=True)
        right |= same.reshape(len(table), -1).all(axis=1)
    return None if right.all() else f"{(~right).sum()} rows differ: {model!r}"


def sweep(numbers: Iterable[int], folder: Path) -> tuple[dict[int, str], dict[int, str]]:
    """Print and return the faults and the refusals, by the number of their case."""
    faults, refusals, state = {}, {}, np.random.get_state()
    with warnings.catch_warnings(action="ignore"), threadpool_limits(1):
        for number in numbers:
            try:
                if fault := find_fault(number, folder / str(number)):
                    faults[number] = fault
                    print(f"{number} is wrong: {fault}", flush=True)
            except tinymlaas.Rejection as error:
                refusals[number] = str(error)
                print(f"{number} is refused: {error}", flush=True)
    np.random.set_state(state)
    return faults, refusals


@pytest.mark.parametrize(
    "count",
    [
        5,
        pytest.param(20, marks=pytest.mark.slow),
        pytest.param(300, marks=[pytest.mark.slow, pytest.mark.exhaustive]),
    ],
)
def test_no_module_differs_from_its_model_and_95_of_100_models_get_one(count, tmp_path):
    faults, refusals = sweep(range(count), tmp_path)
    assert not faults
    assert len(refusals) <= count / 20, refusals


if __name__ == "__main__":
    first, total = map(int, sys.argv[1:])
    with tempfile.TemporaryDirectory() as scratch:
        wrong, refused = sweep(range(first, first + total), Path(scratch))
    print(f"{total} models, {len(wrong)} wrong, {len(refused)} refused")
