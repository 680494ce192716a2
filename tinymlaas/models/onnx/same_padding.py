"""Replaces ``auto_pad`` by numbers where a stride is so long that SAME leaves input unread.

ONNX then pads by 0 (``total_pad`` in onnx/defs/nn/defs.cc), as TensorFlow and our compilers do.
onnxruntime pads by a negative number: it moves a convolution's windows, and refuses most pools.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from tinymlaas.models.onnx.kernel_sizes import POOLS, SAME, kernel_size_of

Shapes = Mapping[str, Sequence[int]]
NOTE = (
    "a layer with SAME padding has a stride longer than its kernel. Its windows begin at the first "
    "element, as ONNX specifies, so onnxruntime may give other numbers for your file"
)


def explicit_pads(graph: Any, shapes: Shapes) -> dict[str, list[int]]:
    """Return explicit ``pads`` for ONNX nodes whose SAME padding would be negative.

    The nodes are identified by the name of their first output.
    """
    pads_by_output = {}
    for node in graph.node:
        attributes = {attribute.name: attribute for attribute in node.attribute}
        kernel = kernel_size_of(node, shapes)
        if not kernel or not attributes.keys() >= {"auto_pad", "strides"}:
            continue
        # With numbers, ceil_mode would add a window for the unread input.
        if attributes["auto_pad"].s not in SAME or (
            "ceil_mode" in attributes and attributes["ceil_mode"].i
        ):
            continue
        dilations = attributes["dilations"].ints if "dilations" in attributes else [1] * len(kernel)
        sizes = shapes.get(node.input[0], ())[2:]
        strides = attributes["strides"].ints
        if not len(sizes) == len(kernel) == len(strides) == len(dilations) or min(strides) < 1:
            continue
        # SAME's total padding for each axis, before negative amounts are raised to 0.
        axes = zip(sizes, kernel, strides, dilations, strict=True)
        totals = [
            (taps - 1) * dilation - (size - 1) % stride for size, taps, stride, dilation in axes
        ]
        if min(totals) < (0 if node.op_type in POOLS else -1):  # half of -1 moves no window
            pads_by_output[node.output[0]] = _split_padding(totals, attributes["auto_pad"].s)
    return pads_by_output


def transposed_pads(graph: Any, shapes: Callable[[], Shapes]) -> dict[str, list[int]]:
    """Return the ``pads`` of each ConvTranspose that has both SAME and ``output_padding``.

    Its output is specified as input times stride, but onnx's inference adds ``output_padding``.
    """
    from onnx.helper import get_attribute_value

    pads_by_output = {}
    for node in (candidate for candidate in graph.node if candidate.op_type == "ConvTranspose"):
        attributes = {
            attribute.name: get_attribute_value(attribute) for attribute in node.attribute
        }
        extra = attributes.get("output_padding", ())
        if attributes.get("auto_pad") not in SAME or not any(extra) or "output_shape" in attributes:
            continue
        kernel = attributes.get("kernel_shape") or shapes().get(node.input[1], ())[2:]
        rest = (attributes.get(name, [1] * len(extra)) for name in ("dilations", "strides"))
        axes = zip(extra, kernel, *rest, strict=False)
        totals = [
            output_pad + (taps - 1) * dilation + 1 - stride
            for output_pad, taps, dilation, stride in axes
        ]
        if len(totals) == len(extra) and min(totals) >= 0:
            pads_by_output[node.output[0]] = _split_padding(totals, attributes["auto_pad"])
    return pads_by_output


def _split_padding(totals: Sequence[int], scheme: bytes) -> list[int]:
    """Return ONNX's ``pads``, all starts and then all ends, for each axis's total padding."""
    smaller_halves, larger_halves = (
        [(max(total, 0) + up) // 2 for total in totals] for up in (0, 1)
    )
    return (
        smaller_halves + larger_halves
        if scheme == b"SAME_UPPER"
        else larger_halves + smaller_halves
    )


def set_pads(graph: Any, pads: Mapping[str, Sequence[int]]) -> None:
    """Give these `pads` to the nodes of `graph`, in place of their ``auto_pad``."""
    from onnx.helper import make_attribute

    for node in graph.node:
        if node.output and node.output[0] in pads:
            other_attributes = [
                attribute
                for attribute in node.attribute
                if attribute.name not in ("auto_pad", "pads")
            ]
            del node.attribute[:]
            node.attribute.extend([*other_attributes, make_attribute("pads", pads[node.output[0]])])
