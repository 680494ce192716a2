"""Makes ONNX models static: sets the inputs' dimensions, and infers all others."""

from __future__ import annotations

import re
from typing import Any

from tinymlaas.contract.errors import InvalidModel, UnsupportedModel
from tinymlaas.models.export_mark import find_mark
from tinymlaas.models.library_output import first_line
from tinymlaas.models.model_limits import MAX_LOOP_STEPS, long_loop_error
from tinymlaas.models.onnx.branches import inline_branches_and_sequences
from tinymlaas.models.onnx.ceil_mode import drop_window_beyond_input
from tinymlaas.models.onnx.export_mistakes import refuse_random_outputs, warn_of_swapped_batch
from tinymlaas.models.onnx.graph import (
    all_value_infos,
    copy_without_weights,
    names_read_by,
    parse_onnx,
    runtime_inputs,
)
from tinymlaas.models.onnx.kernel_sizes import check_kernels
from tinymlaas.models.onnx.loop_steps import check_trip_counts, stop_at_limit
from tinymlaas.models.onnx.operator_sets import DEFAULT_DOMAINS, default_opset
from tinymlaas.models.onnx.same_padding import NOTE, explicit_pads, set_pads, transposed_pads
from tinymlaas.models.onnx.shape_folding import fold_shapes
from tinymlaas.models.onnx.stand_ins import with_stand_ins
from tinymlaas.models.onnx.suppression import has_unpadded_nms, pad_nms_rows
from tinymlaas.models.onnx.upgrade import upgrade_model, with_padded_outputs
from tinymlaas.models.static_shapes import UNNAMED, DeclaredInput, Shapes, StaticModel, resolve

_ONLY_FATAL_ERRORS = 4  # a level of onnxruntime's log
# Operators whose output shape depends on the values of these inputs (None: of any input), from the
# operators' documentation. All are accepted if that input is a constant.
_SHAPED_BY_VALUES: dict[str, tuple[int, ...] | None] = {
    **{"NonZero": None, "Unique": None, "NonMaxSuppression": None, "Compress": (1,)},
    **{"Reshape": (1,), "Expand": (1,), "ConstantOfShape": (0,), "Tile": (1,), "Pad": (1,)},
    **{"Resize": (2, 3), "Upsample": (1,), "Slice": (1, 2, 3, 4), "TopK": (1,), "OneHot": (1,)},
    **{"Range": (0, 1, 2), "Squeeze": (1,), "Unsqueeze": (1,), "Split": (1,), "DFT": (1, 2)},
    **{"CenterCropPad": (1,), "AffineGrid": (1,), "Loop": (0, 1), "SequenceAt": (1,)},
    **{"BlackmanWindow": (0,), "HannWindow": (0,), "HammingWindow": (0,), "STFT": (1, 3)},
    **{"MelWeightMatrix": (0, 1), "StringSplit": None, "Col2Im": (1, 2), "MaxUnpool": (2,)},
    **{f"Reduce{name}": (1,) for name in ("Max", "Mean", "Min", "Prod", "Sum", "SumSquare")},
    **{f"Reduce{name}": (1,) for name in ("L1", "L2", "LogSum", "LogSumExp")},
}

_FOLDING_PASSES = 200
"""Each pass computes one more series of shape arithmetic; the denoiser UL-UNAS needs 45."""
# The longest vector with which onnx's data propagation is used; see `_find_oversized_vector`.
_MAX_ROW_LENGTH = 1 << 20


def fix_onnx_shapes(data: bytes, shapes: Shapes) -> StaticModel:
    """Return the model with static inputs and outputs; see `summary.fix_shapes`."""
    # `reference` is the file that the rewritten model must be compared with; None if there is none.
    data, notes, reference = upgrade_model(data)
    model = parse_onnx(data)
    refuse_random_outputs(model.graph)
    # Give the inputs their static shapes.
    declared = [_declared_input(value) for value in runtime_inputs(model.graph)]
    resolved, shape_notes = resolve(declared, shapes)
    notes = (*notes, *shape_notes)
    inputs_were_static = all(graph_input.is_static for graph_input in declared)
    if not inputs_were_static:
        for value in runtime_inputs(model.graph):
            _set_dims(value, resolved[value.name])
    check_trip_counts(model)
    # Rewrite what shape inference cannot follow, or gets wrong.
    if inlined := inline_branches_and_sequences(model, _lenient_shapes):
        reference = reference or data
    set_pads(
        model.graph,
        transposed_conv_pads := transposed_pads(model.graph, lambda: _lenient_shapes(model)),
    )
    has_fixed_pools = _fix_ceil_mode_pools(model)
    if has_nms := has_unpadded_nms(model):
        notes = (*notes, pad_nms_rows(model, lambda m: static_shapes(infer(m, forget=True).graph)))
    inferred = infer(model, forget=True)
    # Check the layers against the inferred shapes.
    names = [graph_input.name for graph_input in declared]
    inferred_shapes = static_shapes(inferred.graph)
    check_kernels(inferred.graph, inferred_shapes, names)
    if not find_mark(data):  # a framework's own model has been tried on a batch
        notes = (*notes, *warn_of_swapped_batch(inferred.graph, inferred_shapes))
    if pads := explicit_pads(inferred.graph, inferred_shapes):
        set_pads(model.graph, pads)
        notes = (*notes, NOTE)
        if reference is not None:
            set_pads((original := parse_onnx(reference)).graph, pads)
            reference = original.SerializeToString()
    # Give the outputs their static shapes.
    outputs = {value.name: _static_dims(value) for value in inferred.graph.output}
    if None in outputs.values() and any(node.op_type == "Loop" for node in model.graph.node):
        outputs |= _measure_outputs(model, inferred)
    for value in model.graph.output:
        _settle_shape(value, outputs[value.name], inferred, trust=inputs_were_static)
    if has_nms:
        reference = with_padded_outputs(reference or data, static_shapes(model.graph))
    # A model that needed no change keeps its bytes.
    changed = not inputs_were_static or model.graph.output != parse_onnx(data).graph.output
    has_dynamic_value_info = not static_shapes(model.graph).keys() >= {
        value_info.name for value_info in model.graph.value_info
    }
    if not (
        changed
        or inlined
        or has_dynamic_value_info
        or pads
        or transposed_conv_pads
        or has_fixed_pools
        or has_nms
    ):
        return StaticModel(data, notes, reference)
    del model.graph.value_info[:]  # may still have the names of dimensions that are fixed now
    return StaticModel(bytes(model.SerializeToString(deterministic=True)), notes, reference)


def _measure_outputs(model: Any, inferred: Any) -> dict[str, tuple[int, ...]]:
    """Return the shapes of the outputs for inputs of zeros, unless they depend on the data.

    onnx infers no shape behind a Loop, which is what tf2onnx writes for most recurrent layers.
    """
    import numpy as np
    from onnx.helper import tensor_dtype_to_np_dtype

    from tinymlaas.models.onnx.ort import ort

    names = [value.name for value in model.graph.output]
    if any(_find_data_dependent_op(name, inferred) for name in names):
        return {}
    shapes = static_shapes(inferred.graph)
    zeros = {
        x.name: np.zeros(shapes[x.name], tensor_dtype_to_np_dtype(x.type.tensor_type.elem_type))
        for x in runtime_inputs(model.graph)
    }
    options = ort.SessionOptions()
    options.intra_op_num_threads = 1
    options.log_severity_level = _ONLY_FATAL_ERRORS
    trial = parse_onnx(model.SerializeToString())
    step_outputs = stop_at_limit(trial.graph)
    try:
        session = ort.InferenceSession(trial.SerializeToString(), options, ["CPUExecutionProvider"])
        results = session.run([*names, *step_outputs.values()], zeros)
    except Exception as error:  # a dozen classes without a public common base
        raise UnsupportedModel(
            f"onnxruntime cannot run the model: {first_line(error).rstrip('.')}. "
            "Check that it runs in onnxruntime, and export it again"
        ) from error
    for node_index, rows in zip(step_outputs, results[len(names) :], strict=True):
        if len(rows) > MAX_LOOP_STEPS:
            raise long_loop_error(f"operator {node_index} (Loop) takes too many steps")
    return {name: np.shape(result) for name, result in zip(names, results, strict=False)}


def _fix_ceil_mode_pools(model: Any) -> bool:
    """Fix ``ceil_mode`` pools whose last window lies outside the input; True if any was."""
    changed = False
    if any(
        attribute.name == "ceil_mode" and attribute.i
        for n in model.graph.node
        for attribute in n.attribute
    ):
        # Not strictly, since the layers after such a pool do not fit its inferred shape.
        while drop_window_beyond_input(model.graph, _lenient_shapes(model)):
            changed = True
    return changed


def _lenient_shapes(model: Any) -> dict[str, tuple[int, ...]]:
    return static_shapes(_infer_leniently(model).graph)


def _infer_leniently(model: Any) -> Any:
    """Return a copy of `model` with the shapes that can be inferred, ignoring all errors."""
    import onnx

    copy = with_stand_ins(_without_declared_shapes(model))
    try:
        return onnx.shape_inference.infer_shapes(copy)
    except Exception:  # `infer` reports it
        return copy


def infer(model: Any, *, forget: bool) -> Any:
    """Return a copy of `model` with the types and shapes of all values, as far as known.

    `forget` first removes the declared shapes of inner values and outputs, so that all shapes
    follow from the inputs.

    Raises:
        InvalidModel: operators, types and shapes contradict each other.
    """
    copy = _without_declared_shapes(model) if forget else copy_without_weights(model)
    # If a vector is too long for onnx's data propagation, that is left off.
    # `row` is the name of such a vector, or None.
    row = _find_oversized_vector(_run_shape_inference(copy, propagate=False).graph)
    try:
        inferred, is_complete = _infer_until_stable(copy, propagate=row is None)
    except InvalidModel:
        # onnx's data propagation takes any integer vector for a shape, and fails if it broadcasts.
        inferred, is_complete = _infer_until_stable(copy, propagate=False)
    if row is not None and not is_complete:
        raise UnsupportedModel(
            f"{row!r} has more than {_MAX_ROW_LENGTH} elements in one dimension, which is too many "
            "when other shapes must be computed from values. Export the model with fixed shapes"
        )
    # Inference has worked on folded nodes and substitutes, so put the model's own back.
    inferred.graph.ClearField("node")
    inferred.graph.node.extend(model.graph.node)
    inferred.graph.ClearField("initializer")
    inferred.graph.initializer.extend(model.graph.initializer)
    return inferred


def _without_declared_shapes(model: Any) -> Any:
    """Copy an ONNX model without weights, and the declared shapes of intermediates and outputs."""
    copy = copy_without_weights(model)
    del copy.graph.value_info[:]
    # For a value that no node computes, onnx takes the output's shape in place of its own.
    source_shapes = {value.name: _static_dims(value) for value in copy.graph.input}
    source_shapes |= {tensor.name: tuple(tensor.dims) for tensor in copy.graph.initializer}
    for value in copy.graph.output:
        if (dims := source_shapes.get(value.name)) is not None:
            _set_dims(value, dims)
        elif value.type.HasField("tensor_type"):
            value.type.tensor_type.ClearField("shape")
    return copy


def _infer_until_stable(copy: Any, *, propagate: bool) -> tuple[Any, bool]:
    """Infer shapes, and fold values that depend on shapes, until nothing changes.

    Returns the model, and whether all shapes of its main graph are known; folds `copy`.
    """
    inferred = _run_shape_inference(copy, propagate)
    opset = default_opset(copy)
    for _ in range(_FOLDING_PASSES):
        shapes = static_shapes(inferred.graph)
        if all(name in shapes for node in copy.graph.node for name in node.output if name):
            return inferred, True
        if opset is None or not fold_shapes(copy.graph, shapes, opset):
            break
        inferred = _run_shape_inference(copy, propagate)
    return inferred, False


def _find_oversized_vector(graph: Any) -> str | None:
    """Return a one-dimensional value that is too long for onnx's data propagation, if any.

    It makes an object for each element of every one-dimensional value, even of large activations.
    """
    shapes = static_shapes(graph).items()
    long = (name for name, shape in shapes if len(shape) == 1 and shape[0] > _MAX_ROW_LENGTH)
    return next(long, None)


def static_shapes(graph: Any) -> dict[str, tuple[int, ...]]:
    """Return all static shapes in a graph, by the name of the value."""
    shapes = {value.name: _static_dims(value) for value in all_value_infos(graph)}
    shapes |= {tensor.name: tuple(tensor.dims) for tensor in graph.initializer}
    return {name: dims for name, dims in shapes.items() if dims is not None}


def _run_shape_inference(model: Any, propagate: bool) -> Any:
    import onnx

    model = with_stand_ins(model)
    try:
        return onnx.shape_inference.infer_shapes(
            model, check_type=True, strict_mode=True, data_prop=propagate
        )
    except Exception as error:  # InferenceError, or pybind's translation of other C++ exceptions
        if not _failed_inside_function(str(error)):
            raise InvalidModel(
                f"ONNX shape inference fails: {first_line(error).rstrip('.')}. "
                "Export the model again"
            ) from error
    # onnx expands some operators (MeanVarianceNormalization) to bodies that its strict mode
    # refuses.
    return onnx.shape_inference.infer_shapes(model, strict_mode=False, data_prop=propagate)


def _failed_inside_function(error: str) -> bool:
    """Return whether inference failed inside an operator that onnx itself expands."""
    import onnx

    op_match = re.search(r"\(op_type:(\w+)", error)
    if op_match is None or not onnx.defs.has(op_match[1]):
        return False
    return bool(onnx.defs.get_schema(op_match[1]).has_function) and error.count("op_type:") > 1


def _declared_input(value: Any) -> DeclaredInput:
    if not value.type.HasField("tensor_type"):
        raise UnsupportedModel(
            f"input {value.name!r} is not a tensor but {_value_kind(value)}. Export the model with "
            "tensors as its inputs"
        )
    if not value.type.tensor_type.HasField("shape"):
        return DeclaredInput(value.name, None)
    dims = value.type.tensor_type.shape.dim
    return DeclaredInput(value.name, tuple(_dim_size_or_name(dim) for dim in dims))


def _value_kind(value: Any) -> str:
    return str(value.type.WhichOneof("value") or "untyped").removesuffix("_type")


def _dim_size_or_name(dim: Any) -> int | str:
    if dim.HasField("dim_value") and dim.dim_value >= 0:
        return int(dim.dim_value)
    return str(dim.dim_param) or UNNAMED


def _static_dims(value: Any) -> tuple[int, ...] | None:
    if not value.type.HasField("tensor_type") or not value.type.tensor_type.HasField("shape"):
        return None
    dims = [_dim_size_or_name(dim) for dim in value.type.tensor_type.shape.dim]
    static = [dim for dim in dims if isinstance(dim, int)]
    return tuple(static) if len(static) == len(dims) else None


def _set_dims(value: Any, dims: tuple[int, ...]) -> None:
    shape = value.type.tensor_type.shape
    shape.SetInParent()  # even a scalar needs a shape, without dimensions
    del shape.dim[:]
    for dim in dims:
        shape.dim.add().dim_value = dim


def _settle_shape(value: Any, inferred: tuple[int, ...] | None, model: Any, *, trust: bool) -> None:
    """Set the shape of the output `value`: the inferred one or, with `trust`, the declared one.

    A declared shape is used only if inference cannot find it. If the shape depends on the data, no
    declaration can be right for all inputs.
    """
    if not value.type.HasField("tensor_type"):
        raise UnsupportedModel(
            f"output {value.name!r} is not a tensor but {_value_kind(value)}. Export the model "
            "with tensors as its outputs"
        )
    declared = _static_dims(value)
    if inferred is not None:
        if trust and declared not in (None, inferred):
            raise InvalidModel(
                f"output {value.name!r} is declared {declared} but is {inferred}. Export the model "
                "again"
            )
        _set_dims(value, inferred)
        return
    culprit = _find_data_dependent_op(value.name, model)
    if culprit is not None:
        raise UnsupportedModel(
            f"output {value.name!r} has a shape that depends on the input data, through {culprit}. "
            "End the model before that operator, and do the rest in firmware"
        )
    if declared is None or not trust:
        needed = _upstream_values(value.name, model.graph)
        shapes = static_shapes(model.graph)
        unknown = (n for n in model.graph.node if needed.intersection(n.output) - shapes.keys())
        node = next(unknown, None)
        if node is not None and node.domain not in DEFAULT_DOMAINS:
            raise UnsupportedModel(
                f"operator {node.domain}.{node.op_type} is not supported. "
                "Export the model with ONNX's standard operators"
            )
        if node is not None and node.op_type == "If":
            _refuse_branch_on_input(node, model.graph)
        producer = next((n.op_type for n in model.graph.node if value.name in n.output), "no node")
        raise UnsupportedModel(
            f"output {value.name!r} of {producer} has a shape that cannot be inferred. Export the "
            "model with fixed shapes"
        )


def _refuse_branch_on_input(node: Any, graph: Any) -> None:
    """Say how to fix a setting, such as a sample rate, by which an If chooses its branch."""
    deciding = _upstream_values(node.input[0], graph)
    for value in runtime_inputs(graph):
        if value.name in deciding and _static_dims(value) in ((), (1,)):
            raise UnsupportedModel(
                f"the input {value.name!r} chooses a branch of the model (If), but a module can "
                "have only one. Make the input a constant, and save the model again: "
                "model.graph.initializer.append(onnx.numpy_helper.from_array(numpy.array(VALUE), "
                f"{value.name!r}))"
            )


def _find_data_dependent_op(output: str, model: Any) -> str | None:
    """Return the first operator upstream of `output` whose shape depends on input values."""
    graph = model.graph
    shapes = static_shapes(graph)
    constant = {tensor.name for tensor in graph.initializer} | {""}
    needed = _upstream_values(output, graph)
    for node in graph.node:
        # A tensor's shape does not depend on its values. Everything here is static except the
        # results of operators that were found to depend on data.
        if node.op_type in ("Shape", "Size") or constant.issuperset(names_read_by(node)):
            constant.update(node.output)
        if node.output and node.output[0] in needed and not shapes.keys() >= set(node.output):
            shaping = _SHAPED_BY_VALUES.get(node.op_type, ())
            positions = range(len(node.input)) if shaping is None else shaping
            read = (node.input[position] for position in positions if position < len(node.input))
            if any(name not in constant for name in read):
                return str(node.op_type)
    return None


def _upstream_values(output: str, graph: Any) -> set[str]:
    """Return the names of `output` and of all values that it is computed from."""
    needed = {output}
    for node in reversed(graph.node):
        if needed.intersection(node.output):
            needed.update(names_read_by(node))
            needed.update(node.output)
    return needed
