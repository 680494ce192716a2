"""MatMul, which is a dense layer if its second operand is a constant matrix."""

from __future__ import annotations

from math import prod

from tinymlaas.compiler.read.onnx.quantisation import target_of, unless_overflowing
from tinymlaas.compiler.read.onnx.translation import Held, Translation, straight
from tinymlaas.compiler.read.onnx.weighted import dense
from tinymlaas.models.onnx.node_fields import Node


def matmul(graph: Translation, node: Node) -> None:
    """Read MatMul. A computed operand whose last two axes are stored swapped stays so."""
    shapes = [graph.walk.shape(name) for name in node.input]
    if graph.known(node.input[1]) is not None or min(map(len, shapes)) < 2:
        dense(graph, node)
        return
    held = [graph.value(name) for name in node.input]
    scales = (255 * float(each.scale) for each in filter(None, map(graph.affine, held)))
    target = target_of(graph, node.input, node.output[0])
    target = unless_overflowing(target, shapes[0][-1] * prod(scales))
    operands, turned = [], []
    for name, each in zip(node.input, held, strict=True):
        *outer, rows, columns = straight(len(each.order))
        turned.append(each.order.index(columns) < each.order.index(rows))
        order = (*outer, columns, rows) if turned[-1] else (*outer, rows, columns)
        operands.append(graph.operand(name, order, target))
    shape = graph.walk.shape(node.output[0])
    result = graph.result(shape, target)
    graph.add("BATCH_MATMUL", operands, result, adj_x=turned[0], adj_y=turned[1])
    graph.held[node.output[0]] = Held(result, straight(len(shape)))
