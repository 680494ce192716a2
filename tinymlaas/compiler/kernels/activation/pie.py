"""Lookup tables of int8 on the vector unit of an ESP32-S3 or P4, at one entry an instruction.

PIE is Espressif's name for that unit. Its instructions begin with ``ee.``, and q0 to q7 are its
registers of 16 bytes.
"""

from __future__ import annotations

from functools import cache
from itertools import product

from tinymlaas.compiler.kernels.activation.table import skip_if_identity
from tinymlaas.compiler.kernels.common.code import KernelCode, Snippet, body_of
from tinymlaas.compiler.kernels.common.context import FEW_ELEMENTS, KernelContext
from tinymlaas.compiler.kernels.common.pie.assembly import (
    FIND_TABLE_BASE,
    load_unaligned,
    vector_constants,
)
from tinymlaas.compiler.kernels.common.pie.units import Unit
from tinymlaas.compiler.kernels.common.templates import render_shared
from tinymlaas.compiler.layers import LutLayer
from tinymlaas.compiler.packers.int8_elements import pack_table_by_byte
from tinymlaas.compiler.packers.pie import VECTOR_BYTES

# A tensor with fewer elements is left to another kernel.
_MIN_SIZE = 256
# The table is spread out in scratch, with a 32-bit word for each of its 256 entries.
_SCRATCH_BYTES = 4 * 256


def look_up(layer: LutLayer, function: str, context: KernelContext) -> KernelCode | None:
    """Return the kernel, or None if it is unsuited or over the budget."""
    if layer.size < _MIN_SIZE:
        return context.decline(FEW_ELEMENTS)
    if context.budget.max_bytes < _SCRATCH_BYTES:
        return None
    unit = Unit.of(context)
    (table,) = vector_constants(function, pack_table_by_byte, layer, context)
    code = KernelCode(
        function,
        body_of([f"tk_pie_look_up(in, out, {layer.size}, {table.name}, scratch);"]),
        (table,),
        scratch_bytes=_SCRATCH_BYTES,
        snippets=(*unit.base_snippets(), _look_up_snippet(unit)),
        alignment=4 if unit is Unit.S3 else VECTOR_BYTES,
        in_place=True,
    )
    return skip_if_identity(code, layer, context)


@cache
def _look_up_snippet(unit: Unit) -> Snippet:
    """Return the C function that spreads the table into words, and then looks up the inputs."""
    # Only the low byte of a word counts, so the others may hold anything.
    # Each turn spreads 16 entries over four vectors; a11 counts the 16 turns.
    spread = ["ee.vld.128.ip q0, a5, 16", "ee.vzip.8 q0, q2", "ee.vzip.16 q0, q1"]
    spread += ["ee.vzip.16 q2, q3", *(f"ee.vst.128.ip q{n}, a6, 16" for n in range(4))]
    # Widen 16 inputs to unsigned 16-bit indices in q0 and q1. Each `ldxq` loads one table word
    # into a lane of q2 to q5, from the base in a10. Unzipping then keeps the words' low bytes.
    if unit is Unit.S3:
        *loads, align = load_unaligned("a2", "a8", "a9", spare="q2")
        vector = [*loads, "ee.zero.q q1", align, "ee.vzip.8 q0, q1"]
    else:
        vector = ["ee.vld.128.ip q0, a2, 16", "ee.zero.q q1", "ee.vzip.8 q0, q1"]
    for lane, quarter in product(range(4), repeat=2):
        half, index = divmod(4 * quarter + lane, 8)
        vector.append(f"ee.ldxq.32 q{2 + quarter}, q{half}, a10, {lane}, {index}")
    vector += ["ee.vunzip.16 q2, q3", "ee.vunzip.16 q4, q5", "ee.vunzip.8 q2, q4"]
    vector.append("ee.vst.128.ip q2, a3, 16")
    find_base = FIND_TABLE_BASE if unit is Unit.S3 else ["mov a10, a6"]
    lines = [*find_base, *unit.repeat("a11", spread), *unit.repeat("a4", vector)]
    registers = {"a2": "in", "a3": "out", "a4": "vectors", "a5": "table", "a6": "words"}
    # a8 and a9 are the two steps of an unaligned load, which together advance by 16 bytes.
    statement = unit.write_statement(lines, **registers, a8=15, a9=1, a10=0, a11=16)
    return render_shared("activation/fast_pie_table.c.j2", "tk_pie_look_up", statement=statement)
