"""Writes a dense layer whose weights are computed in int16 as a BATCH_MATMUL.

LiteRT's converter makes such layers of attention. Other runtimes and compilers take only int8
weights in a dense layer of int16, but have the same product as a BATCH_MATMUL.
"""

from __future__ import annotations

from tinymlaas.models.tflite.appending import Appender
from tinymlaas.models.tflite.editing import pack, unpack
from tinymlaas.models.tflite.model import TfliteGraph, TfliteOperator, read_tflite


def rewrite_int16_products(data: bytes) -> bytes:
    """Return a TFLite model with these layers replaced, where they have no bias or activation."""
    positions = [
        (graph_index, operator_index)
        for graph_index, graph in enumerate(read_tflite(data).graphs)
        for operator_index, operator in enumerate(graph.operators)
        if _is_int16_product(operator, graph)
    ]
    if not positions:
        return data
    tree = unpack(data)
    for graph_index, operator_index in positions:
        subgraph = tree.subgraphs[graph_index]
        dense = subgraph.operators[operator_index]
        options = dense.builtinOptions
        if options is None or not (options.fusedActivationFunction or options.weightsFormat):
            subgraph.operators[operator_index] = Appender(tree, subgraph).make_operator(
                "BATCH_MATMUL",
                *dense.inputs[:2],
                result=dense.outputs[0],
                table="BatchMatMulOptions",
                adjY=True,
            )
    return pack(tree)


def _is_int16_product(operator: TfliteOperator, graph: TfliteGraph) -> bool:
    operands = [index for index in operator.inputs if index >= 0]
    if operator.name != "FULLY_CONNECTED" or len(operands) != 2 or len(operator.outputs) != 1:
        return False
    source, weights, result = (graph.tensors[index] for index in (*operands, *operator.outputs))
    return (
        source.type == weights.type == result.type == "INT16"
        and weights.data_bytes is None
        and len(source.shape) >= len(weights.shape) == 2
        and result.shape == (*source.shape[:-1], weights.shape[0])
    )
