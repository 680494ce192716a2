"""Starts a graph by hand, in the form that the generator of random graphs gives it."""

from __future__ import annotations

import numpy as np

from tests.fuzz.graphs.onnx_graph import OnnxGrower
from tests.fuzz.graphs.tflite_graph import TfliteGrower


def onnx(opset: int = 17, *, quantised: bool = False) -> OnnxGrower:
    n = OnnxGrower(np.random.default_rng(0), quantised=quantised)
    n.opset = n.graph.opset = opset
    n.gaps, n.graph.as_nodes = 0, False
    return n


def tflite(*, quantised: bool = False) -> TfliteGrower:
    n = TfliteGrower(np.random.default_rng(0), quantised=quantised)
    n.float_ends = n.graph.nameless = False
    return n
