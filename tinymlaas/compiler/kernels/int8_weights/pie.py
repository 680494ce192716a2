"""Writes the assembly that multiplies int8 weights by 16-bit inputs on the ESP32-S3's vector unit.

The unit multiplies bytes and has one accumulator. So each row of weights is read twice: for the
high bytes of the inputs, and then, from the cache, for their low bytes.
"""

from __future__ import annotations

from tinymlaas.compiler.kernels.common.pie.assembly import repeat, write_statement

_MAC = "ee.vmulas.s8.accx.ld.ip"


def write_sums(*, has_pairs: bool, has_odd_tile: bool, shift: int) -> str:
    """Return the inline assembly that computes each weight row's dot product with the inputs.

    A row is read in tiles of 16 weights. `has_pairs` adds a loop that takes two tiles at a time,
    and `has_odd_tile` a last single tile. Each sum is shifted right by `shift`.
    """
    row = []
    # The first pass sums the inputs' high bytes into a12, and the second their low bytes into a13.
    for offset, result in ((0, "a12"), (16, "a13")):
        # A load must be two instructions ahead of its use, so two sets of registers take turns.
        row += ["mov a9, a3", f"addi a10, a2, {offset}"]
        row += ["ee.vld.128.ip q0, a9, 16", "ee.vld.128.ip q2, a10, 32"]
        row += ["ee.vld.128.ip q1, a9, 16", "ee.zero.accx"]
        if has_pairs:
            pair = ["ee.vld.128.ip q3, a10, 32", f"{_MAC} q0, a9, 16, q0, q2"]
            pair += ["ee.vld.128.ip q2, a10, 32", f"{_MAC} q1, a9, 16, q1, q3"]
            row += repeat("a6", pair)
        if has_odd_tile:
            row.append(f"{_MAC} q0, a9, 16, q0, q2")
        row.append(f"ee.srs.accx {result}, a8, 0")
    # The sum is (256 × high + low) >> shift. a3 moves on to the next row of weights.
    row += [f"slli a12, a12, {8 - shift}", "add a3, a3, a11"]
    if shift:
        row.append(f"srai a13, a13, {shift}")
    row += ["add a12, a12, a13", "s32i a12, a4, 0", "addi a4, a4, 4"]
    return write_statement(
        repeat("a5", row),
        a2="inputs",
        a3="w",
        a4="sums",
        a5="sums_end - sums",
        a6="tiles >> 1",
        a8=0,  # the accumulator's shift
        a9=0,  # the next weights
        a10=0,  # the next inputs
        a11="16 * tiles",
        a12=0,  # the sum for the high bytes
        a13=0,  # the sum for the low bytes
    )
