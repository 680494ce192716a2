"""Rewrites QLinearConv and QLinearMatMul as they are defined: dequantise, compute, quantise."""

from __future__ import annotations

from typing import Any

from tinymlaas.models.onnx.graph_walk import Rewrite, Walk
from tinymlaas.models.onnx.node_fields import Node, attributes, optional


def qlinear_conv(node: Node, walk: Walk) -> None:
    """Replace QLinearConv(x, xs, xz, w, ws, wz, ys, yz, B); B is int32 with scale xs × ws."""
    x, xs, xz, w, ws, wz, ys, yz = node.input[:8]
    by_channel: dict[str, Any] = {"axis": 0} if walk.shape(ws) and walk.shape(ws) != (1,) else {}
    operands = [
        walk.op("DequantizeLinear", x, xs, xz),
        walk.op("DequantizeLinear", w, ws, wz, **by_channel),
    ]
    if bias := optional(node, 8):
        operands.append(walk.op("Mul", walk.cast(bias, "float32"), walk.op("Mul", xs, ws)))
    result = walk.op("Conv", *operands, **attributes(node))
    walk.op("QuantizeLinear", result, ys, yz, outputs=node.output)


def qlinear_matmul(node: Node, walk: Walk) -> None:
    """Replace QLinearMatMul(a, as, az, b, bs, bz, ys, yz)."""
    a, a_scale, a_zero, b, b_scale, b_zero, y_scale, y_zero = node.input
    product = walk.op(
        "MatMul",
        walk.op("DequantizeLinear", a, a_scale, a_zero),
        walk.op("DequantizeLinear", b, b_scale, b_zero),
    )
    walk.op("QuantizeLinear", product, y_scale, y_zero, outputs=node.output)


REWRITES: dict[str, Rewrite] = {"QLinearConv": qlinear_conv, "QLinearMatMul": qlinear_matmul}
