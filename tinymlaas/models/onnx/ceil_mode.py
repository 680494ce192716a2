"""Removes the last window of a pool with ``ceil_mode`` where it would begin beyond the input.

onnxruntime leaves that window out, but before opset 22 onnx's shape inference counts it. So such a
pool gets attributes on which both agree.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from tinymlaas.models.onnx.kernel_sizes import POOLS, kernel_size_of


def drop_window_beyond_input(graph: Any, shapes: Mapping[str, Sequence[int]]) -> bool:
    """Fix the first ONNX pooling node whose last ``ceil_mode`` window starts beyond its input.

    Return whether there was one. The `shapes` after that node must then be inferred again.
    """
    from onnx.helper import get_attribute_value, make_attribute

    for node_index, node in enumerate(graph.node):
        if node.op_type not in POOLS or not kernel_size_of(node, shapes):
            continue
        attributes = {
            attribute.name: get_attribute_value(attribute) for attribute in node.attribute
        }
        sizes, counts = (shapes.get(names[0], ())[2:] for names in (node.input, node.output))
        if changes := _corrected_attributes(attributes, sizes, counts):
            if min(changes["pads"]) < 0:
                _insert_crop(graph, node_index, sizes, changes["pads"][len(sizes) :])
                changes["pads"] = [max(pad, 0) for pad in changes["pads"]]
            unchanged_attributes = [
                attribute for attribute in node.attribute if attribute.name not in changes
            ]
            del node.attribute[:]
            node.attribute.extend(
                [*unchanged_attributes, *(make_attribute(*change) for change in changes.items())]
            )
            return True
    return False


def _insert_crop(graph: Any, node_index: int, sizes: Sequence[int], pads: Sequence[int]) -> None:
    """Put a Slice before the node at `node_index`, in place of negative `pads` at the ends."""
    from onnx import TensorProto, helper

    node = graph.node[node_index]
    name = f"{node.output[0]}/cropped"
    bounds = {
        f"{name}/starts": [0] * len(sizes),
        f"{name}/ends": [size + min(pad, 0) for size, pad in zip(sizes, pads, strict=True)],
        f"{name}/axes": [2 + axis for axis in range(len(sizes))],
    }
    for key, numbers in bounds.items():
        graph.initializer.append(helper.make_tensor(key, TensorProto.INT64, [len(sizes)], numbers))
    source = node.input[0]
    node.input[0] = name
    graph.node.insert(node_index, helper.make_node("Slice", [source, *bounds], [name]))


def _corrected_attributes(
    attributes: dict[str, Any], sizes: Sequence[int], counts: Sequence[int]
) -> dict[str, Any]:
    """Return the new attributes of a pool for which onnx infers `counts` windows, if any."""
    rank = len(attributes["kernel_shape"])
    has_explicit_pads = attributes.get("auto_pad", b"NOTSET") == b"NOTSET"
    if not (
        attributes.get("ceil_mode") and has_explicit_pads and len(sizes) == len(counts) == rank
    ):
        return {}
    pads = attributes.get("pads", [0] * 2 * rank)
    strides = attributes.get("strides", [1] * rank)
    dilations = attributes.get("dilations", [1] * rank)
    # For each axis: whether the last window starts beyond the input, and the padding at the end
    # that the last remaining window needs. That is negative if it leaves input unread.
    starts_beyond = []
    needed_pads = []
    for axis, taps in enumerate(attributes["kernel_shape"]):
        end = pads[axis] + sizes[axis]
        last_start = (counts[axis] - 1) * strides[axis]
        starts_beyond.append(last_start >= end)
        needed_pads.append(
            last_start - starts_beyond[-1] * strides[axis] + (taps - 1) * dilations[axis] + 1 - end
        )
    if not any(starts_beyond):
        return {}
    # What a window has beyond the declared padding is never counted in a mean.
    overhangs_padding = any(need > pad for need, pad in zip(needed_pads, pads[rank:], strict=True))
    if not (overhangs_padding and attributes.get("count_include_pad")):
        return {"ceil_mode": 0, "pads": [*pads[:rank], *(max(need, 0) for need in needed_pads)]}
    # So `ceil_mode` stays, and only the axes with a surplus window get another padding.
    ends = [
        n if drop else pad
        for n, drop, pad in zip(needed_pads, starts_beyond, pads[rank:], strict=True)
    ]
    return {"pads": [*pads[:rank], *ends]} if ends != pads[rank:] else {}
