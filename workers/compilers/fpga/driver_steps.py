"""Derives the parameters of operators that run in the FPGA's C driver, as TFLM derives them."""

from __future__ import annotations

from dataclasses import dataclass
from math import prod

from tinymlaas.workers.compilers.fpga.scaling import to_fixed_point
from tinymlaas.workers.compilers.fpga.tflite_file import EngineRefusal, FileOperator

_MAX_CLASSES = 4095  # the sum of a softmax has 12 integer bits


@dataclass(frozen=True)
class DriverStep:
    """An operator that runs in the FPGA's C driver: its name, and arguments after the pointers."""

    name: str
    arguments: tuple[int | str, ...]


def make_driver_step(operator: FileOperator) -> DriverStep:
    """Return the FPGA driver's call for a QUANTIZE, DEQUANTIZE, SOFTMAX or LOGISTIC operator."""
    source = operator.input()
    output = operator.output
    name = operator.name
    size = prod(source.shape)
    # A tensor's `zero` is its zero point. QUANTIZE from int8 only changes the scale.
    if name == "QUANTIZE" and source.dtype == "int8":
        factor = to_fixed_point(source.scale / output.scale, max_shift=20)
        return DriverStep("REQUANTIZE", (size, source.zero, *factor, output.zero))
    if name in ("QUANTIZE", "DEQUANTIZE"):
        integers = output if name == "QUANTIZE" else source
        # The scale is written as a hexadecimal C float, which is exact.
        return DriverStep(name, (size, f"{integers.scale.hex()}f", integers.zero))
    if (output.scale, output.zero) != (1 / 256, -128):
        raise EngineRefusal("its output must have scale 1/256 and zero point -128")
    if name == "LOGISTIC":
        # The input becomes a fixed-point number with 4 integer and 27 fractional bits. The last
        # argument is the largest input magnitude that fits.
        multiplier, shift = to_fixed_point(source.scale * 2**27)
        if shift < 0:
            raise EngineRefusal(f"its input scale {source.scale:g} is too small")
        return DriverStep(name, (size, source.zero, multiplier, shift, (15 << 27) >> shift))
    # SOFTMAX: likewise, but with 5 integer and 26 fractional bits.
    real = operator.options.beta * source.scale * 2**26
    # The length of the last axis, or 1 for a scalar.
    classes = (1, *source.shape)[-1]
    if not real > 1 or classes > _MAX_CLASSES:
        raise EngineRefusal(
            f"its input scale is too small, or it has more than {_MAX_CLASSES} classes"
        )
    multiplier, shift = to_fixed_point(min(real, 2.0**31 - 1), max_shift=31)
    return DriverStep(name, (size // classes, classes, multiplier, shift, (31 << 26) >> shift))
