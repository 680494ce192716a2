"""Rewrites the quantisers of QONNX, which Brevitas and QKeras export, in standard operators.

Their definitions are in qonnx's ``custom_op/general/intquant.py`` and ``bipolar_quant.py``.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.arrays import Array
from tinymlaas.models.onnx.graph import remove_unused_nodes
from tinymlaas.models.onnx.node_fields import attributes
from tinymlaas.models.onnx.nodes import Builder, rewrite_nodes
from tinymlaas.models.onnx.operator_sets import OPSET, default_opset, is_qonnx_quantiser

_ROUNDING = {"ROUND": "Round", "HALF_EVEN": "Round", "FLOOR": "Floor", "CEIL": "Ceil"}
_MAX_BITS = 32


class _Grid(NamedTuple):
    """A quantiser's grid: its outputs are `scale` × (q − `zero`), for q from `low` to `high`.

    `rounding` is an ONNX operator, or None if the only integers are −1 and 1.
    """

    scale: Array
    zero: Array
    low: int = -1
    high: int = 1
    rounding: str | None = None


def rewrite_quantisers(model: Any) -> bool:
    """Replace the Quant, IntQuant and BipolarQuant nodes of `model`; return whether it had any.

    Raises:
        UnsupportedModel: one has computed parameters, or an unusual way of rounding.
    """
    from onnx import numpy_helper

    graph = model.graph
    if not any(map(is_qonnx_quantiser, graph.node)):
        return False
    constants = {tensor.name: numpy_helper.to_array(tensor) for tensor in graph.initializer}

    def replace_quantiser(node: Any, nodes: Builder) -> bool:
        if node.op_type == "Constant" and "value" in attributes(node):
            constants[node.output[0]] = numpy_helper.to_array(attributes(node)["value"])
        elif node.op_type == "Identity" and node.input[0] in constants:
            constants[node.output[0]] = constants[node.input[0]]
        if not is_qonnx_quantiser(node):
            return False
        grid = _read_grid(node, constants)
        if node.input[0] in constants:
            _write_weights(constants[node.input[0]], grid, node.output[0], nodes)
        else:
            _write_activation(node.input[0], grid, node.output[0], nodes)
        return True

    nodes = Builder(default_opset(model) or OPSET, "tinymlaas_qonnx")
    rewrite_nodes(graph, replace_quantiser, nodes)
    remove_unused_nodes(graph)
    return True


def _read_grid(node: Any, constants: Mapping[str, Array]) -> _Grid:
    """Return the grid of a quantiser, whose inputs are x, scale, zero point and bit width."""
    settings = attributes(node)
    rounding = _ROUNDING.get(str(settings.get("rounding_mode", "ROUND")).upper())
    parameters = [
        constants[name].astype(np.float32) for name in node.input[1:] if name in constants
    ]
    if node.op_type == "BipolarQuant" and len(parameters) == 1:
        return _Grid(parameters[0], np.zeros((), np.float32))
    widths = np.unique(parameters[2] if len(parameters) == 3 else [])
    if rounding is None or len(widths) != 1 or widths[0] not in range(1, _MAX_BITS + 1):
        raise UnsupportedModel(
            f"{node.op_type} {node.name!r} must have a constant scale, zero point and bit width, "
            "and round with ROUND, FLOOR or CEIL: fold its constants with qonnx-cleanup"
        )
    scale, zero, _ = parameters
    count = 1 << int(widths[0])
    # A narrow range leaves out one integer: the lowest if signed, and the highest if not.
    narrow = bool(settings.get("narrow", 1))
    if not settings.get("signed", 1):
        return _Grid(scale, zero, 0, count - 1 - narrow, rounding)
    if count == 2:
        return _Grid(scale, zero)
    return _Grid(scale, zero, narrow - count // 2, count // 2 - 1, rounding)


def _write_weights(real: Array, grid: _Grid, output: str, nodes: Builder) -> None:
    """Quantise constant weights, and write them as int8 with a DequantizeLinear.

    Vectors, and values that int8 cannot hold, are written as rounded floats instead.
    """
    steps = real / grid.scale + grid.zero
    if grid.rounding is None:
        levels = np.where(steps >= 0, 1, -1) - grid.zero
    else:
        levels = getattr(np, grid.rounding.lower())(steps.clip(grid.low, grid.high)) - grid.zero
    # Find the axes of the weights along which the scale varies. DequantizeLinear allows only one.
    first = levels.ndim - grid.scale.ndim
    axes = [axis for axis, size in enumerate(grid.scale.shape, first) if size > 1]
    if levels.ndim < 2 or len(axes) > 1 or (levels.clip(-128, 127).round() != levels).any():
        nodes.add("Identity", nodes.constant(levels * grid.scale), output=output)
        return
    scale = grid.scale.squeeze()
    inputs = nodes.constant(levels, np.int8), nodes.constant(scale)
    zero = nodes.constant(np.zeros(scale.shape), np.int8)
    nodes.add("DequantizeLinear", *inputs, zero, output=output, axis=axes[0] if axes else 0)


def _write_activation(x: str, grid: _Grid, output: str, nodes: Builder) -> None:
    """Add nodes that round the tensor `x` to the values of `grid`, into the float tensor `output`.

    They are QuantizeLinear, Clip and DequantizeLinear if possible, as in Brevitas's QCDQ export,
    and else float arithmetic.
    """
    dtype = np.int8 if grid.low < 0 else np.uint8
    is_plain = grid.rounding == "Round" and grid.scale.size == 1 and not grid.zero.any()
    if is_plain and grid.high <= np.iinfo(dtype).max:
        affine = nodes.constant(grid.scale.item()), nodes.constant(0, dtype)
        levels = nodes.add("QuantizeLinear", x, *affine)
        if grid.high - grid.low < np.iinfo(np.uint8).max:
            levels = nodes.add(
                "Clip", levels, nodes.constant(grid.low, dtype), nodes.constant(grid.high, dtype)
            )
        nodes.add("DequantizeLinear", levels, *affine, output=output)
        return
    scale, zero, low, high = map(nodes.constant, (grid.scale, grid.zero, grid.low, grid.high))
    steps = nodes.add("Add", nodes.add("Div", x, scale), zero)
    if grid.rounding is None:
        levels = nodes.add("Where", nodes.add("Less", steps, nodes.constant(0)), low, high)
    else:
        levels = nodes.add(grid.rounding, nodes.add("Clip", steps, low, high))
    nodes.add("Mul", nodes.add("Sub", levels, zero), scale, output=output)
