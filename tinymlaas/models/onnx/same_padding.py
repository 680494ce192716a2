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
    "a layer with SAME padding has a stride longer than its kernel: its windows begin at the "
    "first element, as ONNX specifies, so onnxruntime may give other numbers for your file"
)


def explicit_pads(graph: Any, shapes: Shapes) -> dict[str, list[int]]:
    """Return explicit ``pads`` for ONNX nodes whose SAME padding would be negative.

    The nodes are identified by the name of their first output.
    """
    found = {}
    for node in graph.node:
        given = {each.name: each for each in node.attribute}
        kernel = kernel_size_of(node, shapes)
        if not kernel or not given.keys() >= {"auto_pad", "strides"}:
            continue
        # With numbers, ceil_mode would add a window for the unread input.
        if given["auto_pad"].s not in SAME or ("ceil_mode" in given and given["ceil_mode"].i):
            continue
        dilations = given["dilations"].ints if "dilations" in given else [1] * len(kernel)
        sizes = shapes.get(node.input[0], ())[2:]
        strides = given["strides"].ints
        if not len(sizes) == len(kernel) == len(strides) == len(dilations) or min(strides) < 1:
            continue
        axes = zip(sizes, kernel, strides, dilations, strict=True)
        totals = [
            (taps - 1) * dilation - (size - 1) % stride for size, taps, stride, dilation in axes
        ]
        if min(totals) < (0 if node.op_type in POOLS else -1):  # half of -1 moves no window
            found[node.output[0]] = _split_padding(totals, given["auto_pad"].s)
    return found


def transposed_pads(graph: Any, shapes: Callable[[], Shapes]) -> dict[str, list[int]]:
    """Return the ``pads`` of each ConvTranspose that has both SAME and ``output_padding``.

    Its output is specified as input times stride, but onnx's inference adds ``output_padding``.
    """
    from onnx.helper import get_attribute_value

    found = {}
    for node in (each for each in graph.node if each.op_type == "ConvTranspose"):
        given = {each.name: get_attribute_value(each) for each in node.attribute}
        extra = given.get("output_padding", ())
        if given.get("auto_pad") not in SAME or not any(extra) or "output_shape" in given:
            continue
        kernel = given.get("kernel_shape") or shapes().get(node.input[1], ())[2:]
        rest = (given.get(name, [1] * len(extra)) for name in ("dilations", "strides"))
        axes = zip(extra, kernel, *rest, strict=False)
        totals = [
            output_pad + (taps - 1) * dilation + 1 - stride
            for output_pad, taps, dilation, stride in axes
        ]
        if len(totals) == len(extra) and min(totals) >= 0:
            found[node.output[0]] = _split_padding(totals, given["auto_pad"])
    return found


def _split_padding(totals: Sequence[int], scheme: bytes) -> list[int]:
    """Return ONNX's ``pads``, all starts and then all ends, for each axis's total padding."""
    less, more = ([(max(total, 0) + up) // 2 for total in totals] for up in (0, 1))
    return less + more if scheme == b"SAME_UPPER" else more + less


def set_pads(graph: Any, pads: Mapping[str, Sequence[int]]) -> None:
    """Give these `pads` to the nodes of `graph`, in place of their ``auto_pad``."""
    from onnx.helper import make_attribute

    for node in graph.node:
        if node.output and node.output[0] in pads:
            kept = [each for each in node.attribute if each.name not in ("auto_pad", "pads")]
            del node.attribute[:]
            node.attribute.extend([*kept, make_attribute("pads", pads[node.output[0]])])
