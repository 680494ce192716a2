"""Builds ONNX graphs whose operators follow one another."""

import numpy as np
from onnx import helper

_generator = np.random.default_rng(3)


def normal(*shape):
    return _generator.normal(size=shape).astype(np.float32)


def chain(shape, *steps):
    """Each step is an operator, its inputs after the last result (arrays or "x"), attributes."""
    nodes, weights, last = [], {}, "x"
    for number, (operator, more, attributes) in enumerate(steps):
        names = [v if isinstance(v, str) else f"w{number}_{i}" for i, v in enumerate(more)]
        weights |= {n: np.asarray(v) for n, v in zip(names, more, strict=True) if n[:1] == "w"}
        nodes.append(helper.make_node(operator, [last, *names], [f"y{number}"], **attributes))
        last = f"y{number}"
    return shape, nodes, weights


def step(operator, *more, **attributes):
    return operator, more, attributes
