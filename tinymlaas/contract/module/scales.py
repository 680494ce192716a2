"""Writes down and compares the scales and zero points of a module's inputs and outputs.

Training a quantised model again changes them, so that the same bytes stand for other numbers.

A *step* is the real value of one integer unit. An input of sensor readings may have one for each
axis.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence

_LAST_BIT = 30  # this bit of the agent's mask covers tensor 30 and all later ones


def format_scales(
    tensors: Sequence[tuple[float, int]], inputs: int, steps: Sequence[float] = ()
) -> str:
    """Format each tensor's (scale, zero point), as in ``0.1@-128->0.25@0``.

    The first `inputs` tensors stand before the arrow. The text is empty if no tensor has a scale.
    The `steps` of the first input's axes follow a second arrow.
    """
    if not any(scale for scale, _ in tensors):
        return ""
    tensor_texts = [f"{_shortest_float32_text(scale)}@{zero}" for scale, zero in tensors]
    text = f"{','.join(tensor_texts[:inputs])}->{','.join(tensor_texts[inputs:])}"
    return f"{text}->{','.join(map(_shortest_float32_text, steps))}" if steps else text


def describe_scale_change(running: str, new: str, followed: int) -> str:
    """Return a message about the first change of scale or zero point that firmware would miss.

    `running` and `new` are the `format_scales` of two modules. `followed` has a bit per tensor,
    inputs first, which is set if the firmware reads that tensor's scale from the module. The result
    is empty if there is no such change, or if either text is empty.
    """
    if have_other_steps(running, new):
        return (
            f"the module's axes have the steps {_find_steps(new)[:80]}, but the device runs a "
            f"module with {_find_steps(running)[:80]}. Keep these with train --for. If its "
            "firmware calls tinymlaas_quantise_readings, you can give --change-scales and "
            "--change-answers instead"
        )
    for number, (before, after) in enumerate(zip(_parse(running), _parse(new), strict=False)):
        if before != after and not (followed >> min(number, _LAST_BIT)) & 1:
            side, index, scale, zero = after
            function = "tinymlaas_quantise" if side == "input" else "tinymlaas_dequantise"
            return (
                f"the module's {side} {index} has scale {scale} and zero point {zero}, but the "
                f"device runs a module with {before[2]} and {before[3]}. Have its firmware call "
                f"{function}, or give --change-scales if the firmware does not depend on them"
            )
    return ""


def have_other_steps(running: str, new: str) -> bool:
    """Return whether two `format_scales` differ in a step, and one has a step for each axis."""
    before = _find_steps(running)
    after = _find_steps(new)
    return bool(before and after) and before != after and "," in before + after


def _find_steps(text: str) -> str:
    """Return the steps of the first input's axes in a `format_scales` text, or else its scale.

    The result is empty for a scale of 0 or 1, which tells no step: an older image does not list the
    steps of an input that takes raw counts.
    """
    if step_sections := text.split("->")[2:]:
        return step_sections[0]
    scale = text.partition("@")[0]
    return "" if scale in ("0", "1") else scale


def _parse(text: str) -> list[tuple[str, int, str, str]]:
    """Return the side, the index on that side, the scale and the zero point of each tensor."""
    tensors = []
    for side, side_text in zip(("input", "output"), text.split("->"), strict=False):
        for index, tensor_text in enumerate(filter(None, side_text.split(","))):
            scale, _, zero = tensor_text.partition("@")
            tensors.append((side, index, scale, zero))
    return tensors


def _shortest_float32_text(scale: float) -> str:
    """Return the shortest decimal text that parses to the same float32 as `scale`."""
    for digits in range(1, 9):
        text = f"{scale:.{digits}g}"
        if struct.pack("f", float(text)) == struct.pack("f", scale):
            return text
    # Nine significant digits identify any float32.
    return f"{scale:.9g}"
