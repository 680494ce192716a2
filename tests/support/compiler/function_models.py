"""Models of functions of one element, and the comparison of their outputs."""

from __future__ import annotations

import math

import numpy as np

from tests.support.compiler.onnx_networks import Net

_EXACT = {
    "Erf": np.vectorize(math.erf),
    "Exp": np.exp,
    "Tanh": np.tanh,
    "Sigmoid": lambda x: 1 / (1 + np.exp(-x)),
    "Elu": lambda x: np.where(x < 0, np.expm1(x), x),
}


def curves(count: int) -> tuple[bytes, np.ndarray]:
    """Return a model of each function, and an input with numbers of all sizes."""
    sizes = np.concatenate([np.geomspace(1e-30, 1e30, count), np.linspace(0, 10.5, count) ** 2])
    sizes = np.append(sizes, np.linspace(3.5, 4, count // 4))  # where erf nears 1
    x = np.concatenate([sizes, -sizes, [np.inf, -np.inf, np.nan]]).astype(np.float32)
    n = Net(len(x))
    return n.model(*(n(name, "x") for name in _EXACT)), x


def assert_near(x: np.ndarray, results: list[np.ndarray], least: float) -> None:
    """Check the results of `curves`. Those below `least` may be 0, or `least`."""
    for (name, exact), got in zip(_EXACT.items(), results, strict=True):
        with np.errstate(all="ignore"):
            wanted = exact(x.astype(np.float64)).astype(np.float32)
        np.testing.assert_allclose(got, wanted, rtol=4e-7, atol=least, err_msg=name)
        assert name in ("Exp", "Elu") or np.nanmax(abs(got)) == 1, name
