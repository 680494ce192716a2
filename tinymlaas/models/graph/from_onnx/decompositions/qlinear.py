"""Rewrites QLinearConv and QLinearMatMul as they are defined: dequantise, compute, quantise."""

from __future__ import annotations

from typing import Any

from tinymlaas.models.onnx.graph_walk import Rewrite, Rewriter
from tinymlaas.models.onnx.node_fields import Node, attributes, input_at


def qlinear_conv(node: Node, rewriter: Rewriter) -> None:
    """Replace QLinearConv(x, xs, xz, w, ws, wz, ys, yz, B); B is int32 with scale xs × ws."""
    x, xs, xz, w, ws, wz, ys, yz = node.input[:8]
    by_channel: dict[str, Any] = (
        {"axis": 0} if rewriter.shape(ws) and rewriter.shape(ws) != (1,) else {}
    )
    operands = [
        rewriter.add_op("DequantizeLinear", x, xs, xz),
        rewriter.add_op("DequantizeLinear", w, ws, wz, **by_channel),
    ]
    if bias := input_at(node, 8):
        operands.append(
            rewriter.add_op("Mul", rewriter.cast(bias, "float32"), rewriter.add_op("Mul", xs, ws))
        )
    result = rewriter.add_op("Conv", *operands, **attributes(node))
    rewriter.add_op("QuantizeLinear", result, ys, yz, outputs=node.output)


def qlinear_matmul(node: Node, rewriter: Rewriter) -> None:
    """Replace QLinearMatMul(a, as, az, b, bs, bz, ys, yz)."""
    a, a_scale, a_zero, b, b_scale, b_zero, y_scale, y_zero = node.input
    product = rewriter.add_op(
        "MatMul",
        rewriter.add_op("DequantizeLinear", a, a_scale, a_zero),
        rewriter.add_op("DequantizeLinear", b, b_scale, b_zero),
    )
    rewriter.add_op("QuantizeLinear", product, y_scale, y_zero, outputs=node.output)


REWRITES: dict[str, Rewrite] = {"QLinearConv": qlinear_conv, "QLinearMatMul": qlinear_matmul}
