"""Makes TFLite models static: resizes the inputs, and writes the resulting shapes.

A TFLite tensor has two shapes. ``shape`` is what the interpreter allocates; ``shape_signature`` has
-1 for dimensions that may change. Converters store a dynamic dimension as 1.

Inner shapes are recomputed from the inputs, because converters store wrong ones.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.library_output import first_line, suppress_output
from tinymlaas.models.static_shapes import UNNAMED, DeclaredInput, Shapes, StaticModel, resolve
from tinymlaas.models.tflite import litert
from tinymlaas.models.tflite.batch_padding import split_batch_padding
from tinymlaas.models.tflite.declared_shapes import match_declared_shapes
from tinymlaas.models.tflite.dilation import fuse_dilated_convs
from tinymlaas.models.tflite.editing import make_portable
from tinymlaas.models.tflite.int16_products import rewrite_int16_products
from tinymlaas.models.tflite.loop_shapes import has_open_loop, set_shapes_by_running
from tinymlaas.models.tflite.loop_steps import check_loops
from tinymlaas.models.tflite.model import TfliteGraph, TfliteModel, TfliteTensor, read_tflite
from tinymlaas.models.tflite.narrow_weights import widen_narrow_weights
from tinymlaas.models.tflite.rescaling_relu6 import split_rescaling_relu6
from tinymlaas.models.tflite.shape_folding import (
    SHAPED_BY_VALUES,
    constant_tensor_indices,
    find_foldable,
    fold_shape_operators,
)
from tinymlaas.models.tflite.sparse_weights import densify_weights
from tinymlaas.models.tflite.tensor_lists import has_tensor_lists, replace_tensor_lists

_RANDOM = re.compile(r"RANDOM_|MULTINOMIAL|STABLEHLO_RNG_|CUSTOM\.(Flex\w*)?(Random|Multinomial)")


def fix_tflite_shapes(data: bytes, shapes: Shapes) -> StaticModel:
    """Return the model with static inputs and outputs; see `summary.fix_shapes`.

    A dynamic batch (the first dimension, stored as 1) stays 1 unless `shapes` says otherwise. All
    other dynamic dimensions must be given.
    """
    data = match_declared_shapes(densify_weights(widen_narrow_weights(make_portable(data))))
    model = read_tflite(data)
    graph = model.graphs[0]
    _refuse_random_numbers(model)
    _refuse_data_dependence(graph)
    check_loops(data)
    inputs = [graph.tensors[index] for index in graph.inputs]
    resolved, notes = resolve([_declared_input(tensor, shapes) for tensor in inputs], shapes)
    resized = any(resolved[tensor.name] != tensor.shape for tensor in inputs)
    if resized and any(op.name == "IF" for op in graph.operators):
        raise UnsupportedModel(
            "a TFLite model with branches cannot be resized: convert it with fixed shapes"
        )
    input_shapes = {index: resolved[graph.tensors[index].name] for index in graph.inputs}
    if has_lists := has_tensor_lists(model):
        data = replace_tensor_lists(data, input_shapes)
        notes = (*notes, Code.TENSOR_LISTS_REPLACED())
    # LiteRT finds the shapes in loops only by running them. Otherwise allocating is enough.
    if has_lists or (resized and len(model.graphs) > 1) or has_open_loop(graph):
        data = set_shapes_by_running(data, input_shapes)
        graph = read_tflite(data).graphs[0]
        data = _fold_or_reject(
            data, [tensor.shape for tensor in graph.tensors], find_foldable(graph)
        )
    elif resized or find_foldable(graph) or _has_stale_shape(data, graph, resolved):
        data = _propagate_and_fold(data, graph, resolved, resized=resized)
    check_loops(data)  # again, for steps that follow from the shapes
    data = split_rescaling_relu6(split_batch_padding(fuse_dilated_convs(data)))
    return StaticModel(rewrite_int16_products(data), notes)


def _has_stale_shape(data: bytes, graph: TfliteGraph, resolved: dict[str, tuple[int, ...]]) -> bool:
    """Return whether a tensor's declared shape is not the one that its operator computes.

    An open batch is stored as 1 even where SPACE_TO_BATCH_ND or RESHAPE has multiplied it. LiteRT
    computes all shapes again, but compilers and TensorFlow Lite Micro trust the file.
    """
    try:
        computed = _propagate_shapes(data, graph, resolved)
    except UnsupportedModel:
        return False  # LiteRT lacks an operator: use the file's shapes
    return any(
        [n for n in tensor.shape if n != 1] != [n for n in shape if n != 1]
        for tensor, shape in zip(graph.tensors, computed, strict=True)
    )


def _declared_input(tensor: TfliteTensor, shapes: Shapes) -> DeclaredInput:
    """Return an input with its dynamic dimensions marked as open; see `fix_tflite_shapes`."""
    dims: list[int | str] = list(tensor.shape)
    for axis, dim in enumerate(tensor.signature):
        batch_of_one = axis == 0 and tensor.shape[0] == 1 and tensor.name not in shapes
        if dim == -1 and not batch_of_one:
            dims[axis] = UNNAMED
    return DeclaredInput(tensor.name, tuple(dims))


def _propagate_and_fold(
    data: bytes, graph: TfliteGraph, resolved: dict[str, tuple[int, ...]], *, resized: bool
) -> bytes:
    """Propagate input shapes through a TFLite model, and constant-fold its shape arithmetic."""
    declared = [tensor.shape for tensor in graph.tensors]
    if not resized:
        folded = _fold_or_reject(data, declared, find_foldable(graph))
        try:
            if _propagate_shapes(folded, graph, resolved) == declared:
                return folded
        except UnsupportedModel:
            return folded  # LiteRT lacks an operator: use the file's shapes
    # Shapes depend on sizes and sizes on shapes, so compute them in turn.
    while True:
        shapes = _propagate_shapes(data, graph, resolved)
        foldable_operators = find_foldable(graph, shapes, settled=True)
        data = _fold_or_reject(data, shapes, foldable_operators)
        if not foldable_operators:
            return data
        graph = read_tflite(data).graphs[0]


def _fold_or_reject(
    data: bytes, shapes: Sequence[tuple[int, ...]], positions: Sequence[int]
) -> bytes:
    try:
        return fold_shape_operators(data, shapes, positions)
    except (RuntimeError, ValueError) as error:
        reason = first_line(error)
        raise UnsupportedModel(
            f"the model's shapes cannot be computed: {reason}. Convert the model with fixed shapes"
        ) from error


def _propagate_shapes(
    data: bytes, graph: TfliteGraph, resolved: dict[str, tuple[int, ...]]
) -> list[tuple[int, ...]]:
    """Return the shape of every tensor of the first subgraph after resizing its inputs."""
    shapes = {index: resolved[graph.tensors[index].name] for index in graph.inputs}
    try:
        interpreter = litert.open_interpreter(data, litert.FAST_KERNELS, shapes, shapes_only=True)
        with suppress_output():
            details = {
                detail["index"]: detail["shape"] for detail in interpreter.get_tensor_details()
            }
    except (RuntimeError, ValueError) as error:
        raise UnsupportedModel(
            f"the model cannot take these shapes: {first_line(error).rstrip('.')}. "
            "Check --shape, or convert the model with the shapes that you need"
        ) from error
    return [tuple(map(int, details.get(n, tensor.shape))) for n, tensor in enumerate(graph.tensors)]


def _refuse_random_numbers(model: TfliteModel) -> None:
    names = (op.name for graph in model.graphs for op in graph.operators)
    if name := next(filter(_RANDOM.match, names), None):
        raise UnsupportedModel(
            f"{name}: random numbers are not supported. Dropout, noise and augmentation layers "
            "draw them in training mode: export the model again with training=False, or after "
            "model.eval(). If it samples on purpose, end it at its probabilities"
        )


def _refuse_data_dependence(graph: TfliteGraph) -> None:
    """Refuse operators whose output shape depends on values known only at run time."""
    constants = constant_tensor_indices(graph)
    for operator in graph.operators:
        # With static inputs, SHAPE and everything computed from it are effectively constants.
        if operator.name in ("SHAPE", "RANK") or constants.issuperset(operator.inputs):
            constants.update(operator.outputs)
        positions = SHAPED_BY_VALUES.get(operator.name, ())
        if any(
            operator.inputs[position] not in constants
            for position in positions
            if position < len(operator.inputs)
        ):
            names = [graph.tensors[index].name for index in operator.outputs[:1]]
            subject = f"output {names[0]!r} of {operator.name}" if names else operator.name
            raise UnsupportedModel(
                f"{subject} has a shape that depends on the input data. "
                "Convert the model with fixed shapes"
            )
