"""Interprets the operations of an Ethos-U NPU command stream, one after the other."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import reduce
from itertools import product

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.verify.ethos_u.commands import BadStream, Operation, Unknown
from tinymlaas.verify.ethos_u.memory import Memory, element, zero_point
from tinymlaas.verify.ethos_u.output import activated, by_register, rounding_of, scaled
from tinymlaas.verify.ethos_u.weights import scales_of, weights_of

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
_NEAREST = 1  # of the ways to double an input; the other inserts zeros
_KEEP = 1  # of what the accumulators of a U85 may begin with; the other is IFM2


def execute(operations: Sequence[Operation], regions: Sequence[bytes | bytearray]) -> None:
    """Interpret Ethos-U `operations` on the memory `regions` that the driver passes.

    Raises:
        BadStream: an operation contradicts itself or reaches beyond the regions.
        Unknown: it needs what the interpreter does not know.
    """
    memory = Memory(regions)
    for op in operations:
        try:
            if op.kind == "DMA":
                memory.transfer(op)
                continue
            result = (_elementwise if op.kind == "ELEMENTWISE" else _accumulated)(op, memory)
            if result is not None:
                memory.write(op, activated(op, np.broadcast_to(result, op.shape), memory))
        except (BadStream, Unknown) as error:
            raise type(error)(f"{error} ({op.kind} at byte {op.offset})") from None


def _mode(op: Operation, names: Sequence[str]) -> str:
    if op.mode >= len(names):
        raise Unknown(f"mode {op.mode} of this NPU operation")
    return names[op.mode]


def _accumulated(op: Operation, memory: Memory) -> Array | None:
    """Return the scaled result of a convolution or a pool; None if it stays in the accumulators."""
    sums = _pool(op, memory) if op.kind == "POOL" else _convolution(op, memory)
    if op.npu.u85:
        start = op.bits("ACC_FORMAT", 4, 2)
        if start:
            kept = memory.accumulators if start == _KEEP else memory.read(op, "IFM2", op.shape)
            if kept is None or kept.shape != sums.shape:
                raise BadStream(
                    "no operation has left it its accumulators, which this NPU step reuses"
                )
            largest = op.kind == "POOL" and _mode(op, _POOLS) == "max"
            sums = np.maximum(sums, kept) if largest else sums + kept
        memory.accumulators = sums
        if op.bits("ACC_FORMAT", 6, 1):
            return None
    elif op.bits("ACC_FORMAT") > 1:
        raise Unknown("an NPU operation that adds up its products as 16-bit floats")
    if op.bits("OFM_PRECISION", 8, 1):
        return by_register(op, sums)
    bias, scale, shift = scales_of(op, memory)
    return scaled(sums + bias, scale, shift, rounding_of(op))


def _image(op: Operation, memory: Memory, depth: int) -> Array:
    """Read an NPU operation's unpadded input, whose size is derived from the output's."""
    top, bottom, left, right = (op.bits(f"PAD_{side}") for side in _SIDES)
    height = (op.shape[0] - 1) * op.stride[0] + op.size("KERNEL_HEIGHT") - top - bottom
    width = (op.shape[1] - 1) * op.stride[1] + op.size("KERNEL_WIDTH") - left - right
    if min(height, width) < 1:
        raise Unknown("a window of padding alone, which reads no element of the NPU's input")
    doubling = op.bits("IFM_UPSCALE")
    if not doubling:
        return memory.read(op, "IFM", (height, width, depth))
    small = memory.read(op, "IFM", (-(-height // 2), -(-width // 2), depth))
    image = small.repeat(2, axis=0).repeat(2, axis=1)[:height, :width]
    if doubling != _NEAREST:
        image[1::2] = image[:, 1::2] = 0
    return image


def _windows(op: Operation, image: Array, padding: int = 0) -> Iterator[Array]:
    """Yield, for each kernel tap, the input values that it covers at every output position."""
    top, bottom, left, right = (op.bits(f"PAD_{side}") for side in _SIDES)
    padded = np.pad(image, ((top, bottom), (left, right), (0, 0)), constant_values=padding)
    (height, width, _), (down, across), (gap_y, gap_x) = op.shape, op.stride, op.dilation
    for y, x in product(*map(range, op.kernel)):
        yield padded[y * gap_y :: down, x * gap_x :: across][:height, :width]


def _convolution(op: Operation, memory: Memory) -> Array:
    if op.mode:
        raise Unknown("weights that are a feature map, and no constants, in an NPU convolution")
    weights, depthwise = weights_of(op, memory), op.kind == "DEPTHWISE"
    # Doubles hold sums of 48 bits exactly, and NumPy multiplies their matrices much faster.
    image = _image(op, memory, weights.shape[0 if depthwise else 3]).astype(np.float64)
    taps = weights.reshape(len(weights), -1, weights.shape[3]).transpose(1, 2, 0)
    sums = np.zeros(op.shape)
    for window, tap in zip(_windows(op, image), taps, strict=True):
        sums += window * tap[0] if depthwise else window @ tap.astype(np.float64)
    return sums.astype(np.int64)


def _pool(op: Operation, memory: Memory) -> Array:
    mode = _mode(op, _POOLS)
    if mode == "none":
        return np.zeros(op.shape, np.int64)
    image = _image(op, memory, op.size("IFM_DEPTH" if mode == "reduce sum" else "OFM_DEPTH"))
    if mode == "max":
        return reduce(np.maximum, _windows(op, image, -(1 << 62)))
    sums = np.asarray(sum(_windows(op, image)))
    if mode == "reduce sum":
        return np.asarray(sums.sum(axis=2, keepdims=True))
    if mode == "average" and op.npu.u85:  # TOSA's AVG_POOL2D: halves go away from zero
        counts = sum(_windows(op, np.ones_like(image)))
        return np.asarray(np.sign(sums) * ((2 * np.abs(sums) + counts) // (2 * counts)))
    if mode == "average" and any(op.bits(f"PAD_{side}") for side in _SIDES):
        raise Unknown("how the NPU divides in an average pool with padding")
    return sums


def _operand(op: Operation, memory: Memory, name: str) -> Array:
    spread = op.bits(f"{name}_BROADCAST") if op.npu.u85 or name == "IFM2" else 0
    if spread & (8 if op.npu.u85 else 128):
        dtype = element(op, name)
        value = op.number("SCALAR", 32 if op.npu.u85 else 16, signed=dtype.kind == "i")
        zero = zero_point(op, name)
        return np.full((1, 1, 1), value - zero if dtype.itemsize < 4 else value)
    shape = [1 if spread >> axis & 1 else size for axis, size in enumerate(op.shape)]
    return memory.read(op, name, shape)


def _elementwise(op: Operation, memory: Memory) -> Array:
    mode, a = _mode(op, _ELEMENTWISE), _operand(op, memory, "IFM")
    if mode == "clz":
        return np.asarray(32 - np.frexp(a & 0xFFFFFFFF)[1], np.int64)
    if mode == "abs":
        return by_register(op, np.abs(by_register(op, a, "OPA") if op.npu.u85 else a))
    if mode == "leaky relu" and op.npu.u85:
        return np.where(a < 0, by_register(op, a, "OPB"), by_register(op, a, "OPA"))
    if mode == "leaky relu":
        return np.where(a < 0, by_register(op, a), a)
    return _binary(op, mode, a, _operand(op, memory, "IFM2"))


def _binary(op: Operation, mode: str, a: Array, b: Array) -> Array:
    if not op.npu.u85 and op.bits("IFM2_BROADCAST", 6, 1):
        a, b = b, a
    if mode == "shr":
        return scaled(np.broadcast_to(a, op.shape), 1, b & 63, rounding_of(op))
    if op.npu.u85 and mode not in ("mul", "shl"):
        a, b = by_register(op, a, "OPA"), by_register(op, b, "OPB")
    elif mode in ("add", "sub"):
        a, b = _to_one_scale(op, a, b)
    result: Array = _BINARY[mode](a, b)
    if mode == "shl" or not op.bits("OFM_PRECISION", 8, 1):
        return result
    if element(op, "IFM").itemsize == 4 and (mode == "mul" or not op.npu.u85):
        return scaled(result, 1, op.bits("OFM_SCALE", 32, 6), rounding_of(op))  # only shifted
    return by_register(op, result)


def _to_one_scale(op: Operation, a: Array, b: Array) -> tuple[Array, Array]:
    """Rescale both operands of an NPU addition to a common scale.

    Either both get a 16-bit factor, or one gets a 32-bit factor and the other TFLite's fixed shift.
    """
    mode, size = op.bits("IFM_PRECISION", 8, 2), element(op, "IFM").itemsize
    if size == 4:
        return a, b
    if mode == 0:
        return a * op.bits("OPA_SCALE", 0, 16), b * op.bits("OPB_SCALE", 0, 16)
    shift = 20 if size == 1 else 15
    if mode == 1:
        return by_register(op, a, "OPA", shift), b << shift - 1
    return a << shift - 1, by_register(op, b, "OPA", shift)
