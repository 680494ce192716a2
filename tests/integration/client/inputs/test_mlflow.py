"""Folders that MLflow itself has written compile, and compute what their framework does."""

from __future__ import annotations

import os
import subprocess
import sys

import numpy as np
import pytest

import tinymlaas
from tests.support.optional import needs

pytestmark = pytest.mark.slow

SCRIPT = """
import mlflow, numpy as np
x = np.random.default_rng(0).normal(size=(20, 4)).astype("f4")
extra = {{}}
{make}
mlflow.{flavour}.save_model(model, path="handed", pip_requirements=[], **extra)
np.savez("expected.npz", x=x, y=y)
"""
FLAVOURS = {
    "onnx": """
from tinymlaas.models.onnx.ort import ort
from tests.integration.client.inputs.files import make_dense_model
model = make_dense_model((4,), outputs=100)
session = ort.InferenceSession(model.SerializeToString())
y = [session.run(None, {"x": row[None]})[0][0] for row in x]
""",
    "sklearn": """
from sklearn.linear_model import Ridge
model = Ridge().fit(x, x[:, :2] ** 3)
y = model.predict(x)
""",
    "keras": """
import keras
model = keras.Sequential([keras.Input((4,)), keras.layers.Dense(3, activation="tanh")])
y = model(x)
""",
    "pytorch": """
import torch
model = torch.nn.Sequential(torch.nn.Linear(4, 3), torch.nn.Tanh()).eval()
y = model(torch.from_numpy(x)).detach()
extra = {"input_example": x[:5]}
""",
}


@pytest.mark.parametrize("flavour", FLAVOURS)
def test_folder_compiles(flavour: str, cli, monkeypatch, pytestconfig) -> None:
    needs("mlflow", "torch")  # here, since `make test-full` collects this file without it
    script = SCRIPT.format(flavour=flavour, make=FLAVOURS[flavour])
    variables = {"MLFLOW_DISABLE_TELEMETRY": "true", "PYTHONPATH": str(pytestconfig.rootpath)}
    subprocess.run(
        [sys.executable, "-c", script], cwd=cli.home, env=os.environ | variables, check=True
    )
    for name, value in cli.environment.items():
        monkeypatch.setenv(name, value)
    module = tinymlaas.compile(cli.home / "handed", "host", cli.home, compiler="native", first=True)
    with np.load(cli.home / "expected.npz") as expected:
        found = np.reshape(module.predict(expected["x"]), expected["y"].shape)
        np.testing.assert_allclose(found, expected["y"], atol=1e-4)
