"""Keeps chosen operators off the Ethos-U by disguising them to Vela as custom operators.

Vela is Arm's compiler for the Ethos-U NPU. Its own option to ignore operators applies to all of a
kind, and it still reads each of them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import replace

from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph import ABSENT, Graph, Operator, Tensor, indices
from tinymlaas.models.tflite.editing import pack, unpack
from tinymlaas.workers.compilers.ethos_u.vela import VelaOutput

_MASK = "tinymlaas:"  # a placeholder's name is this prefix and the operator's index
_TRANSPOSED_TWICE = "/Transpose/Transpose"  # what Vela adds to the name of a product's operand
_SETUP = "CALL_ONCE"  # gives variables their first values; Vela sees neither it nor its subgraph


def mask_operators(data: bytes, graph: Graph, cpu_indices: Iterable[int]) -> bytes:
    """Return the TFLite file with the operators at `cpu_indices` replaced by custom placeholders.

    A placeholder has only the operator's computed inputs and its outputs. Booleans are disguised
    as int8: Vela would convert them to its own form on the NPU, which a U55 or U65 cannot do.
    Empty constants lose their buffers, since Vela refuses a file that has one, even unused.
    """
    from ai_edge_litert import schema_py_generated as schema

    tree = unpack(data)
    main = tree.subgraphs[0]
    for index in cpu_indices:
        code = schema.OperatorCodeT()
        mask = schema.OperatorT()
        code.builtinCode = code.deprecatedBuiltinCode = schema.BuiltinOperator.CUSTOM
        code.customCode = f"{_MASK}{index}"
        mask.opcodeIndex = len(tree.operatorCodes)
        mask.inputs = [x.number for x in _activation_inputs(graph.operators[index])]
        mask.outputs = [x.number for x in graph.operators[index].outputs]
        tree.operatorCodes.append(code)
        main.operators[index] = mask
    for x, name in _name_results(graph).items():
        main.tensors[x.number].name = name.encode(errors="replace")
    for tensor in main.tensors:
        tensor.shapeSignature = None  # all shapes are fixed by now, and Vela declines open ones
        if tensor.type == schema.TensorType.BOOL:
            tensor.type = schema.TensorType.INT8
        if tensor.shape is not None and 0 in tensor.shape:
            tensor.buffer = 0  # by the schema, the buffer of a tensor without data
    main.operators = [
        main.operators[operator.origin.index]
        for operator in graph.operators
        if operator.name != _SETUP
    ]
    tree.subgraphs = [main]
    tree.signatureDefs = None
    return pack(tree)


def _name_results(graph: Graph) -> dict[Tensor, str]:
    """Return a unique name for each computed tensor, by which to find it in Vela's graph."""
    counts = Counter(x.name for x in graph.tensors())
    return {x: x.name if counts[x.name] == 1 else f"{x.name}#{x.number}" for x in graph.writers}


def unmask_operators(optimised: VelaOutput, original: Graph) -> VelaOutput:
    """Restore the original operators, constants, shapes and types in Vela's graph."""
    graph = optimised.graph
    # The original tensors lose their numbers, which mean other tensors in Vela's file. ABSENT
    # marks an omitted optional input, and stays as it is.
    unnumbered_tensors = {x: replace(x, number=None, source=None) for x in original.tensors()} | {
        ABSENT: ABSENT
    }
    writers_by_name = {name: original.writers[x] for x, name in _name_results(original).items()}
    original_tensors = dict(zip(graph.inputs, original.inputs, strict=True))  # by Vela's tensor
    offsets = dict(optimised.offsets)
    numbers = optimised.iterate_free_numbers()
    operators = [operator for operator in original.operators if operator.name == _SETUP]

    def restore_shape(x: Tensor, original_input: Tensor) -> Tensor:
        """Add a view if Vela has removed a reshape, and given an operator its other side."""
        if x.data is not None or x.shape == original_input.shape:
            return x
        number = next(numbers)
        view = replace(x, shape=original_input.shape, number=number, source=None)
        if x.number in offsets:
            offsets[number] = offsets[x.number]
        operators.append(Operator("RESHAPE", [x, indices(view.shape)], [view]))
        return view

    for operator in graph.operators:
        inputs = operator.inputs
        if operator.name.startswith(f"CUSTOM.{_MASK}"):
            source = original.operators[int(operator.name.rpartition(":")[2])]
            original_inputs = _activation_inputs(source)
            views = map(restore_shape, inputs, original_inputs)
            vela_inputs = dict(zip(original_inputs, views, strict=True))
            original_tensors.update(zip(operator.outputs, source.outputs, strict=True))
            inputs = [vela_inputs.get(x, unnumbered_tensors[x]) for x in source.inputs]
            operators.append(replace(source, inputs=inputs, outputs=operator.outputs))
            continue
        # Any other operator of the CPU is one that Vela has declined.
        names = [x.name.removesuffix(_TRANSPOSED_TWICE) for x in operator.outputs]
        writer = writers_by_name.get(names[0]) if names else None
        if writer and (writer.name, len(writer.inputs)) == (operator.name, len(inputs)):
            inputs = list(map(restore_shape, inputs, writer.inputs))
            original_tensors[operator.outputs[0]] = writer.outputs[0]
        operators.append(replace(operator, inputs=inputs))
    renumbered_operators = [
        replace(operator, origin=replace(operator.origin, index=index))
        for index, operator in enumerate(operators)
    ]
    # Booleans were disguised, and Vela drops the scale of a product's operand that it transposes.
    retyped_tensors = {
        x: replace(x, dtype=original_tensor.dtype, affine=original_tensor.affine)
        for x, original_tensor in original_tensors.items()
        if original_tensor.element_type is DType.BOOL or (original_tensor.affine and not x.affine)
    }
    constant_outputs = {  # Vela drops the content of a constant output
        x: replace(original_output, number=x.number)
        for x, original_output in zip(graph.outputs, original.outputs, strict=True)
        if original_output.data is not None
    }
    graph = Graph.of(graph.inputs, renumbered_operators, graph.outputs)
    graph = graph.with_tensors(retyped_tensors | constant_outputs)
    return replace(optimised, graph=graph, offsets=offsets)


def _activation_inputs(operator: Operator) -> list[Tensor]:
    """Return the inputs that are computed at run time: neither constants nor variables."""
    return [x for x in operator.inputs if x is not ABSENT and x.data is None and not x.variable]
