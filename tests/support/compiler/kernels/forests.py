"""Fits forests, and names the targets on which their kernels are tested."""

from __future__ import annotations

import numpy as np
import pytest

from tests.support.compiler.operators.running import UNOPTIMISED
from tinymlaas.contract.device import CapabilityClass, Core

NO_FPU = CapabilityClass(core=Core.CORTEX_M3)
CHECKED = (
    *UNOPTIMISED,
    "-Wconversion",
    "-fsanitize=undefined",
    "-fsanitize-undefined-trap-on-error",
)


def fit_forest(seed, classes, depth, offset=0.0):
    """Return a forest as ONNX, and inputs on and beside its thresholds, with special numbers."""
    skl2onnx = pytest.importorskip("skl2onnx", reason="the exporter (extra dev) is not installed")
    from sklearn.ensemble import RandomForestClassifier

    rng = np.random.default_rng(seed)
    x = (rng.normal(size=(300, 5)) + offset).astype(np.float32)
    y = (np.argsort(x[:, 0] + rng.normal(size=300) / 4).argsort() * classes // 300) * 3
    fitted = RandomForestClassifier(7, max_depth=depth, random_state=seed).fit(x, y)
    model = skl2onnx.to_onnx(fitted, x[:1], options={"zipmap": False}).SerializeToString()
    trees = [each.tree_ for each in fitted.estimators_]
    edges = np.concatenate([each.threshold[each.feature >= 0] for each in trees]).astype("f4")
    specials = np.float32([np.nan, -np.nan, np.inf, -np.inf, 0.0, -0.0, 1e-45, -1e-45, -1.0])
    values = np.concatenate([edges, np.nextafter(edges, np.float32(9e9)), *[specials] * 9])
    return model, rng.choice(values, (200, 1, 5))
