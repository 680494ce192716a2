"""Interprets the operations of an Ethos-U NPU command stream, one after the other.

Registers have Arm's names. IFM and IFM2 are the input feature maps, and OFM is the output one. OPA
and OPB are the two operands of an elementwise operation.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import reduce
from itertools import product

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.module.verify.ethos_u.commands import BadStream, Operation, UnsupportedCommand
from tinymlaas.module.verify.ethos_u.memory import Memory, element_dtype, zero_point
from tinymlaas.module.verify.ethos_u.output import (
    apply_activation,
    requantise,
    rounding_of,
    scale_and_shift,
)
from tinymlaas.module.verify.ethos_u.resizing import resize
from tinymlaas.module.verify.ethos_u.weights import decode_biases_and_scales, decode_weights

# The kinds of pooling and of elementwise operation, indexed by the operation's `mode`.
_POOLS = ("max", "average", "reduce sum", "sum", "none")
_ELEMENTWISE = ("mul", "add", "sub", "min", "max", "leaky relu", "abs", "clz", "shr", "shl")
_BINARY: dict[str, np.ufunc] = {
    "mul": np.multiply,
    "add": np.add,
    "sub": np.subtract,
    "min": np.minimum,
    "max": np.maximum,
    "shl": np.left_shift,
}
_SIDES = ("TOP", "BOTTOM", "LEFT", "RIGHT")
_NEAREST = 1  # IFM_UPSCALE: double the input by repeating elements, not by inserting zeros
_KEEP = 1  # a U85's accumulators begin with the previous sums, not with IFM2


def execute(operations: Sequence[Operation], regions: Sequence[bytes | bytearray]) -> None:
    """Interpret Ethos-U `operations` on the memory `regions` that the driver passes.

    Raises:
        BadStream: an operation contradicts itself or reaches beyond the regions.
        UnsupportedCommand: it needs what the interpreter does not know.
    """
    memory = Memory(regions)
    for op in operations:
        try:
            if op.kind == "DMA":
                memory.run_dma(op)
                continue
            compute = {"ELEMENTWISE": _elementwise, "RESIZE": resize}.get(
                op.kind, _convolve_or_pool
            )
            result = compute(op, memory)
            if result is not None:
                memory.write(op, apply_activation(op, np.broadcast_to(result, op.shape), memory))
        except (BadStream, UnsupportedCommand) as error:
            raise type(error)(f"{error} ({op.kind} at byte {op.offset})") from None


def _mode_name(op: Operation, names: Sequence[str]) -> str:
    if op.mode >= len(names):
        raise UnsupportedCommand(f"mode {op.mode} of this NPU operation")
    return names[op.mode]


def _convolve_or_pool(op: Operation, memory: Memory) -> Array | None:
    """Return the scaled result of a convolution or a pool; None if it stays in the accumulators."""
    sums = _pool(op, memory) if op.kind == "POOL" else _convolution(op, memory)
    if op.npu.is_u85:
        # This field says what the sums begin with: zero, the previous sums (`_KEEP`), or IFM2.
        accumulator_source = op.bits("ACC_FORMAT", 4, 2)
        if accumulator_source:
            earlier_sums = (
                memory.accumulators
                if accumulator_source == _KEEP
                else memory.read(op, "IFM2", op.shape)
            )
            if earlier_sums is None or earlier_sums.shape != sums.shape:
                raise BadStream(
                    "no operation has left it its accumulators, which this NPU step reuses"
                )
            is_max_pool = op.kind == "POOL" and _mode_name(op, _POOLS) == "max"
            sums = np.maximum(sums, earlier_sums) if is_max_pool else sums + earlier_sums
        memory.accumulators = sums
        # This bit says that the sums stay in the accumulators, and nothing is written.
        if op.bits("ACC_FORMAT", 6, 1):
            return None
    elif op.bits("ACC_FORMAT") > 1:
        raise UnsupportedCommand("an NPU operation that adds up its products as 16-bit floats")
    # This bit selects one scale for all channels, in place of a bias and a scale for each.
    if op.bits("OFM_PRECISION", 8, 1):
        return requantise(op, sums)
    bias, scale, shift = decode_biases_and_scales(op, memory)
    return scale_and_shift(sums + bias, scale, shift, rounding_of(op))


def _read_input(op: Operation, memory: Memory, depth: int) -> Array:
    """Read an NPU operation's unpadded input, whose size is derived from the output's."""
    top, bottom, left, right = (op.bits(f"PAD_{side}") for side in _SIDES)
    height = (op.shape[0] - 1) * op.stride[0] + op.size("KERNEL_HEIGHT") - top - bottom
    width = (op.shape[1] - 1) * op.stride[1] + op.size("KERNEL_WIDTH") - left - right
    if min(height, width) < 1:
        raise UnsupportedCommand(
            "a window of padding alone, which reads no element of the NPU's input"
        )
    doubling = op.bits("IFM_UPSCALE")
    if not doubling:
        return memory.read(op, "IFM", (height, width, depth))
    small = memory.read(op, "IFM", (-(-height // 2), -(-width // 2), depth))
    image = small.repeat(2, axis=0).repeat(2, axis=1)[:height, :width]
    if doubling != _NEAREST:
        image[1::2] = image[:, 1::2] = 0
    return image


def _inputs_per_kernel_tap(op: Operation, image: Array, padding: int = 0) -> Iterator[Array]:
    """Yield, for each kernel tap, the input values that it covers at every output position."""
    top, bottom, left, right = (op.bits(f"PAD_{side}") for side in _SIDES)
    padded = np.pad(image, ((top, bottom), (left, right), (0, 0)), constant_values=padding)
    (height, width, _) = op.shape
    (down, across) = op.stride
    (gap_y, gap_x) = op.dilation
    for y, x in product(*map(range, op.kernel)):
        yield padded[y * gap_y :: down, x * gap_x :: across][:height, :width]


def _convolution(op: Operation, memory: Memory) -> Array:
    """Return a convolution's sums of products as (height, width, channels), without the bias."""
    if op.mode:  # the weights are IFM2, and no constants
        return _multiply_matrices(op, memory)
    weights = decode_weights(op, memory)
    depthwise = op.kind == "DEPTHWISE"
    # Doubles hold sums of 48 bits exactly, and NumPy multiplies their matrices much faster.
    image = _read_input(op, memory, weights.shape[0 if depthwise else 3]).astype(np.float64)
    # The weights are OHWI. They become one matrix of (inputs, outputs) for each kernel position.
    taps = weights.reshape(len(weights), -1, weights.shape[3]).transpose(1, 2, 0)
    sums = np.zeros(op.shape)
    for window, tap in zip(_inputs_per_kernel_tap(op, image), taps, strict=True):
        sums += window * tap[0] if depthwise else window @ tap.astype(np.float64)
    return sums.astype(np.int64)


def _multiply_matrices(op: Operation, memory: Memory) -> Array:
    """Return the product of IFM and IFM2, which has one column of weights for each channel."""
    height, _, channels = op.shape
    if not op.npu.is_u85 or op.kind != "CONV" or (height, *op.kernel) != (1, 1, 1):
        raise UnsupportedCommand("weights that are a feature map, in more than a matrix product")
    depth = op.size("IFM_DEPTH")
    (weights,) = memory.read(op, "IFM2", (1, channels, depth))
    return np.asarray(_read_input(op, memory, depth) @ weights.T)


def _pool(op: Operation, memory: Memory) -> Array:
    """Return a pool's result before scaling; before the U85, an average is still a sum here."""
    mode = _mode_name(op, _POOLS)
    if mode == "none":
        return np.zeros(op.shape, np.int64)
    image = _read_input(op, memory, op.size("IFM_DEPTH" if mode == "reduce sum" else "OFM_DEPTH"))
    if mode == "max":
        return reduce(np.maximum, _inputs_per_kernel_tap(op, image, -(1 << 62)))
    sums = np.asarray(sum(_inputs_per_kernel_tap(op, image)))
    if mode == "reduce sum":
        return np.asarray(sums.sum(axis=2, keepdims=True))
    if mode == "average" and op.npu.is_u85:  # TOSA's AVG_POOL2D: halves go away from zero
        counts = sum(_inputs_per_kernel_tap(op, np.ones_like(image)))
        return np.asarray(np.sign(sums) * ((2 * np.abs(sums) + counts) // (2 * counts)))
    if mode == "average" and any(op.bits(f"PAD_{side}") for side in _SIDES):
        raise UnsupportedCommand("how the NPU divides in an average pool with padding")
    return sums


def _read_operand(op: Operation, memory: Memory, name: str) -> Array:
    """Read the operand IFM or IFM2 of an elementwise operation, with size 1 on broadcast axes.

    The lowest three bits of its broadcast register mark those axes. Another bit says that the
    operand is the register SCALAR.
    """
    broadcast = op.bits(f"{name}_BROADCAST") if op.npu.is_u85 or name == "IFM2" else 0
    if broadcast & (8 if op.npu.is_u85 else 128):
        dtype = element_dtype(op, name)
        value = op.read_int("SCALAR", 32 if op.npu.is_u85 else 16, signed=dtype.kind == "i")
        zero = zero_point(op, name)
        return np.full((1, 1, 1), value - zero if dtype.itemsize < 4 else value)
    shape = [1 if broadcast >> axis & 1 else size for axis, size in enumerate(op.shape)]
    return memory.read(op, name, shape)


def _elementwise(op: Operation, memory: Memory) -> Array:
    """Return the scaled result of an elementwise operation, before its activation."""
    mode = _mode_name(op, _ELEMENTWISE)
    a = _read_operand(op, memory, "IFM")
    if mode == "clz":
        # Count the leading zeros of 32 bits. The exponent from `frexp` is a number's bit length.
        return np.asarray(32 - np.frexp(a & 0xFFFFFFFF)[1], np.int64)
    if mode == "abs":
        return requantise(op, np.abs(requantise(op, a, "OPA") if op.npu.is_u85 else a))
    if mode == "leaky relu" and op.npu.is_u85:
        return np.where(a < 0, requantise(op, a, "OPB"), requantise(op, a, "OPA"))
    if mode == "leaky relu":
        return np.where(a < 0, requantise(op, a), a)
    return _binary_elementwise(op, mode, a, _read_operand(op, memory, "IFM2"))


def _binary_elementwise(op: Operation, mode: str, a: Array, b: Array) -> Array:
    """Combine the operands `a` and `b` by `mode`, with the scaling before and after it."""
    # This bit reverses the order of the operands.
    if not op.npu.is_u85 and op.bits("IFM2_BROADCAST", 6, 1):
        a, b = b, a
    if mode == "shr":
        return scale_and_shift(np.broadcast_to(a, op.shape), 1, b & 63, rounding_of(op))
    if op.npu.is_u85 and mode not in ("mul", "shl"):
        a = requantise(op, a, "OPA")
        b = requantise(op, b, "OPB")
    elif mode in ("add", "sub"):
        a, b = _rescale_add_operands(op, a, b)
    result: Array = _BINARY[mode](a, b)
    # Bit 8 says that the result is scaled by OFM_SCALE.
    if mode == "shl" or not op.bits("OFM_PRECISION", 8, 1):
        return result
    if element_dtype(op, "IFM").itemsize == 4 and (mode == "mul" or not op.npu.is_u85):
        # With these 32-bit operands only the shift of OFM_SCALE applies, and not its multiplier.
        return scale_and_shift(result, 1, op.bits("OFM_SCALE", 32, 6), rounding_of(op))
    return requantise(op, result)


def _rescale_add_operands(op: Operation, a: Array, b: Array) -> tuple[Array, Array]:
    """Rescale both operands of an NPU addition to a common scale.

    Either both get a 16-bit factor, or one gets a 32-bit factor and the other TFLite's fixed shift.
    """
    # Mode 0 gives both a 16-bit factor. Mode 1 gives `a` the 32-bit factor, and any other `b`.
    mode = op.bits("IFM_PRECISION", 8, 2)
    size = element_dtype(op, "IFM").itemsize
    if size == 4:
        return a, b
    if mode == 0:
        return a * op.bits("OPA_SCALE", 0, 16), b * op.bits("OPB_SCALE", 0, 16)
    # TFLite's ADD shifts its operands left by 20 bits for int8, and by 15 for int16.
    shift = 20 if size == 1 else 15
    if mode == 1:
        return requantise(op, a, "OPA", shift), b << shift - 1
    return a << shift - 1, requantise(op, b, "OPA", shift)
