"""Functions of one element, such as RSQRT and GELU: tables for int8, loops for floats."""

from __future__ import annotations

import numpy as np

from tinymlaas.compiler.layers import LutLayer, ReluS16Layer, lookup_tables
from tinymlaas.compiler.layers.arithmetic import quantize_multiplier
from tinymlaas.compiler.layers.float32 import UNBOUNDED, ActivationF32Layer
from tinymlaas.compiler.layers.functions import apply_activation
from tinymlaas.compiler.layers.scales import ratio
from tinymlaas.compiler.lower.activations import checked_element_count
from tinymlaas.compiler.lower.context import Context
from tinymlaas.compiler.lower.tensor_checks import require_affine
from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph.operators import CLAMPS, OPERATORS

_INTEGER_TABLE_MAKERS = {"ABS": lookup_tables.abs_table, "RSQRT": lookup_tables.rsqrt_table}
INT8_FUNCTIONS = (*_INTEGER_TABLE_MAKERS, "ELU", "EXP", "GELU", "LOG")
FLOAT_FUNCTIONS = (
    *(name for name, definition in OPERATORS.items() if definition.function),
    *("CEIL", "FLOOR", "GELU", "LEAKY_RELU", "ROUND"),
)


def lower_float_function(context: Context) -> None:
    """Lower an element-wise float32 function, such as GELU or RSQRT, to an activation layer."""
    context.add(_float_activation_layer(context))


def lower_int8_function(context: Context) -> None:
    """Lower an element-wise int8 function, such as GELU or RSQRT, to a lookup table."""
    layer = _float_activation_layer(context)
    name = context.operator.name
    source = require_affine(context.input(), DType.INT8)
    target = require_affine(context.output(), DType.INT8)
    if name in _INTEGER_TABLE_MAKERS:
        table = _INTEGER_TABLE_MAKERS[name](source, target)
    else:
        reals = source.scale * (lookup_tables.EVERY_INT8 - source.zero_point).astype(np.float32)
        results = apply_activation(layer, reals)
        if name == "ELU":  # TFLM rounds the exponential before it subtracts 1
            powers = apply_activation(ActivationF32Layer("exp", layer.size), reals)
            results = np.where(reals < 0, powers - 1, reals)
        table = lookup_tables.quantise_to_table(results, target)
    context.add(LutLayer(layer.size, table))


def lower_int16_abs(context: Context) -> None:
    """Lower ABS of int16 as a ReLU whose factor for negative inputs is negative."""
    source, target = context.input_output_quantisation()
    multiplier, shift = quantize_multiplier(ratio(source, target), max_shift=15)
    layer = ReluS16Layer(
        checked_element_count(context),
        positive=(multiplier, shift),
        negative=(-multiplier, shift),
        falling=False,
        low=0,
        high=np.iinfo(np.int16).max,
    )
    context.add(layer)


def _float_activation_layer(context: Context) -> ActivationF32Layer:
    name = context.operator.name
    size = checked_element_count(context)
    parameters = {"ELU": (1.0, 1.0), "LEAKY_RELU": (context.options.alpha,)}.get(name, ())
    kind = "clamp" if name in CLAMPS else name.lower()
    if name == "GELU" and context.options.approximate:
        kind = "gelu_tanh"
    return ActivationF32Layer(kind, size, parameters, CLAMPS.get(name, UNBOUNDED))
