"""Places the constants of an updatable module in one block, and records how they were made.

An *updatable* module can take retrained weights without new code. A *packer* is the function that
makes a kernel's arrays from a layer or tensor, which its *path* names, such as ``l3`` or ``t5``.
The stored key of a path is ``place``. *Fixed* constants do not depend on the training, and stay out
of the block.

The bytes between arrays are zero. Tensors are numbered in the order of first use.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from tinymlaas.compiler.kernels.common.code import Constant
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.layers.steps import Program
from tinymlaas.compiler.updatable.architecture import describe_interface, describe_layer, list_steps
from tinymlaas.compiler.updatable.encoder import encode_constants
from tinymlaas.contract.errors import Failure
from tinymlaas.contract.module.weights_layout import (
    CONSTANTS_ALIGNMENT,
    PackedArrays,
    StoredArray,
    WeightsLayout,
)

# A layer's constants begin with its function's name. Those of a tensor end with its number.
_PATH = re.compile(r"((?:_l\d+)*)(?:_tensor(\d+))?")


@dataclass(frozen=True)
class Block:
    """The replaceable constants of an updatable module, joined into the bytes `content`.

    `offsets` maps each constant's C name to its position in those bytes.
    """

    layout: WeightsLayout
    offsets: Mapping[str, int]
    content: bytes


def lay_out_block(
    program: Program, entry: str, constants: Iterable[Constant], options: Mapping[str, str]
) -> Block:
    """Join an updatable module's `constants` into one aligned block, and record its layout.

    Fixed constants are left out. `entry` is the prefix of the constants' C names. The compiler's
    `options` are recorded in the layout.

    Raises:
        Failure: the encoder would not give a kernel the constants that it was written with.
    """
    offsets = dict[str, int]()
    content = bytearray()
    # The arrays of each packer's call, by (path, packer, parameters as JSON).
    packed: dict[tuple[str, str, str], dict[str, StoredArray]] = {}
    for constant in constants:
        if constant.fixed:
            continue
        data = constant.data
        packing = constant.packing
        match = _PATH.match(constant.name, len(entry))
        if packing is None or match is None:
            raise Failure(
                f"the constant {constant.name} of an updatable module has no packer. "
                "Please report this bug"
            )
        path = (match[1] + (f"_t{match[2]}" if match[2] else "")).lstrip("_")
        arrays = packed.setdefault((path, packing.packer, packing.parameters), {})
        if packing.key not in arrays:
            # A `paired` constant is read two words at a time. A `lined` one begins a cache line.
            alignments = (
                constant.alignment,
                data.itemsize,
                8 * constant.paired,
                16 * constant.lined,
            )
            start = round_up(len(content), min(max(alignments), CONSTANTS_ALIGNMENT))
            content += bytes(start - len(content))
            content += data.astype(data.dtype.newbyteorder("<")).tobytes()
            arrays[packing.key] = StoredArray(offset=start, dtype=str(data.dtype), count=data.size)
        offsets[constant.name] = arrays[packing.key].offset
    content += bytes(round_up(len(content) or 1, CONSTANTS_ALIGNMENT) - len(content))
    layout = WeightsLayout(
        options=dict(options),
        interface=describe_interface(program),
        layers=tuple(
            describe_layer(path, owner, step) for path, owner, step in list_steps(program)
        ),
        packed=tuple(
            PackedArrays(place=path, packer=packer, parameters=json.loads(text), arrays=arrays)
            for (path, packer, text), arrays in packed.items()
        ),
        size=len(content),
    )
    if encode_constants(layout, program) != content:
        raise Failure(
            "internal error: a weight packer does not reproduce the constants that its kernel was "
            "written with. Please report this bug"
        )
    return Block(layout, offsets, bytes(content))
