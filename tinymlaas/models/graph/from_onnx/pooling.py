"""The reader for AveragePool, MaxPool, GlobalAveragePool and GlobalMaxPool.

An *updatable* module can be given retrained weights without new code. So the operator that is
chosen for it must not depend on the values of the scales.
"""

from __future__ import annotations

from math import prod

import numpy as np

from tinymlaas.models.graph.from_onnx.quantisation import affine_for
from tinymlaas.models.graph.from_onnx.reductions import add_reduction
from tinymlaas.models.graph.from_onnx.values import INT8, Refusal, Values, channels_last
from tinymlaas.models.graph.from_onnx.weighted import ScaledWeights, add_conv
from tinymlaas.models.graph.from_onnx.windows import NO_PADDING, WindowGeometry, read_windows
from tinymlaas.models.onnx.node_fields import Node, attributes, count_used_outputs

# The largest ratio of input scale to output scale for which an average pool runs on int8. The
# kernel rounds to the input scale, and the result is rounded again to the output scale. Up to this
# ratio, that stays within one step of rounding only once.
_MAX_SCALE_RATIO = 1.9
# The weight of a convolution that stands for an average pool in an updatable module. Its extra bits
# keep the convolution's two roundings as accurate as the pool's one.
_FINE_WEIGHT = 64


def pool(values: Values, node: Node) -> None:
    """Read a pool as a TFLite pool, a reduction, a depthwise convolution or a GENERAL_POOL_2D.

    TFLite's int8 average pool can neither change the scale nor count the padding. A MEAN or a
    convolution is used where that is needed. GENERAL_POOL_2D covers the rest, such as dilation.
    """
    name = node.input[0]
    result = node.output[0]
    attrs = attributes(node)
    shape = values.shape(name)
    average = "Average" in node.op_type
    if count_used_outputs(node) > 1:
        raise Refusal("indices are not supported as a second output of a max pool")
    if "kernel_shape" not in attrs and len(shape) not in (3, 4):
        add_reduction(values, node, "MEAN" if average else "REDUCE_MAX", range(2, len(shape)))
        return
    windows = read_windows(node, shape, values.shape(result), attrs.get("kernel_shape", shape[2:]))
    padded = any(windows.padding)
    is_padding_counted = padded and attrs.get("count_include_pad")
    # The padding is (top, left, bottom, right), so `side % 2` is the axis of a side.
    has_window_in_padding = any(
        pad >= windows.size[side % 2] for side, pad in enumerate(windows.padding)
    )
    needs_general_pool = (
        has_window_in_padding
        or (is_padding_counted and windows.overhangs_padding)
        or max(windows.dilation) > 1
    )
    input_affine = values.affine(name)
    output_affine = affine_for(values, [name], result)
    rescales = (
        average
        and output_affine is not None
        and (values.updatable or not output_affine.equals(input_affine))
    )
    if needs_general_pool or (is_padding_counted and not output_affine):
        counts = windows.declared if is_padding_counted else NO_PADDING
        options = windows.dilation_options() | {"average": average, "counted": counts}
        _add_pool(values, node, "GENERAL_POOL_2D", windows, on_int8=False, **options)
    elif rescales and not padded and windows.size == windows.source[1:3]:
        add_reduction(values, node, "MEAN", range(2, len(shape)))
    elif is_padding_counted or (rescales and not padded):
        # A depthwise convolution with equal weights, whose factors divide by the window's size.
        weight = _FINE_WEIGHT if values.updatable else 1
        weights = np.full((shape[1], *windows.size, 1), weight, np.int64)
        shares = np.full(shape[1], 1 / (weight * prod(windows.size)))
        add_conv(values, name, windows, ScaledWeights(weights, shares, np.zeros(shape[1]), result))
    elif average:
        precise_enough = (
            input_affine
            and output_affine
            and input_affine.scale <= _MAX_SCALE_RATIO * output_affine.scale
        )
        _add_pool(
            values,
            node,
            "AVERAGE_POOL_2D",
            windows,
            on_int8=bool(precise_enough) and not values.updatable,
        )
    else:
        _add_pool(values, node, "MAX_POOL_2D", windows, on_int8=input_affine is not None)


def _add_pool(
    values: Values,
    node: Node,
    operator: str,
    windows: WindowGeometry,
    *,
    on_int8: bool,
    **options: object,
) -> None:
    """Add the pool `operator` for `node`, on int8 if `on_int8` and else on the declared type."""
    name = node.input[0]
    order = channels_last(len(values.shape(node.input[0])))
    x = values.convert_type(values.get(name, order), INT8) if on_int8 else values.raw(name, order)
    options |= windows.options() | {
        "filter_height": windows.size[0],
        "filter_width": windows.size[1],
    }
    image = values.graph.reshape(x, windows.source)
    pooled = values.graph.add_move(operator, image, shape=windows.target, **options)
    values.put(node.output[0], pooled, order)
