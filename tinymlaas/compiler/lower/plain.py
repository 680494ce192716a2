"""Casts, comparisons, choices and logic, and arithmetic on integers that are not quantised.

Networks compute positions and masks with these, and classical models their decisions.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.compiler.layers import Factor
from tinymlaas.compiler.layers.arithmetic import quantize_multiplier
from tinymlaas.compiler.layers.float32 import ActivationF32Layer
from tinymlaas.compiler.layers.indexing import UnquantisedLayer
from tinymlaas.compiler.lower.context import Context
from tinymlaas.compiler.lower.data_movement import common_itemsize
from tinymlaas.compiler.lower.indexing import INTEGERS
from tinymlaas.compiler.lower.tensor_checks import CannotLower, require_affine, require_type
from tinymlaas.compiler.strides import Shape, broadcast_strides
from tinymlaas.contract.tensors import DType

# The integer types that are not quantised.
PLAIN_INTEGER_TYPES = (DType.INT32, DType.INT64)
ARITHMETIC_OPERATORS = ("ADD", "DIV", "FLOOR_DIV", "FLOOR_MOD", "MAXIMUM", "MINIMUM", "MUL", "SUB")
COMPARISONS = ("EQUAL", "GREATER", "GREATER_EQUAL", "LESS", "LESS_EQUAL", "NOT_EQUAL")
LOGICAL_OPERATORS = ("LOGICAL_AND", "LOGICAL_NOT", "LOGICAL_OR")
SELECT_OPERATORS = ("SELECT", "SELECT_V2")
CAST_TYPES = (*INTEGERS, DType.BOOL, DType.FLOAT32)


def cast(context: Context) -> None:
    """Lower CAST, which converts the stored numbers and ignores their scales."""
    context.check_arity(1)
    require_type(context.input(), *CAST_TYPES)
    require_type(context.output(), *CAST_TYPES)
    _add_elementwise_layer(context, "cast")


def arithmetic(context: Context) -> None:
    """Lower an element-wise arithmetic operator, such as ADD, on unquantised int32 or int64."""
    context.check_arity(2)
    if context.options.fused_activation_function:
        raise CannotLower("a fused activation is not supported")
    _require_input_types(context, require_type(context.output(), *PLAIN_INTEGER_TYPES))
    _add_elementwise_layer(context, context.operator.name.lower())


def logic(context: Context) -> None:
    """Lower LOGICAL_AND, LOGICAL_OR or LOGICAL_NOT on boolean tensors."""
    context.check_arity(1 if context.operator.name == "LOGICAL_NOT" else 2)
    _require_input_types(context, require_type(context.output(), DType.BOOL))
    _add_elementwise_layer(context, context.operator.name.lower())


def comparison(context: Context) -> None:
    """Lower a comparison such as LESS; quantised int8 operands are first brought to one scale."""
    context.check_arity(2)
    dtype = require_type(
        context.input(), DType.INT8, *PLAIN_INTEGER_TYPES, DType.BOOL, DType.FLOAT32
    )
    _require_input_types(context, dtype)
    require_type(context.output(), DType.BOOL)
    # Each quantised operand's zero point, and its scale as (multiplier, shift).
    rescaling: list[tuple[int, Factor]] = []
    if dtype is DType.INT8 and any(x.affine for x in context.operator.inputs):
        for affine in (require_affine(x, dtype) for x in context.operator.inputs):
            rescaling.append(
                (affine.zero_point, quantize_multiplier(float(affine.scale), max_shift=14))
            )
    _add_elementwise_layer(context, context.operator.name.lower(), rescaling=tuple(rescaling))


def lower_select(context: Context) -> None:
    """Lower SELECT or SELECT_V2, which takes each element from one of two inputs by a condition.

    A one-dimensional condition of SELECT picks whole slices along the first axis.
    """
    context.check_arity(3)
    condition, *alternatives = context.operator.inputs
    require_type(condition, DType.BOOL)
    require_type(context.output(), *CAST_TYPES)
    common_itemsize(context.output(), *alternatives)
    shapes = [x.shape for x in context.operator.inputs]
    if context.operator.name == "SELECT" and len(condition.shape) == 1:
        shapes[0] += (1,) * (len(context.output().shape) - 1)
    _add_elementwise_layer(context, "select", shapes)


def is_nan(context: Context) -> None:
    """Lower IS_NAN."""
    require_type(context.input(), DType.FLOAT32)
    _add_elementwise_layer(context, "is_nan")


def float_remainder(context: Context) -> None:
    """Lower FMOD."""
    _require_input_types(context, DType.FLOAT32)
    _add_elementwise_layer(context, "fmod")


def power(context: Context) -> None:
    """Lower POW of floats. A square, as in variances and distances, needs no library call."""
    context.check_arity(2)
    _require_input_types(context, require_type(context.output(), DType.FLOAT32))
    exponent = context.input(1).data
    if exponent is not None and exponent.size == 1 and exponent.item() == 2:
        context.add(ActivationF32Layer("square", int(np.prod(context.input().shape))))
    else:
        _add_elementwise_layer(context, "pow")


def _require_input_types(context: Context, dtype: DType) -> None:
    for x in context.operator.inputs:
        require_type(x, dtype)


def _add_elementwise_layer(
    context: Context,
    kind: str,
    shapes: list[Shape] | None = None,
    rescaling: tuple[tuple[int, Factor], ...] = (),
) -> None:
    """Add an unquantised element-wise layer whose inputs, of these `shapes`, broadcast to the
    output.
    """
    inputs = context.operator.inputs
    shape = context.output().shape
    shapes = shapes or [x.shape for x in inputs]
    try:
        strides = tuple(broadcast_strides(input_shape, shape) for input_shape in shapes)
    except ValueError as error:
        raise CannotLower(str(error)) from None
    context.check_shapes(np.prod(np.broadcast_shapes(*shapes)) == np.prod(shape))
    *dtypes, result = (require_type(x, *DType) for x in (*inputs, context.output()))
    context.add(UnquantisedLayer(kind, shape, strides, tuple(dtypes), result, rescaling), inputs)
