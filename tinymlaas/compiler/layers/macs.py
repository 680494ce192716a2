"""Counts the multiply-accumulates of layers."""

from __future__ import annotations

from math import prod

from tinymlaas.compiler.layers import RowFusedLayer, TransposeConvLayer, TransposeConvS16Layer
from tinymlaas.compiler.layers.float32 import RecurrentF32Layer
from tinymlaas.compiler.layers.formulas import ActivatedF32Layer
from tinymlaas.compiler.layers.loop import LoopLayer
from tinymlaas.compiler.layers.strips import StripsLayer


def macs_of(layer: object) -> int:
    """Return the number of multiply-accumulates (MACs) that a layer performs."""
    if isinstance(layer, ActivatedF32Layer):
        layer = layer.head
    if isinstance(layer, StripsLayer):
        return sum(macs_of(step.layer) for step in layer.steps)
    if isinstance(layer, RowFusedLayer):
        return sum(map(macs_of, layer.layers))
    if isinstance(layer, LoopLayer):
        return layer.turns * sum(macs_of(step.layer) for step in layer.body.steps)
    if isinstance(layer, RecurrentF32Layer):
        return layer.steps * layer.batch * sum(matrix.size for matrix in layer.weights)
    if declared_macs := getattr(layer, "macs", 0):
        return int(declared_macs)
    # Each weight is used once for each output pixel or row; in a transposed convolution, once for
    # each input pixel.
    weights = int(getattr(getattr(layer, "weights", None), "size", 0))
    transposed = isinstance(layer, TransposeConvLayer | TransposeConvS16Layer)
    shape = getattr(layer, "input_shape" if transposed else "output_shape", None)
    return weights * int(prod(shape[:-1]) if shape else getattr(layer, "batch", 1))
