"""The NPU's output unit: scaling with its ways to round, zero point, limits and lookup tables.

A register ``<name>_SCALE`` has its multiplier in bits 0-31 and its shift in bits 32-37. On a U85,
bits 38-42 move the first of two roundings (`early`), and bits 45-47 are the rounding mode. OFM is
the output feature map.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.module.verify.ethos_u.commands import Operation, UnsupportedCommand
from tinymlaas.module.verify.ethos_u.memory import Memory, element_dtype, zero_point

# The rounding modes, indexed by their number in a register. "natural" rounds halves up, and
# "symmetric" away from zero.
_ROUNDINGS = ("double", "to zero", "natural")
_U85_ROUNDINGS = ("double", "natural", "double up", "symmetric", "to zero", "down")
_FIRST_TABLE = 16  # before the U85, the activation function 16 + n is the lookup table n
# The NumPy type that a result is limited to before its table, by bits 12-15 of ACTIVATION.
_FORCED_TYPES = {2: "u1", 3: "i1", 5: "i2"}
# The U85's activation functions that are lookup tables, each with the NumPy type of its index.
_U85_TABLES = {1: "u1", 4: "i1", 5: "i1", 7: "i1", 8: "i2", 9: "i2"}


def rounding_of(op: Operation, name: str = "OFM") -> str:
    """Return the NPU's rounding mode for scaling its output, or its operand OPA or OPB."""
    if op.npu.is_u85:
        names = list(_U85_ROUNDINGS)
        mode = op.bits(f"{name}_SCALE", 45, 3)
    else:
        register = "OFM_PRECISION" if name == "OFM" else "IFM_PRECISION"
        names = list(_ROUNDINGS)
        mode = op.bits(register, 14, 2)
    if mode >= len(names):
        raise UnsupportedCommand(f"rounding mode {mode} of the NPU")
    return names[mode]


def scale_and_shift(
    values: Array, scale: Array | int, shift: Array | int, rounding: str, early: int = 0
) -> Array:
    """Return `values` × `scale` / 2^`shift`.

    Double rounding is TFLite's: first at bit 31 − `early`, then at the last.
    """
    shifts = np.asarray(shift)
    if int(np.abs(values).max()) * int(np.max(scale)) >= 1 << 62 or shifts.max() > 62:
        # Python's integers cannot overflow, as int64 would here.
        values = values.astype(object)
        shifts = shifts.astype(object)
    exact = values * scale
    half = (1 << shifts) >> 1
    negative = (exact < 0).astype(np.int64)
    # The final shift rounds down, so each mode first adds the offset that gives its own rounding.
    if rounding.startswith("double"):
        sign = 1 if rounding == "double up" else 1 - 2 * negative
        exact += half + (shifts > 31 - early) * sign * (1 << 30 - early)
    elif rounding == "natural":
        exact += half
    elif rounding == "symmetric":
        exact += half - negative * (shifts > 0)
    elif rounding == "to zero":
        exact += negative * ((1 << shifts) - 1)
    return np.asarray(np.clip(exact >> shifts, -(1 << 62), 1 << 62), np.int64)


def requantise(op: Operation, values: Array, name: str = "OFM", early: int = 0) -> Array:
    """Requantise `values` with the multiplier and shift in the NPU's ``<name>_SCALE``."""
    register = f"{name}_SCALE"
    early = op.bits(register, 38, 5) if op.npu.is_u85 else early
    return scale_and_shift(
        values, op.bits(register), op.bits(register, 32, 6), rounding_of(op, name), early
    )


def apply_activation(op: Operation, values: Array, memory: Memory) -> Array:
    """Apply the NPU's output zero point, clamping and activation lookup table to `values`."""
    output_type = element_dtype(op, "OFM")
    index_type, table_start = _lookup_table_settings(op)
    clamped_type = np.dtype(index_type or output_type)
    if clamped_type.itemsize < 4:
        values = values + zero_point(op, "OFM")
    # On a U85, bit 12 switches the clamping off.
    is_clamped = not op.bits("ACTIVATION", 12, 1) if op.npu.is_u85 else clamped_type.itemsize < 4
    if is_clamped:
        signed = clamped_type.kind == "i"
        low, high = (op.read_int(f"ACTIVATION_{end}", 16, signed=signed) for end in ("MIN", "MAX"))
        values = np.clip(values, low, high)
    values = np.clip(values, np.iinfo(clamped_type).min, np.iinfo(clamped_type).max)
    if index_type is None:
        return values
    table_indices = values - np.iinfo(clamped_type).min
    if clamped_type.itemsize == 1:
        return np.asarray(memory.read_table(table_start, 256, output_type)[table_indices])
    # A table for 16 bits has 512 pairs of base and slope. The upper 9 bits of a value choose the
    # pair, and the lower 7 interpolate.
    base, slope = (
        memory.read_table(table_start, 1024, np.dtype("<i2"))
        .reshape(-1, 2)
        .T[:, table_indices >> 7]
    )
    interpolated = (base << 7) + slope * (table_indices & 127)
    return np.asarray(interpolated if output_type.itemsize == 4 else interpolated + 64 >> 7)


def _lookup_table_settings(op: Operation) -> tuple[str | None, int]:
    """Return the index type and the offset of an NPU operation's lookup table, if any."""
    function = op.bits("ACTIVATION", 0, 5)
    stored = element_dtype(op, "OFM")
    forced = 0 if op.npu.is_u85 else op.bits("ACTIVATION", 12, 4)
    if not function and not forced:
        return None, 0
    if op.npu.is_u85 and function in _U85_TABLES:
        return _U85_TABLES[function], op.bits("ACTIVATION", 5, 3) * 256 * stored.itemsize
    if not op.npu.is_u85 and function >= _FIRST_TABLE:
        return _FORCED_TYPES.get(forced, stored.str), (function - _FIRST_TABLE) * 256
    raise UnsupportedCommand(f"the NPU's built-in activation {function}")
