"""What the kernels for the ESP32-P4's vector unit share: assembly, copies and rescaling.

They use only such state of the unit as ESP-IDF keeps at a task switch: the 16 sums of QACC,
and the vector registers other than q3. Its version 5.5 damages XACC and SAR, and does not
save the rounding mode. So sums are rescaled in scalar code.

QACC is the unit's accumulator with a sum for each lane, XACC the one for a whole dot product, and
SAR its shift register. The instructions have several encodings, which are listed in `VERSIONS`.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache

from tinymlaas.compiler.kernels.common.code import Snippet
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.pie.assembly import SWITCH, write_statement
from tinymlaas.compiler.kernels.common.pie.rescale import RESCALE
from tinymlaas.compiler.kernels.common.snippets import types_snippet
from tinymlaas.compiler.kernels.common.templates import render_shared
from tinymlaas.compiler.layers import Requantisation
from tinymlaas.compiler.packers.p4_pie import LANES
from tinymlaas.compiler.packers.pie import PLAIN_SHIFT, VECTOR_BYTES
from tinymlaas.targets.p4_pie_instructions import PREFIX, VERSIONS, encode_p4_pie

SUM_BYTES = 4 * LANES  # of a pixel, in scratch
STORE_SUMS = tuple(f"esp.st.qacc.{part}.128.ip a2, 16" for part in ("l.l", "l.h", "h.l", "h.h"))
"""Stores the 16 sums as words at a2, and advances it."""
LIBRARY = ("nn_support.h",)


@cache
def base_snippets() -> tuple[Snippet, ...]:
    """Return the C that all vector kernels need: types, and macros that choose the assembly."""
    return types_snippet(), render_shared("common/pie/fast_p4_switch.c.j2", SWITCH)


def write_statements(lines: Sequence[str], **registers: object) -> str:
    """Return C that runs the assembly `lines` in the chip's encoding, and then returns.

    If the build does not know the chip's encoding, the C after it runs instead. `registers` are
    those of `write_statement`; vector instructions can use a0 to a5.
    """

    def encode(line: str, version: int) -> str:
        if not line.startswith(PREFIX):
            return line
        return f".word {encode_p4_pie(line, version):#010x} # {line}"

    branches = (
        f"  if (TK_PIE_VERSION == {version}) {{\n"
        f"{write_statement([encode(line, version) for line in lines], **registers)}\n"
        "  return;\n  }"
        for version in VERSIONS
    )
    return "\n".join(branches)


def repeat(count: str, body: Sequence[str]) -> list[str]:
    """Return an assembly loop around `body`, which counts the register `count` down to 0.

    The chip's hardware loops have an erratum at a task switch, and would save only two cycles.
    """
    # The label differs from those of the loops within the body.
    label = 1 + sum(line.endswith(":") for line in body)
    return [f"{label}:", *body, f"addi {count}, {count}, -1", f"bnez {count}, {label}b"]


def choose_alignment(channels: int) -> int:
    """Return the alignment of tensors with which a kernel copies its inputs fastest."""
    return 4 if channels % VECTOR_BYTES else VECTOR_BYTES


@cache
def copy_snippet() -> Snippet:
    """Return the C of ``tk_pie_copy``, which copies runs of bytes into whole vectors."""
    lines = repeat("a2", ["esp.vld.128.xp q0, a0, a3", "esp.vst.128.xp q0, a1, a4"])
    statement = write_statements(lines, a0="from", a1="to", a2="count", a3="step", a4="to_step")
    return render_shared("common/pie/fast_p4_copy.c.j2", "tk_pie_copy", statement=statement)


def rescale_snippets(quant: Requantisation, context: KernelContext) -> tuple[Snippet, ...]:
    """Return the C that rescales and stores sums. The last snippet is the function to call.

    If the activation clamps at the zero point, as ReLU does, negative sums are not multiplied.
    """
    signed = context.updatable or quant.activation_min < quant.output_zero_point
    name = RESCALE if signed else f"{RESCALE}_relu"
    return (
        render_shared(
            "common/pie/fast_p4_rescale_plain.c.j2", f"{RESCALE}_plain", plain=PLAIN_SHIFT
        ),
        render_shared("common/pie/fast_p4_rescale.c.j2", name, signed=signed),
    )
