"""The resizing unit of an Ethos-U85, which computes TOSA's RESIZE.

Along each axis, output `i` lies at the input position (i × step + offset) / scale. The registers
are as `GenerateResizeOp` writes them, in Vela's ethos_u85_register_cs_generator.cpp.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.module.verify.ethos_u.commands import Operation, UnsupportedCommand
from tinymlaas.module.verify.ethos_u.memory import Memory
from tinymlaas.module.verify.ethos_u.output import requantise

_BILINEAR = 0
_NEAREST = 2
_FRACTION_BITS = 16  # of the result, before it is scaled


def resize(op: Operation, memory: Memory) -> Array:
    """Return the scaled result of a resize, before its activation."""
    if op.mode not in (_BILINEAR, _NEAREST):
        raise UnsupportedCommand(f"mode {op.mode} of the NPU's resizing")
    # The kernel's registers hold the size of the input.
    shape = op.size("KERNEL_HEIGHT"), op.size("KERNEL_WIDTH"), op.size("OFM_DEPTH")
    image = memory.read(op, "IFM", shape)
    for axis, name in enumerate(("RESIZE_Y", "RESIZE_X")):
        image = _resize_axis(op, image, axis, name)
    return requantise(op, image << _FRACTION_BITS)


def _resize_axis(op: Operation, image: Array, axis: int, name: str) -> Array:
    """Resize one axis. A bilinear result is not divided by the scale."""
    scale = op.size(f"{name}_SCALE")
    # The step is stored as whole input elements, and a remainder.
    step = op.bits(f"{name}_STEP", 32, 4) * scale + op.bits(f"{name}_STEP", 0, 11)
    positions = np.arange(op.shape[axis]) * step + op.read_int(f"{name}_OFFSET", 12)
    indices, fractions = np.divmod(positions, scale)
    if op.mode == _NEAREST:
        return image.take(indices + (2 * fractions >= scale), axis, mode="clip")
    before, after = (image.take(indices + offset, axis, mode="clip") for offset in (0, 1))
    weights = fractions.reshape(-1, *[1] * (2 - axis))
    return np.asarray(before * (scale - weights) + after * weights)
