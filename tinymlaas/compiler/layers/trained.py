"""Says which fields of each layer a new training may change. All others are its architecture.

Fields are named by dotted paths. A *packer* is the function that turns them into the constant
arrays of a module whose weights can be replaced.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import MISSING, fields, is_dataclass
from typing import Any

import numpy as np

from tinymlaas.compiler import layers
from tinymlaas.compiler.layers import (
    classical,
    features,
    indexing,
    normalisation,
    selection,
    unsigned,
)
from tinymlaas.compiler.layers import float32 as f32
from tinymlaas.compiler.layers.matmul import BiasedMatMulLayer, MatMulF32Layer, MatMulLayer
from tinymlaas.contract.tensors import DType

ANY_SHAPE = "[]"
"""Ends the path of an array whose shape may change too, within the room that its packer has."""
_CLAMP_FIELDS = ("activation_min", "activation_max")
_POOL_CLAMP = ("pool.activation_min", "pool.activation_max")
_FACTOR_FIELDS = ("multiplier", "shift")
_ZERO_POINTS = ("input_zero_point", "output_zero_point")
_WEIGHT_FIELDS = ("weights", "bias", "quant")
_TWO_OPERANDS = ("input_zero_points", "output_zero_point", "multipliers", "shifts", *_CLAMP_FIELDS)
_SCALING_FIELDS = ("bias", "multipliers", "shifts", *_CLAMP_FIELDS)
_LSTM_FACTORS = ("forget_factor", "update_factor", "output_factor")
_DETECTOR_SCALES = [f"operands.{n}.{name}" for n in range(3) for name in ("scale", "zero_point")]
# The path to a front end's settings. `_FEEDS` describe the network input that it fills.
_KEY = "front_end.features."
_SIGNAL_SCALING = ("scale", "offset", "clip", "mean", "std")
_FEEDS = ("front_end.feeds.name", "front_end.feeds.quantization")
_SUPPORT_VECTORS = (f"vectors{ANY_SHAPE}", f"coefficients{ANY_SHAPE}", "ends")
TRAINED_FIELDS: dict[type, tuple[str, ...]] = {
    layers.Convolution: _WEIGHT_FIELDS,
    layers.DenseLayer: _WEIGHT_FIELDS,
    layers.TransposeConvLayer: _WEIGHT_FIELDS,
    layers.PoolLayer: _CLAMP_FIELDS,
    layers.AddLayer: _TWO_OPERANDS,
    layers.ElementwiseLayer: _TWO_OPERANDS,
    layers.SoftmaxLayer: (*_FACTOR_FIELDS, "diff_min"),
    layers.LutLayer: ("table",),
    layers.ReduceLayer: (*_ZERO_POINTS, *_FACTOR_FIELDS),
    layers.QuantizeLayer: ("scale", "zero_point"),
    layers.DequantizeLayer: ("scale", "zero_point"),
    layers.RequantizeLayer: (*_ZERO_POINTS, *_FACTOR_FIELDS),
    layers.SvdfLayer: ("features", "times", "bias", "zero_points", "feature_factor", "time_factor"),
    layers.LstmLayer: ("gates", *_LSTM_FACTORS, "output_zero_point", "cell_power", "clip"),
    layers.ConvolutionS16: ("weights", *(f"scaling.{name}" for name in _SCALING_FIELDS)),
    layers.PoolS16Layer: _POOL_CLAMP,
    layers.ReluS16Layer: ("positive", "negative", "low", "high"),
    layers.SigmoidS16Layer: _FACTOR_FIELDS,
    layers.SoftmaxS16Layer: _FACTOR_FIELDS,
    MatMulLayer: ("zero_points", "factor"),
    MatMulF32Layer: (),
    BiasedMatMulLayer: ("zero_points", "factor", *_CLAMP_FIELDS),
    unsigned.UnsignedAverageLayer: _POOL_CLAMP,
    unsigned.NineBitWeightsLayer: (*_WEIGHT_FIELDS, "channels", "offset"),
    normalisation.LogSoftmaxLayer: ("forward", "backward", "diff_min"),
    normalisation.L2NormalisationLayer: ("zero_point",),
    selection.DetectionLayer: (*_DETECTOR_SCALES, "overlap", "threshold"),
    selection.NonMaxSuppressionLayer: ("overlap", "threshold"),
    features.FrontEndLayer: (*_FEEDS, *(_KEY + key for key in _SIGNAL_SCALING)),
    features.ScaleLayer: (*_FEEDS, *(_KEY + key for key in _SIGNAL_SCALING)),
    features.CameraLayer: (*_FEEDS, f"{_KEY}mean", f"{_KEY}deviation"),
    f32.ConvolutionF32: ("weights", "bias", "scales", "zero_points"),
    f32.RecurrentF32Layer: ("weights", "biases", "peepholes"),
    classical.TreesLayer: ("ensemble",),
    classical.DistanceLayer: ("points",),
    classical.SvmLayer: (*_SUPPORT_VECTORS, "gamma", "intercepts", "labels", "sigmoids"),
}


def trained_fields(layer: layers.Layer) -> tuple[str, ...]:
    """Return the attribute paths of the layer's fields that an update of the weights may change."""
    if isinstance(layer, layers.MoveLayer):  # int8 is padded with its zero point
        return ("fill",) if layer.fill is not None and layer.itemsize == 1 else ()
    # The zero points of int16 are always 0.
    if type(layer) is MatMulLayer and layer.dtype is DType.INT16:
        return ("factor",)
    if isinstance(layer, layers.ElementwiseLayer) and layer.kind in ("minimum", "maximum"):
        return ()
    if isinstance(layer, indexing.UnquantisedLayer):
        return ("rescaling",) if layer.rescaling else ()
    return next(
        (TRAINED_FIELDS[kind] for kind in type(layer).__mro__ if kind in TRAINED_FIELDS), ()
    )


def is_within(path: str, parents: tuple[str, ...]) -> bool:
    """Return whether the field at `path` is one of `parents`, or a part of one."""
    return any(f"{path}.".startswith(f"{parent.removesuffix(ANY_SHAPE)}.") for parent in parents)


def field_at(owner: object, path: str) -> Any:
    """Return the field at a path such as ``gates.0.bias``."""
    value: Any = owner
    for name in path.split("."):
        value = value[int(name)] if name.isdigit() else getattr(value, name)
    return value


def parts_of(value: object) -> Iterator[tuple[str, Any, bool]]:
    """Yield (name, value, equals its default) for each item of a tuple or field of a dataclass.

    A tuple's items are named "0", "1" and so on. Only the layers' own dataclasses are opened; any
    other `value` yields nothing.
    """
    if isinstance(value, tuple):
        yield from ((str(index), part, False) for index, part in enumerate(value))
    elif is_dataclass(value) and type(value).__module__.startswith(layers.__name__):
        for field in fields(value):
            part = getattr(value, field.name)
            comparable = field.default is not MISSING and not isinstance(part, np.ndarray)
            yield field.name, part, comparable and part == field.default
