"""Hides single operators from Vela as custom ones, which it leaves alone, and brings them back.

Vela's own switch takes all operators of a kind, and still reads each of them.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from tinymlaas.compiler.graph import Graph, Model, Operator
from tinymlaas.models.tflite.editing import pack, unpack

_MASK = "tinymlaas:"  # and the operator's index
_SETUP = "CALL_ONCE"  # gives variables their first values; Vela sees neither it nor its subgraph


def masked(data: bytes, given: Graph, indices: Iterable[int]) -> bytes:
    """Return the file of `given`, in which these operators show only what flows through them."""
    from ai_edge_litert import schema_py_generated as schema

    tree = unpack(data)
    for index in indices:
        code, mask = schema.OperatorCodeT(), schema.OperatorT()
        code.builtinCode = code.deprecatedBuiltinCode = schema.BuiltinOperator.CUSTOM
        code.customCode = f"{_MASK}{index}"
        mask.opcodeIndex = len(tree.operatorCodes)
        mask.inputs = _flowing(given.operators[index], given)
        mask.outputs = list(given.operators[index].outputs)
        tree.operatorCodes.append(code)
        tree.subgraphs[0].operators[index] = mask
    main = tree.subgraphs[0]
    main.operators = [main.operators[each.index] for each in given.operators if each.name != _SETUP]
    tree.subgraphs, tree.signatureDefs = [main], None
    return pack(tree)


def unmasked(model: Model, original: Model) -> Model:
    """Return Vela's `model` with the `original` operators and their constants for the masks."""
    graph, (given, *others) = model.main, original.graphs
    fresh = max(graph.tensors) + 1

    def restored(mask: Operator) -> Operator:
        if not mask.name.startswith(f"CUSTOM.{_MASK}"):
            return mask
        own = given.operators[int(mask.name.rpartition(":")[2])]
        numbers = {-1: -1, **dict(zip(_flowing(own, given), mask.inputs, strict=True))}
        inputs = tuple(numbers.get(number, fresh + number) for number in own.inputs)
        return replace(own, inputs=inputs, outputs=mask.outputs)

    tensors = {**graph.tensors, **{fresh + n: tensor for n, tensor in given.tensors.items()}}
    for number, before in zip(graph.outputs, given.outputs, strict=True):
        if given.tensors[before].data is not None:  # Vela drops the content of a constant output
            tensors[number] = given.tensors[before]
    operators = [each for each in given.operators if each.name == _SETUP]
    operators += map(restored, graph.operators)
    numbered = tuple(replace(each, index=index) for index, each in enumerate(operators))
    return Model((replace(graph, tensors=tensors, operators=numbered), *others))


def _flowing(operator: Operator, graph: Graph) -> list[int]:
    tensors = ((number, graph.tensors[number]) for number in operator.inputs if number >= 0)
    return [number for number, tensor in tensors if tensor.data is None and not tensor.variable]
