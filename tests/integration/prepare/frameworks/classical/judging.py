"""Tables as loggers write them, and the answers of converted models."""

from __future__ import annotations

import io
from typing import Any

import numpy as np
import pytest

from tinymlaas.models.reference import OnnxReference
from tinymlaas.prepare.frameworks.classical.convert import convert_model
from tinymlaas.prepare.frameworks.conversion import Conversion, SampleFile, UserSamples

for _name in ("skl2onnx", "xgboost", "lightgbm", "catboost", "pandas"):
    pytest.importorskip(_name, reason=f"{_name} (extra dev) is not installed")


def draw_readings(count: int, seed: int, digits: int = 1) -> tuple[np.ndarray, np.ndarray]:
    """Return rounded readings with offsets, and whether each row is one of a fault."""
    random = np.random.default_rng(seed)
    z = random.normal(size=(count, 4))
    rows = (z * [2, 0.7, 150, 20] + [300, 0, 1500, -400]).round(digits)
    rows[:, 2] = rows[:, 2].round()
    return rows, (z.sum(axis=1) + random.normal(size=count) > 1.5).astype(int)


def convert_with(model: Any, rows: np.ndarray) -> Conversion:
    """Convert `model`, and compare it on the user's `rows` too."""
    np.save(file := io.BytesIO(), rows)
    return convert_model(model, UserSamples((SampleFile("rows.npy", file.getvalue()),)))


def run_outputs(model: bytes, rows: Any) -> list[np.ndarray]:
    """Return each output of a converted model, with a row for each of `rows`."""
    reference = OnnxReference(model)
    ran = [reference.run([row[None]]) for row in np.asarray(rows, np.float32)]
    return [np.reshape(each, (len(ran), -1)) for each in zip(*ran, strict=True)]
