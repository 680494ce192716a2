"""Replaces the int8 lookup tables of a quantised ONNX model by TFLite operators.

TFLite has no lookup-table operator. Most tables are a clamped linear function, or a function for
which TFLite has an int8 kernel. These stay in int8, which an NPU needs. The others are computed in
float between a DEQUANTIZE and a QUANTIZE. The results keep the model's scales and zero points.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from math import isclose
from typing import Any

import numpy as np

from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT, Affine, Graph, Operator, Tensor, constant
from tinymlaas.models.graph.operators import traits

_EVERY_INT8 = np.arange(-128, 128)
_NEGLIGIBLE = 1 / 16  # an error that may be ignored, in quantisation steps of the output


def expand(graph: Graph, operator: Operator, expanded: Callable[[Graph], Graph]) -> Tensor | None:
    """Add the operators that replace a LOOKUP and return their result, or None to keep it.

    A LOOKUP has three options: ``table`` holds its int8 outputs for the inputs −128 to 127,
    ``results`` the same before rounding, and ``function`` the float graph that computes them, or
    None. `expanded` rewrites that graph in TFLite's operators. With a fourth option, ``exact``, no
    int8 kernel may approximate the function.
    """
    (x,) = operator.inputs
    target = operator.outputs[0].affine
    assert target is not None  # noqa: S101 - for the type checker
    clamped_linear = _add_clamped(
        graph, x, operator.options["results"], operator.options["table"], target
    )
    if clamped_linear is not None or operator.options["function"] is None:
        return clamped_linear
    function = expanded(operator.options["function"])
    # A single unary operator with an int8 kernel stays in int8. If the kernel has a fixed output
    # scale, a QUANTIZE converts its result to `target`. One that cannot rescale must not need to.
    operators = [op for op in function.operators if op.name != "RESHAPE"]
    if (
        not operator.option("exact")
        and len(operators) == 1 == len(operators[0].inputs)
        and DType.INT8 in traits(operators[0].name).types
        and (target.equals(x.affine) or not traits(operators[0].name).shares_scale)
    ):
        kernel_affine = traits(operators[0].name).fixed_scale.get(DType.INT8, target)
        result = _add_int8(graph, operators[0].name, kernel_affine, x, **operators[0].options)
        return (
            result if kernel_affine.equals(target) else _add_int8(graph, "QUANTIZE", target, result)
        )

    def inlined(real: Tensor) -> Tensor:
        argument = graph.reshape(real, function.inputs[0].shape)
        copy = function.with_tensors({function.inputs[0]: argument})
        for step in copy.operators:
            graph.append(replace(step, origin=graph.origin))
        return graph.reshape(copy.outputs[0], x.shape)

    return compute_in_float(graph, x, target, inlined)


def expand_relabel(graph: Graph, operator: Operator) -> Tensor | None:
    """Return the tensor that replaces a RELABEL, or None to keep the operator.

    A RELABEL keeps the integers of its input, and gives them another scale and zero point.

    If the input is a plain integer tensor, such as a graph input, it is given the target
    quantisation in place. So are the tensors before it that must share its scale. If it is int8
    with another scale, operators are added that reproduce the same integers in the target scale.
    """
    (x,) = operator.inputs
    target = operator.outputs[0].affine
    if target is None:
        return None
    pending = [x]
    # The list grows during the loop, which walks back towards the graph's inputs.
    for tensor in pending:
        if tensor.affine is None and tensor.dtype == x.dtype:
            tensor.affine, writer = target, graph.writers.get(tensor)
            pending += writer.inputs if writer and traits(writer.name).shares_scale else []
    if target.equals(x.affine):
        return x
    if x.dtype != np.int8:
        return None
    return _add_clamped(graph, x, target.dequantise(_EVERY_INT8), _EVERY_INT8, target)


def compute_in_float(
    graph: Graph, x: Tensor, target: Affine | None, compute: Callable[[Tensor], Tensor]
) -> Tensor:
    """Dequantise `x` if it is quantised, apply `compute`, and quantise to `target` if given."""
    result = compute(graph.add("DEQUANTIZE", x, dtype=FLOAT) if x.affine else x)
    return _add_int8(graph, "QUANTIZE", target, result) if target else result


def _add_int8(graph: Graph, name: str, affine: Affine, *inputs: Tensor, **options: Any) -> Tensor:
    """Add an operator whose output is int8 with the quantisation `affine`."""
    result = graph.add(name, *inputs, dtype=np.int8, **options)
    result.affine = affine
    return result


def _exact_int8_scalar(number: float) -> Tensor:
    """Return an int8 scalar whose scale is chosen so that it dequantises to `number`."""
    scalar = constant(127 if number > 0 else -127, np.int8)
    scalar.affine = Affine.of(abs(number) / 127)
    return scalar


def _add_clamped(
    graph: Graph, x: Tensor, results: Array, table: Array, target: Affine
) -> Tensor | None:
    """Add int8 operators for clamp(factor × x + offset), or return None if that does not fit.

    `results` holds the function's 256 real values for the inputs −128 to 127, and `table` the same
    values quantised to `target`.
    """
    source = x.affine
    reals = results.astype(np.float64)
    step = float(target.scale)
    if source is None or not np.isfinite(reals).all():
        return None
    # Draw a line through the steepest step, and check that clamping it gives the function.
    rises = np.diff(reals)
    steepest = int(np.abs(rises).argmax())
    slope = float(rises[steepest])  # per quantisation step of x
    line = reals[steepest] + slope * (np.arange(256) - steepest)
    if not slope or np.abs(line.clip(reals.min(), reals.max()) - reals).max() > _NEGLIGIBLE * step:
        return None
    # The offset is the line's value at x = 0. Index 128 stands for the integer 0.
    offset = float(line[source.zero_point + 128])
    factor = slope / float(source.scale)
    has_offset = abs(offset) > _NEGLIGIBLE * step
    unclamped = np.clip(np.rint(line / step) + target.zero_point, -128, 127)
    # A bound is needed only where the table stops short of the saturated line.
    low = int(table.min()) if table.min() > unclamped.min() else -128
    high = int(table.max()) if table.max() < unclamped.max() else 127
    if not isclose(factor, 1, abs_tol=1e-4):
        # If an ADD follows, choose the product's quantisation so that it has the same integers as
        # x (mirrored for a negative slope). The MUL then adds no rounding error.
        zero = source.zero_point if slope > 0 else -1 - source.zero_point
        product = Affine.of(abs(slope), zero) if has_offset else target
        x = _add_int8(graph, "MUL", product, x, _exact_int8_scalar(factor))
    if has_offset:
        x = _add_int8(graph, "ADD", target, x, _exact_int8_scalar(offset))
    return _requantise_and_clamp(graph, x, low, high, target)


def _requantise_and_clamp(graph: Graph, x: Tensor, low: int, high: int, target: Affine) -> Tensor:
    """Requantise `x` to `target`, and clamp it to the int8 values `low` and `high`.

    RELU and RELU6 are preferred, because they can be fused into the preceding operator.
    """
    ends_at_six = high < 127 and high == round(6 / float(target.scale)) + target.zero_point
    if low == target.zero_point and ends_at_six and target.equals(x.affine):
        return _add_int8(graph, "RELU6", target, x)
    if low == target.zero_point > -128:
        x = _add_int8(graph, "RELU", target, x)
    elif not target.equals(x.affine):
        x = _add_int8(graph, "QUANTIZE", target, x)
    for name, limit, redundant in (
        ("MAXIMUM", low, (-128, target.zero_point)),
        ("MINIMUM", high, (127,)),
    ):
        if limit not in redundant:
            x = _add_int8(graph, name, target, x, replace(constant(limit, np.int8), affine=target))
    return x
