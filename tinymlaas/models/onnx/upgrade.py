"""Converts ONNX files of other versions to one that all libraries here can read.

A `StaticModel` holds the new file, notes for the user, and optionally a reference file whose
results the new one must reproduce. `OPSET` is the oldest opset that is compiled.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.library_output import first_line, suppress_output
from tinymlaas.models.onnx.fourier_nodes import set_default_onesided
from tinymlaas.models.onnx.new_opsets import lower_opset
from tinymlaas.models.onnx.nodes import Builder, rewrite_nodes
from tinymlaas.models.onnx.operator_sets import (
    DEFAULT_DOMAINS,
    KNOWN_DOMAINS,
    OPSET,
    default_opset,
    is_qonnx_quantiser,
    walk_nodes,
)
from tinymlaas.models.static_shapes import Shapes, StaticModel

_HIDDEN_CONSTANTS_IR = 4
"""From this version on a constant need not be listed as an input too."""
_NO_MODE_OPSET = 11
"""From this opset on Resize has attributes for its coordinates and rounding."""


def upgrade_model(data: bytes) -> StaticModel:
    """Return a checked ONNX model in a supported version; `data` itself if it is one already.

    Raises:
        UnsupportedModel: its operators are too old to convert, or cannot be rewritten.
    """
    import onnx

    from tinymlaas.models.onnx import float_types, tree_doubles
    from tinymlaas.models.onnx.categories import allow_unknown_categories
    from tinymlaas.models.onnx.deprecated import replace_deprecated_nodes
    from tinymlaas.models.onnx.fused_normalisation import replace_fused_normalisations
    from tinymlaas.models.onnx.int4_weights import widen_int4
    from tinymlaas.models.onnx.qonnx import rewrite_quantisers
    from tinymlaas.models.onnx.rewriting import inline_functions, rewrite_to_standard
    from tinymlaas.models.onnx.suppression import sort_top_k

    # Imported only for ONNX models, as they load NumPy, which takes time.
    from tinymlaas.models.onnx.text_outputs import remove_text_outputs

    model = onnx.ModelProto.FromString(data)
    if lower_opset(model):
        data = _serialise(model)
    inlined = inline_functions(model)
    notes = (*remove_text_outputs(model), *sort_top_k(model), *allow_unknown_categories(model))
    # `reference` is the file whose results the rewritten model must reproduce.
    reference = _serialise(model) if notes else data
    if tree_doubles.has_double_trees(model):
        reference = _serialise(tree_doubles.with_float32_io(model))
        notes = (*notes, tree_doubles.NOTE)
        tree_doubles.round_doubles(model)
    if kinds := float_types.convert_weights_to_float32(model):
        # onnxruntime has few kernels for these types, so the converted model is the reference.
        reference = _serialise(model)
        notes = (*notes, Code.COMPUTED_IN_FLOAT32(types=kinds))
    opset = default_opset(model)
    changed = lower_version_numbers(model) or bool(notes)
    changed |= float_types.narrow_cast_doubles(model)
    inlined |= replace_fused_normalisations(model)  # the opset converter does not know them
    raised = raise_opset(model)
    if raised is not model:
        note = f"the model uses ONNX opset {opset}: converted to {OPSET}, with the same results"
        notes = (*notes, note)
    if rewrite_quantisers(raised):  # onnxruntime cannot run the file as it was
        lower_version_numbers(raised)
        reference = _serialise(raised)
        inlined = True
    rewritten = replace_deprecated_nodes(raised) | widen_int4(raised) | rewrite_to_standard(raised)
    if inlined or rewritten or raised is not model:
        return StaticModel(_serialise(raised), notes, reference)
    return StaticModel(_serialise(model) if changed else data, notes)


def with_padded_outputs(data: bytes, shapes: Shapes) -> bytes:
    """Return a model with outputs of the static `shapes`, which NonMaxSuppression may not fill."""
    import onnx

    from tinymlaas.models.onnx.suppression import has_unpadded_nms, pad_outputs

    if b"NonMaxSuppression" not in data or not has_unpadded_nms(
        model := onnx.ModelProto.FromString(data)
    ):
        return data
    lower_version_numbers(model)
    pad_outputs(model := raise_opset(model), shapes)
    return _serialise(model)


def _serialise(model: Any) -> bytes:
    return bytes(model.SerializeToString(deterministic=True))


def lower_version_numbers(model: Any) -> bool:
    """Lower a model's version numbers to those that all libraries read, if its content allows it.

    The installed onnx knows all fields and types of the ``ModelProto`` `model`, so a newer IR
    version adds nothing. Returns whether anything changed.
    """
    import onnx

    has_lower_opset = lower_opset(model)
    before = (model.ir_version, len(model.opset_import))
    inputs = {value.name for value in model.graph.input}
    has_unlisted_constants = any(tensor.name not in inputs for tensor in model.graph.initializer)
    if 0 < model.ir_version < _HIDDEN_CONSTANTS_IR and has_unlisted_constants:
        model.ir_version = _HIDDEN_CONSTANTS_IR
    model.ir_version = min(model.ir_version, onnx.IR_VERSION)
    valid_domains = KNOWN_DOMAINS | _used_domains(
        model
    )  # onnxruntime lists all its domains, used or not
    opsets = list(model.opset_import)
    for index, opset in enumerate(opsets):
        if opset.domain not in valid_domains or opset in opsets[:index]:
            model.opset_import.remove(opset)
    # QONNX's tools do not list their own domain, which onnx's checker demands.
    qonnx = {node.domain for node in model.graph.node if is_qonnx_quantiser(node)}
    for domain in sorted(qonnx - {other_opset.domain for other_opset in opsets}):
        model.opset_import.add(domain=domain, version=1)
    has_changed_stft = set_default_onesided(walk_nodes(model.graph.node))
    return (
        has_lower_opset or has_changed_stft or before != (model.ir_version, len(model.opset_import))
    )


def _used_domains(model: Any) -> set[str]:
    bodies = (model.graph.node, *(function.node for function in model.functions))
    return {node.domain for body in bodies for node in walk_nodes(body)}


def raise_opset(model: Any) -> Any:
    """Return `model` with its operators converted to `OPSET` by onnx, if they are older.

    Raises:
        UnsupportedModel: onnx cannot convert it; names the operator.
    """
    opset = default_opset(model)
    if opset is None or opset >= OPSET:
        return model
    _drop_unused_pad_values(model)
    rewrite_nodes(model.graph, _flatten_for_hardmax)
    try:
        converted = _run_version_converter(model)
    except Exception as error:  # ConvertError, or pybind's translation of other C++ exceptions
        raise UnsupportedModel(
            f"ONNX opset {opset} is older than {OPSET}, and onnx.version_converter cannot convert "
            f"{_failing_ops(model)} ({first_line(error)}). Export the model again with opset "
            f"{OPSET} or later"
        ) from error
    if opset < _NO_MODE_OPSET:
        _set_legacy_resize_modes(converted)
    return converted


def _run_version_converter(model: Any) -> Any:
    from onnx import version_converter

    with suppress_output():
        return version_converter.convert_version(model, OPSET)


def _drop_unused_pad_values(model: Any) -> None:
    """Remove the unused ``value`` attribute from ONNX Pad nodes that are not constant pads.

    The opset converter would make it an input, which only the constant mode accepts.
    """
    for node in walk_nodes(model.graph.node):
        attributes = {attribute.name: attribute for attribute in node.attribute}
        mode = attributes.get("mode")
        if node.op_type == "Pad" and "value" in attributes and mode and mode.s != b"constant":
            node.attribute.remove(attributes["value"])


def _flatten_for_hardmax(node: Any, nodes: Builder) -> bool:
    """Make the flattening of an old Hardmax explicit, since the opset converter drops it."""
    from onnx.helper import make_node

    axis = next((attribute.i for attribute in node.attribute if attribute.name == "axis"), 1)
    if node.op_type != "Hardmax" or node.domain not in DEFAULT_DOMAINS or axis == -1:
        return False
    node_index = len(nodes.kept)
    shape, flat, best = (f"tinymlaas_{part}_{node_index}" for part in ("shape", "flat", "best"))
    nodes.append(
        make_node("Shape", node.input, [shape]),
        make_node("Flatten", node.input, [flat], axis=axis),
        make_node("Hardmax", [flat], [best], node.name, axis=-1),
        make_node("Reshape", [best, shape], node.output),
    )
    return True


def _set_legacy_resize_modes(model: Any) -> None:
    """Give Resize nodes converted from old opsets their old coordinate and rounding modes.

    onnx would leave the default of later versions. onnxruntime's rules for old ones are in its
    upsamplebase.h: asymmetric coordinates, rounded up when shrinking, otherwise down.
    """
    from onnx import helper, numpy_helper

    scales = {
        tensor.name: numpy_helper.to_array(tensor)
        for tensor in model.graph.initializer
        if len(tensor.dims) == 1
    }
    for node in walk_nodes(model.graph.node):
        if node.op_type == "Constant" and node.attribute[0].name == "value":
            scales[node.output[0]] = numpy_helper.to_array(node.attribute[0].t)
        if node.op_type != "Resize" or node.domain not in DEFAULT_DOMAINS:
            continue
        factors = scales.get(node.input[2]) if len(node.input) > 2 else None
        smaller = factors is not None and factors.size > 0 and bool((factors < 1).any())
        node.attribute.extend(
            (
                helper.make_attribute("coordinate_transformation_mode", "asymmetric"),
                helper.make_attribute("nearest_mode", "ceil" if smaller else "floor"),
            )
        )


def _failing_ops(model: Any) -> str:
    """Name the operators that onnx's opset converter fails on, or "it" for the whole model."""
    import onnx

    try:
        graph = onnx.shape_inference.infer_shapes(model).graph
    except Exception:  # onnx cannot read the model
        return "it"
    types = {
        value_info.name: value_info
        for value_info in (*graph.input, *graph.value_info, *graph.output)
    }
    operators = dict.fromkeys(_unconvertible_operators(model, types))
    return ", ".join(operators) or "it"


def _unconvertible_operators(model: Any, types: dict[str, Any]) -> Iterator[str]:
    """Yield the type of each node on which the opset converter fails when given it alone."""
    from onnx import helper

    constants = {tensor.name: tensor for tensor in model.graph.initializer}
    for node in model.graph.node:
        inputs = [types[name] for name in node.input if name in types and name not in constants]
        alone = helper.make_graph(
            [node],
            "alone",
            inputs,
            [types[name] for name in node.output if name in types],
            [constants[name] for name in node.input if name in constants],
        )
        try:
            _run_version_converter(
                helper.make_model(
                    alone, opset_imports=model.opset_import, ir_version=_HIDDEN_CONSTANTS_IR
                )
            )
        except Exception:  # see `raise_opset`
            yield str(node.op_type)
