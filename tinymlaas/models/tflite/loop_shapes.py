"""Finds the shapes in and after a TFLite model's loops, by running their first steps.

Keras writes a recurrent layer as a WHILE. If its batch or its length is open, the file has
placeholders for these shapes, and LiteRT too computes them only during an inference.

A shape is *open* if its signature has -1 for a size. An `Appender` adds tensors and operators to
one subgraph of the unpacked file, `tree`. A WHILE's `subgraphs` are its condition and its body.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.library_output import first_line, suppress_output
from tinymlaas.models.tflite import litert
from tinymlaas.models.tflite.appending import Appender
from tinymlaas.models.tflite.editing import pack, unpack
from tinymlaas.models.tflite.model import TfliteGraph, read_tflite
from tinymlaas.models.tflite.shape_folding import constant_tensor_indices

Shape = tuple[int, ...]
_TRIAL_STEPS = 2


def has_open_loop(graph: TfliteGraph) -> bool:
    """Return whether a WHILE of `graph` has a tensor with an open or unknown shape."""
    loops = (op for op in graph.operators if op.name == "WHILE")
    pairs = (pair for loop in loops for pair in zip(loop.inputs, loop.outputs, strict=False))
    tensors = ((graph.tensors[before], graph.tensors[after]) for before, after in pairs)
    return any(-1 in (*x.signature, *y.signature) or x.shape != y.shape for x, y in tensors)


def run_on_zeros(data: bytes, inputs: Mapping[int, Shape]) -> Any:
    """Return LiteRT's interpreter after one inference, in which all loops end early."""
    try:
        interpreter = litert.open_interpreter(_shorten_loops(data), litert.FAST_KERNELS, inputs)
        with suppress_output():
            for index in inputs:
                interpreter.tensor(index)().fill(0)
            interpreter.invoke()
    except (RuntimeError, TypeError, ValueError) as error:  # a subgraph may lack its vectors
        reason = first_line(error)
        raise UnsupportedModel(
            f"the model cannot take these shapes: {reason}. Check --shape, or convert the model "
            "with the shapes that you need"
        ) from error
    return interpreter


def _shorten_loops(data: bytes) -> bytes:
    """Give each WHILE a further variable, which counts down and ends it after a few steps."""
    tree = unpack(data)
    conditions: set[int] = set()
    bodies: set[int] = set()
    for number, graph in enumerate(read_tflite(data).graphs):
        new = Appender(tree, tree.subgraphs[number])
        for loop, edited in zip(graph.operators, new.graph.operators or (), strict=True):
            if loop.name == "WHILE" and len(loop.subgraphs) == 2:
                steps = 1 if number else _TRIAL_STEPS  # those of nested loops multiply
                edited.inputs = [*loop.inputs, new.add_constant(steps, "int32")]
                edited.outputs = [*loop.outputs, new.add_tensor((), "int32")]
                conditions.add(loop.subgraphs[0])
                bodies.add(loop.subgraphs[1])
    for number in conditions:
        _end_at_zero(Appender(tree, tree.subgraphs[number]))
    for number in bodies:
        _count_down(Appender(tree, tree.subgraphs[number]))
    return pack(tree)


def _end_at_zero(condition: Appender) -> None:
    """Give a loop's condition the remaining steps as a last input, and make it false at 0."""
    graph = condition.graph
    (original,) = graph.outputs
    steps_left = condition.add_tensor((), "int32")
    has_steps = condition.add_tensor((), "bool")
    both = condition.add_tensor((), "bool")
    graph.inputs = [*graph.inputs, steps_left]
    graph.outputs = [both]
    condition.add_operator(
        "GREATER", steps_left, condition.add_constant(0, "int32"), result=has_steps
    )
    condition.add_operator("LOGICAL_AND", original, has_steps, result=both)


def _count_down(body: Appender) -> None:
    """Give a loop's body the remaining steps as a last variable, from which it subtracts 1."""
    graph = body.graph
    before = body.add_tensor((), "int32")
    after = body.add_tensor((), "int32")
    graph.inputs = [*graph.inputs, before]
    graph.outputs = [*graph.outputs, after]
    step = body.add_constant(-1, "int32")
    body.add_operator("ADD", before, step, result=after, table="AddOptions")


def set_shapes_by_running(data: bytes, inputs: Mapping[int, Shape]) -> bytes:
    """Run the TFLite model `data` once on zeros; return it with all the shapes of that run fixed.

    `inputs` has the shape of each input, by tensor index.

    Raises:
        UnsupportedModel: LiteRT cannot run the model with these shapes, or a loop changes one.
    """
    tree = unpack(data)
    interpreter = run_on_zeros(data, inputs)
    with suppress_output():
        details = [interpreter.get_tensor_details(n) for n in range(len(tree.subgraphs))]
    for subgraph, tensors in zip(tree.subgraphs, details, strict=True):
        shapes = {detail["index"]: detail["shape"].tolist() for detail in tensors}
        for index, tensor in enumerate(subgraph.tensors or ()):
            tensor.shape = shapes.get(index, tensor.shape)
            tensor.shapeSignature = None
    for subgraph, graph in zip(tree.subgraphs[1:], read_tflite(data).graphs[1:], strict=True):
        for index in _find_varying_slices(graph):
            subgraph.tensors[index].shapeSignature = [-1] * len(subgraph.tensors[index].shape)
    main = tree.subgraphs[0]
    for loop in main.operators:
        if hasattr(options := loop.builtinOptions, "bodySubgraphIndex"):
            # LiteRT does not resize the tensors that a subgraph ignores or only passes on.
            condition = tree.subgraphs[options.condSubgraphIndex]
            body = tree.subgraphs[options.bodySubgraphIndex]
            for inner in (condition, body):
                for index, outer in zip(inner.inputs, loop.inputs, strict=True):
                    inner.tensors[index].shape = main.tensors[outer].shape
            for index, outer in zip(body.outputs, loop.outputs, strict=True):
                main.tensors[outer].shape = body.tensors[index].shape
            _require_steady_shapes(main, loop)
    return pack(tree)


def _require_steady_shapes(main: Any, loop: Any) -> None:
    """Refuse a loop whose variables grow, since its first steps do not show their final shapes."""
    for before, after in zip(loop.inputs, loop.outputs, strict=True):
        if not np.array_equal(main.tensors[before].shape, main.tensors[after].shape):
            raise UnsupportedModel(
                "the tensors of a WHILE must keep their shapes between iterations: collect its "
                "steps in a tf.TensorArray of the full size"
            )


def _find_varying_slices(body: TfliteGraph) -> list[int]:
    """Return the outputs of the SLICEs whose bounds may change from one iteration to the next.

    Their shapes must stay open: LiteRT 2.1 believes a static one, and then writes beyond the tensor
    (`Prepare` in its `slice.cc`).
    """
    constants = constant_tensor_indices(body)
    slices = (op for op in body.operators if op.name == "SLICE")
    return [op.outputs[0] for op in slices if not constants.issuperset(op.inputs[1:])]
