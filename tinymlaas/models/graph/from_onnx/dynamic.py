"""Dynamic quantisation, as onnxruntime's ``quantize_dynamic`` writes it.

There a product with constant weights is five nodes:

    steps, scale, zero = DynamicQuantizeLinear(x)
    y = Cast(MatMulInteger(steps, weights, zero, weight_zero)) * (scale * weight_scale)

They become one float operator with int8 weights, like those of TFLite's dynamic-range models.
The same goes for ConvInteger.

*Steps* are quantised integers. `values` holds the graph under construction, and `values.readers`
the nodes that read each ONNX value. With `values.updatable`, the compiled model must accept
retrained weights, so the choice of operators must not depend on the values of weights or scales.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT, Origin
from tinymlaas.models.graph.from_onnx import weighted
from tinymlaas.models.graph.from_onnx.values import Refusal, Values
from tinymlaas.models.onnx.node_fields import Node, attributes, input_at, operator_name

_PRODUCTS = {"ConvInteger": "Conv", "MatMulInteger": "MatMul"}
_ONLY_PRODUCTS = "its results must only be used in products with constant weights"


def dynamic_quantize(values: Values, node: Node) -> None:
    """Read DynamicQuantizeLinear, and the MatMulInteger and ConvInteger nodes that use it."""
    quantised_input, scale, zero = node.output
    products = values.readers[quantised_input]
    scales_by_name = _weight_scales(values, scale)
    rescalings = [_find_rescaling_mul(values, reader, quantised_input, zero) for reader in products]
    used_scale_names = [name for mul in rescalings for name in mul.input if name in scales_by_name]
    if (
        # The DynamicQuantizeLinear disappears, so only these products may use its results.
        values.for_tflite
        or not values.outputs.isdisjoint((*node.output, *scales_by_name))
        or len(values.readers[zero]) != len(products)
        or sum(len(values.readers[name]) for name in scales_by_name) != len(products)
        or len(used_scale_names) != len(products)
    ):
        raise Refusal(_ONLY_PRODUCTS)
    rewriter = values.rewriter
    origin = values.graph.origin
    try:
        for product, rescaling, factor in zip(products, rescalings, used_scale_names, strict=True):
            node_index = next(
                i for i, candidate in enumerate(rewriter.nodes) if candidate is product
            )
            values.graph.origin = Origin(
                rewriter.origins[node_index], product.op_type, product.name
            )
            _read_int_product(
                values, product, node.input[0], scales_by_name[factor], rescaling.output[0]
            )
    finally:
        values.graph.origin = origin


def _weight_scales(values: Values, scale: str) -> dict[str, Array]:
    """Return the constant factor of each Mul of the run-time `scale`, by the Mul's result."""
    scales = {}
    for node in values.readers[scale]:
        other_inputs = [name for name in node.input if name != scale]
        if operator_name(node) != "Mul" or len(other_inputs) != 1:
            raise Refusal(_ONLY_PRODUCTS)
        scales[node.output[0]] = values.require_constant(other_inputs[0], "weight scale")
    return scales


def _find_rescaling_mul(values: Values, product: Node, steps: str, zero: str) -> Node:
    """Return the Mul that turns the integer sums of `product` into real numbers."""
    cast = values.only_reader(product.output[0])
    if (
        operator_name(product) in _PRODUCTS
        and (product.input[0], input_at(product, 2)) == (steps, zero)
        and cast is not None
        and cast.op_type == "Cast"
        and values.dtype(cast.output[0]) == FLOAT
        and (rescaling := values.only_reader(cast.output[0])) is not None
        and operator_name(rescaling) == "Mul"
        and values.shape(rescaling.output[0]) == values.shape(product.output[0])
    ):
        return rescaling
    raise Refusal(_ONLY_PRODUCTS)


def _read_int_product(values: Values, product: Node, x: str, scales: Array, result: str) -> None:
    """Read `product` as the Conv or MatMul that computes `result` from the floats `x`."""
    kind = _PRODUCTS[product.op_type]
    stored = values.require_constant(product.input[1], "weights")
    if kind == "MatMul" and stored.ndim != 2:
        raise Refusal("its weights must be a matrix")
    if kind == "Conv" and attributes(product).get("group", 1) > 1 and stored.shape[1] > 1:
        raise Refusal("groups are not supported in a dynamically quantised convolution")
    channel_shape = (1, -1) if kind == "MatMul" else (-1, *[1] * (stored.ndim - 1))
    channel_scales = weighted.per_channel_values(
        scales, values.shape(result), -1 if kind == "MatMul" else 1
    )
    if channel_scales is None:
        raise Refusal("its weights must have one scale, or one for each output channel")
    steps = stored.astype(np.int16)
    if zero := input_at(product, 3):
        steps = steps - values.require_constant(zero, "zero point").reshape(channel_shape)
    # The weights get a new name, because products may share weights but not scales.
    weights = values.rewriter.const(stored)
    values.weights[weights] = steps, channel_scales.reshape(channel_shape)
    plain = values.rewriter.make_node(kind, x, weights, outputs=[result], **attributes(product))
    first = len(values.graph.operators)
    if kind == "Conv":
        weighted.conv(values, plain, dynamic=True)
    else:
        weighted.dense(values, plain, 1, dynamic=True)
    # If all zero points of uint8 weights are 128 by chance, they look like symmetric int8 weights.
    # Retrained weights may have others, so the operator must provide for zero points.
    if values.updatable and stored.dtype == np.uint8:
        for operator in values.graph.operators[first:]:
            if operator.options.get("dynamic_quantize_linear"):
                operator.options["has_zero_points"] = True
