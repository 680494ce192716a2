"""Generates ``NAME_boxes``, the inline C function that decodes an object detector's outputs."""

from __future__ import annotations

import re
from collections.abc import Sequence
from math import e, log2
from typing import Any

from tinymlaas.contract.models.box_layout import (
    EXP_COEFFICIENTS,
    MAX_CLASS_NUMBER,
    MAX_COORDINATE,
    MAX_EXPONENT,
    PERCENT,
    BoxLayout,
    RawHeads,
)
from tinymlaas.contract.models.head_description import unpack_anchors
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.module.toolchain.c_templates import render_c

BATCH = 32
"""The candidates that one pass over the output sorts. Each takes eight bytes of stack."""
STACK_BYTES = 768
"""The bound that the header states, and that verification checks. A Cortex-M0 takes about 570."""


def boxes_code(name: str, outputs: Sequence[TensorSpec], layout: BoxLayout | None) -> str:
    """Return the decoder for a module's C header; empty without a `layout`."""
    if layout is None:
        return ""
    # The names come from the model: they must not end the comment that contains them.
    safe_names = [re.sub(r"[^A-Za-z0-9_.:;,\-]", "_", output.name) for output in outputs]
    description = layout.describe(safe_names).replace("×", " x ")
    return render_c(
        "c_boxes.h.j2",
        name,
        layout=layout,
        description=f"{description[0].upper()}{description[1:]}.",
        specs=outputs,
        float_outputs=[index for index, spec in enumerate(outputs) if spec.dtype is DType.FLOAT32],
        batch=BATCH,
        stack_bytes=STACK_BYTES,
        max_class=MAX_CLASS_NUMBER,
        max_coordinate=MAX_COORDINATE,
        percent=PERCENT,
        **_list_head_inputs(layout.heads) if layout.heads else {},
    )


def _list_head_inputs(heads: RawHeads) -> dict[str, Any]:
    """Return the further inputs of the template that reads raw heads."""
    indices = {value: index for index, value in enumerate(heads.anchor_values)}
    table = unpack_anchors(heads.packed_anchors)
    return {
        "anchor_values": list(indices),
        "anchor_rows": [[indices[value] for value in anchor] for anchor in table],
        "max_exponent": MAX_EXPONENT,
        "exp_coefficients": EXP_COEFFICIENTS,
        "log2_e": log2(e),
    }
