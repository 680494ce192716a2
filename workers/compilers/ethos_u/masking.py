"""Keeps chosen operators off the Ethos-U by disguising them to Vela as custom operators.

Vela is Arm's compiler for the Ethos-U NPU. Its own option to ignore operators applies to all of a
kind, and it still reads each of them. An operator's `origin.place` is its index in the graph.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from tinymlaas.graph import ABSENT, Graph, Operator, Tensor
from tinymlaas.models.tflite.editing import pack, unpack

_MASK = "tinymlaas:"  # a placeholder's name is this prefix and the operator's index
_SETUP = "CALL_ONCE"  # gives variables their first values; Vela sees neither it nor its subgraph


def mask_operators(data: bytes, graph: Graph, indices: Iterable[int]) -> bytes:
    """Return the TFLite file with the operators at `indices` replaced by custom placeholders.

    A placeholder has only the operator's computed inputs and its outputs.
    """
    from ai_edge_litert import schema_py_generated as schema

    tree = unpack(data)
    for index in indices:
        code = schema.OperatorCodeT()
        mask = schema.OperatorT()
        code.builtinCode = code.deprecatedBuiltinCode = schema.BuiltinOperator.CUSTOM
        code.customCode = f"{_MASK}{index}"
        mask.opcodeIndex = len(tree.operatorCodes)
        mask.inputs = [x.number for x in _activation_inputs(graph.operators[index])]
        mask.outputs = [x.number for x in graph.operators[index].outputs]
        tree.operatorCodes.append(code)
        tree.subgraphs[0].operators[index] = mask
    main = tree.subgraphs[0]
    main.operators = [
        main.operators[operator.origin.place]
        for operator in graph.operators
        if operator.name != _SETUP
    ]
    tree.subgraphs = [main]
    tree.signatureDefs = None
    return pack(tree)


def unmask_operators(optimised: Graph, original: Graph) -> Graph:
    """Restore the original operators and their constants in the graph that Vela optimised."""
    # The original tensors lose their numbers, which mean other tensors in Vela's file. ABSENT
    # marks an omitted optional input, and stays as it is.
    unnumbered_tensors = {x: replace(x, number=None, source=None) for x in original.tensors()} | {
        ABSENT: ABSENT
    }

    def restored(mask: Operator) -> Operator:
        """Return the operator that a placeholder stands for, connected to Vela's tensors."""
        if not mask.name.startswith(f"CUSTOM.{_MASK}"):
            return mask
        original_operator = original.operators[int(mask.name.rpartition(":")[2])]
        vela_inputs = dict(zip(_activation_inputs(original_operator), mask.inputs, strict=True))
        return replace(
            original_operator,
            inputs=[vela_inputs.get(x, unnumbered_tensors[x]) for x in original_operator.inputs],
            outputs=mask.outputs,
        )

    operators = [operator for operator in original.operators if operator.name == _SETUP]
    operators += map(restored, optimised.operators)
    renumbered_operators = [
        replace(operator, origin=replace(operator.origin, place=index))
        for index, operator in enumerate(operators)
    ]
    constant_outputs = {  # Vela drops the content of a constant output
        x: replace(original_output, number=x.number)
        for x, original_output in zip(optimised.outputs, original.outputs, strict=True)
        if original_output.data is not None
    }
    return Graph.of(optimised.inputs, renumbered_operators, optimised.outputs).with_tensors(
        constant_outputs
    )


def _activation_inputs(operator: Operator) -> list[Tensor]:
    """Return the inputs that are computed at run time: neither constants nor variables."""
    return [x for x in operator.inputs if x is not ABSENT and x.data is None and not x.variable]
