"""Finds the float operators of a TFLite model whose results must stop at the largest float.

TFLM clamps the result of every operator that can have a fused activation, even if it has none
(``CalculateActivationRange`` in kernel_util.h). Its REDUCE_MAX and REDUCE_MIN start from the ends
of the finite range. So 1 / 0 is a number, and 0 times that is 0.

A clamp costs cycles. It is therefore kept only where an infinity can arrive from ordinary inputs:
after a division, root or logarithm without a guard against zero, an exponential, or a mask.

A *guard* is a positive constant, such as the epsilon in log(x + epsilon). It is recognised by
propagating what is known about signs. A tensor is *huge* if it may be infinite or close to that.
"""

from __future__ import annotations

from enum import IntEnum

import numpy as np

from tinymlaas.models.float_limits import FLOAT_MAX, has_huge_values
from tinymlaas.models.graph import ABSENT, Graph, Operator, Tensor
from tinymlaas.models.graph.operators import ACTIVATION, FUSED, WEIGHTED, traits

SATURATES = "saturates"
"""The option that `mark_saturating_operators` sets: the least and the largest result."""

_POOLS = ("AVERAGE_POOL_2D", "L2_POOL_2D", "MAX_POOL_2D", "REDUCE_MAX", "REDUCE_MIN")
_CLAMPING_OPERATORS = {"ADD", "DIV", "MUL", "SUB", *_POOLS, *WEIGHTED}
_ONE_SIDED = {"REDUCE_MAX": (-FLOAT_MAX, np.inf), "REDUCE_MIN": (-np.inf, FLOAT_MAX)}
# The results of these lie in a small range, however large their inputs are.
_BOUNDED_OPERATORS = {
    "COS",
    "LOGISTIC",
    "RELU6",
    "RELU_0_TO_1",
    "RELU_N1_TO_1",
    "SIN",
    "SOFTMAX",
    "TANH",
}
_BOUNDING_ACTIVATIONS = (ACTIVATION["RELU6"], ACTIVATION["RELU_N1_TO_1"])
_NEVER_NEGATIVE_OPERATORS = {
    *("ABS", "COMPLEX_ABS", "EXP", "LOGISTIC", "RELU", "RELU6", "RSQRT", "SOFTMAX", "SQRT"),
    *("SQUARE", "SQUARED_DIFFERENCE"),
}
_KEEPING_SIGN = {"DEQUANTIZE", "MEAN", "MINIMUM", "SQRT", "SUM", *_POOLS}
_PRODUCTS = {"BATCH_MATMUL", "DIV", "MUL", *WEIGHTED}
_OPERATORS_WITH_POLE_AT_ZERO = ("DIV", "FLOOR_DIV", "LOG", "RSQRT")  # of their last operand
# A POW with a constant exponent from 0 to this is assumed not to overflow.
_MAX_HARMLESS_EXPONENT = 4
_MIN_GUARD = 1e-25  # a quotient by a smaller constant can overflow


class _Sign(IntEnum):
    """What is known about all elements of a tensor."""

    ANY = 0
    NOT_NEGATIVE = 1
    POSITIVE = 2


def mark_saturating_operators(graph: Graph, *, by_value: bool = True) -> None:
    """Set `SATURATES` on the operators of `graph` and its subgraphs that need it.

    Without `by_value`, the result is the same for any constants, so no guard is recognised.
    """
    operators = [op for part in graph.iter_with_subgraphs() for op in part.operators]
    huge = _find_sources(operators, by_value=by_value)
    count = 0
    while count < len(huge):  # loops and variables lead back to earlier operators
        count = len(huge)
        _spread(operators, huge)
    for operator in operators:
        # A dynamic-range layer has integer weights, and no clamp.
        is_dynamic = operator.name in WEIGHTED and not all(map(_is_float, operator.inputs[1:2]))
        if (
            operator.name in _CLAMPING_OPERATORS
            and not is_dynamic
            and not huge.isdisjoint(operator.outputs)
        ):
            operator.options[SATURATES] = _ONE_SIDED.get(operator.name, (-FLOAT_MAX, FLOAT_MAX))


def _find_sources(operators: list[Operator], *, by_value: bool) -> set[Tensor]:
    """Return the huge constants, and the results that can be infinite for ordinary operands."""
    sources = set()
    signs = {}
    for x in {x for op in operators for x in op.inputs if by_value}:
        if x.data is not None and x.dtype.kind == "f":
            least = float(x.data.min(initial=1))
            # Each condition that holds moves one step from ANY towards POSITIVE.
            signs[x] = _Sign((least >= 0) + (least >= _MIN_GUARD))
            if has_huge_values(np.asarray(x.data, np.float32)):
                sources.add(x)
    for operator in operators:
        results = [*filter(_is_float, operator.outputs)]
        signs.update(dict.fromkeys(results, _find_sign(operator, signs)))
        if results and _can_overflow(operator, signs, by_value=by_value):
            sources.update(results)
    return sources


def _can_overflow(operator: Operator, signs: dict[Tensor, _Sign], *, by_value: bool) -> bool:
    """Return whether `operator` can give an infinity although its operands are ordinary."""
    if not operator.inputs or _is_bounded(operator):
        return False
    if operator.name == "POW":
        exponent = operator.inputs[-1].data
        if exponent is None or not by_value:
            return True
        return bool(((exponent < 0) | (exponent > _MAX_HARMLESS_EXPONENT)).any())
    if operator.name not in _OPERATORS_WITH_POLE_AT_ZERO:
        return operator.name in ("EXP", "REDUCE_PROD")
    operand = operator.inputs[-1]
    if operand.data is not None and by_value:
        return bool((np.abs(operand.data) < _MIN_GUARD).any())
    return signs.get(operand) is not _Sign.POSITIVE


def _find_sign(operator: Operator, signs: dict[Tensor, _Sign]) -> _Sign:
    """Return what is known about the sign of the results, given the `signs` of the operands."""
    name = operator.name
    operands = [x for x in operator.inputs if _is_float(x) or x.affine]
    operand_signs = [signs.get(x, _Sign.ANY) for x in operands] or [_Sign.ANY]
    sign = _Sign.ANY
    if name == "MAXIMUM" or (name == "ADD" and min(operand_signs) > _Sign.ANY):
        sign = max(operand_signs)
    elif name in WEIGHTED and len(operand_signs) == 3 and min(operand_signs) > _Sign.ANY:
        sign = operand_signs[-1]  # converters fold the guard of a filter bank into its bias
    elif name in _PRODUCTS or name == "PAD":
        sign = min(*operand_signs, _Sign.NOT_NEGATIVE)
    elif name in _KEEPING_SIGN or traits(name).moves:
        sign = min(operand_signs)
    is_square = name == "MUL" and len(set(operands)) == 1
    if (
        is_square
        or name in _NEVER_NEGATIVE_OPERATORS
        or operator.option(FUSED) == ACTIVATION["RELU"]
    ):
        return max(sign, _Sign.NOT_NEGATIVE)
    return sign


def _spread(operators: list[Operator], huge: set[Tensor]) -> None:
    """Add to `huge` the tensors that are computed from its members, in one pass."""
    stored = {x for op in operators if op.name == "ASSIGN_VARIABLE" for x in op.inputs}
    for operator in operators:
        read = {*operator.inputs, *(x for part in operator.subgraphs for x in part.outputs)}
        if operator.name == "READ_VARIABLE":
            read = stored
        if not huge.isdisjoint(read) and not _is_bounded(operator):
            passed = (x for part in operator.subgraphs for x in part.inputs)
            huge.update(filter(_is_float, (*operator.outputs, *passed)))


def _is_bounded(operator: Operator) -> bool:
    return operator.name in _BOUNDED_OPERATORS or operator.option(FUSED) in _BOUNDING_ACTIVATIONS


def _is_float(x: Tensor) -> bool:
    return x is not ABSENT and x.dtype.kind in "fc"
