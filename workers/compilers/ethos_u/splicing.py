"""Puts rewritten operators into a TFLite file, and leaves the rest of the file as it is."""

from __future__ import annotations

from collections.abc import Sequence

from tinymlaas.models.graph import Graph, Operator, to_tflite
from tinymlaas.models.tflite.editing import pack, unpack


def replace_operators(data: bytes, graph: Graph, operators: Sequence[Operator]) -> bytes:
    """Return the TFLite file `data` with `operators` in its main subgraph, which `graph` is.

    Each is either one of the graph's own operators, or new. New operators may use the graph's
    tensors, which keep their numbers, and new tensors, which have no number yet.
    """
    own_operators = set(graph.operators)
    additions = Graph.of([], [op for op in operators if op not in own_operators], [])
    tree = unpack(data)
    main = tree.subgraphs[0]
    added_tree = unpack(to_tflite.write(additions))
    added_main = added_tree.subgraphs[0]
    numbers = []
    for x, stored_tensor in zip(additions.tensors(), added_main.tensors or [], strict=True):
        numbers.append(len(main.tensors) if x.number is None else x.number)
        if x.number is None:
            stored_tensor.buffer += len(tree.buffers)
            main.tensors.append(stored_tensor)
    stored_operators = dict(zip(graph.operators, main.operators, strict=True))
    for operator, stored in zip(additions.operators, added_main.operators or [], strict=True):
        stored.opcodeIndex += len(tree.operatorCodes)
        stored.inputs = [numbers[number] for number in stored.inputs]
        stored.outputs = [numbers[number] for number in stored.outputs]
        stored_operators[operator] = stored
    tree.buffers += added_tree.buffers
    tree.operatorCodes += added_tree.operatorCodes or []
    main.operators = [stored_operators[operator] for operator in operators]
    return pack(tree)
