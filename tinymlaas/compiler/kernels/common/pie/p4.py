"""Turns vector assembly, as it is written for the ESP32-S3, into statements for the ESP32-P4.

The two units have almost the same instructions. But a kernel for the P4 may use only such state as
ESP-IDF keeps at a task switch: the accumulator QACC, which has a sum for each lane, and the vector
registers other than q3. ESP-IDF 5.5 damages the dot product's accumulator and the shift register.
No version saves the rounding mode, or what an unaligned address means, and other libraries set
both. So addresses are aligned, and a shift's low bits are cleared first, which leaves nothing to
round.

Lines that begin with ``esp.`` are the P4's own instructions. They only get their registers renamed.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from functools import cache

import numpy as np

from tinymlaas.compiler.kernels.common.code import Constant, Snippet, define_c_array
from tinymlaas.compiler.kernels.common.pie import assembly
from tinymlaas.compiler.kernels.common.pie.assembly import SWITCH, Shift
from tinymlaas.compiler.kernels.common.snippets import types_snippet
from tinymlaas.compiler.kernels.common.templates import render_shared
from tinymlaas.compiler.packers.pie import LANES, VECTOR_BYTES
from tinymlaas.targets.p4_pie_instructions import PREFIX, VERSIONS, encode_p4_pie

COPIES_A_TURN = 4
QACC_PARTS = ("l.l", "l.h", "h.l", "h.h")
"""The four vectors of QACC, as its loads and stores name them."""
_SCALAR = re.compile(r"\ba\d+\b")
_VECTOR = re.compile(r"\bq\d\b")
_VECTORS = ("q0", "q1", "q2", "q4", "q5", "q6", "q7")
# The integer registers that vector instructions can name, with those last that a function must
# save. Other instructions also take the second kind.
_ADDRESS_REGISTERS = (
    *("a0", "a1", "a2", "a3", "a4", "a5", "t3", "t4", "t5", "t6"),
    *("s1", "s8", "s9", "s10", "s11"),
)
_OTHER_REGISTERS = ("t0", "t1", "t2", "a6", "a7", "s2", "s3", "s4")
_MNEMONICS = {"mov": "mv", "movi": "li"}
_FIRST_COUNTER = 20  # a21 and so on count the turns of loops
_FIRST_CONSTANT = 40  # a40 and so on hold what exact shifts need
_SHORT_STEPS = range(-128, 128)  # of a product that also loads
_DIGIT_BITS = 16
_MASKS = "tk_pie_masks"


@cache
def base_snippets() -> tuple[Snippet, ...]:
    """Return the C that all vector kernels need: types, and macros that choose the assembly."""
    return types_snippet(), render_shared("common/pie/fast_p4_switch.c.j2", SWITCH)


@cache
def masks_snippet() -> Snippet:
    """Return the table with which shifts clear their low bits; see `_shift_exactly`."""
    masks = [[(1 << bits) - 1, -1] for bits in range(_DIGIT_BITS)]
    lanes = np.array([*np.ravel(masks), 256, -128, -1], np.int16).repeat(LANES)
    table = define_c_array(Constant(_MASKS, lanes, alignment=VECTOR_BYTES))
    return Snippet(_MASKS, f"#ifdef TK_PIE_ASSEMBLY\n{table}#endif\n")


@cache
def copy_snippet() -> Snippet:
    """Return the C of ``tk_pie_copy``, which copies runs of bytes into whole vectors."""
    statement = write_statement(
        copy_vectors(),
        a2="from",
        a3="to",
        a4="(uintptr_t)to + count * to_step",
        a5="step",
        a6="to_step",
        a8=f"(uintptr_t)to + (count & -{COPIES_A_TURN}) * to_step",
    )
    return render_shared("common/pie/fast_p4_copy.c.j2", "tk_pie_copy", statement=statement)


def copy_vectors() -> list[str]:
    """Return the assembly that copies vectors from a2 to a3, in steps of a5 and a6, up to a4.

    Up to a8 it takes `COPIES_A_TURN` at a time.
    """
    pair = ["ee.vld.128.xp q0, a2, a5", "ee.vld.128.xp q1, a2, a5"]
    pair += ["ee.vst.128.xp q0, a3, a6", "ee.vst.128.xp q1, a3, a6"]
    lines = ["beq a3, a8, 2f", "1:", *pair * (COPIES_A_TURN // 2), "bne a3, a8, 1b", "2:"]
    return [*lines, "beq a3, a4, 4f", "3:", *pair[::2], "bne a3, a4, 3b", "4:"]


def repeat(count: str | int, body: Sequence[str]) -> list[str]:
    """Return an assembly loop around `body`. `count` is its turns, or their register: 1 or more.

    The chip's hardware loops have errata before revision 3.0.
    """
    label = assembly.choose_label(body)
    left = f"a{_FIRST_COUNTER + label}"
    end = [f"addi {left}, {left}, -1", f"bnez {left}, {label}b"]
    return [
        f"{'movi' if isinstance(count, int) else 'mov'} {left}, {count}",
        f"{label}:",
        *body,
        *end,
    ]


def repeat_until(pointer: str, end: str, body: Sequence[str]) -> list[str]:
    """Return a loop that runs `body` until that has moved the register `pointer` to `end`."""
    label = assembly.choose_label(body)
    return [f"{label}:", *body, f"bne {pointer}, {end}, {label}b"]


def store_sums(first: str, second: str) -> list[str]:
    """Return the assembly that stores eight sums as words at each of two pointers."""
    pointers = (first, first, second, second)
    return [
        f"esp.st.qacc.{part}.128.ip {pointer}, 16"
        for part, pointer in zip(QACC_PARTS, pointers, strict=True)
    ]


def write_statement(lines: Sequence[str], **registers: object) -> str:
    """Return C that runs the assembly `lines` in the chip's encoding.

    The arguments are those of `assembly.write_statement`, but registers may have any numbers.
    Lines with a shift of 16-bit lanes need `masks_snippet`, and may use only six vector registers.
    """
    values = dict(registers)
    translated = list(_translate(_rename_vectors(lines), values))
    # The scalar load that follows a vector's store may still read the old bytes (esp-dl's guide to
    # the unit, "PIE 128-bit store -> immediate scalar load hazard").
    translated.append("fence rw, rw")
    names = _allocate_registers(translated)
    # What `_translate` adds to `values` ends as it began.
    changed = _find_written(translated) - (values.keys() - registers.keys())
    unchanged = {name for written, name in names.items() if written not in changed}
    translated = [_SCALAR.sub(lambda name: names[name[0]], line) for line in translated]
    operands = {name: values.get(written, 0) for written, name in names.items()}

    def encode(line: str, version: int) -> str:
        if not line.startswith(PREFIX):
            return line
        return f".word {encode_p4_pie(line, version):#010x} # {line}"

    old, new = (
        assembly.write_with_operands(
            [encode(line, version) for line in translated], operands, unchanged=unchanged
        )
        for version in VERSIONS
    )
    return f"  if (TK_PIE_VERSION == {VERSIONS[0]}) {{\n{old}\n  }} else {{\n{new}\n  }}"


def _find_written(lines: Sequence[str]) -> set[str]:
    """Return the integer registers that `lines` may change: a result or an address comes first."""
    writing_lines = (line for line in lines if not line.startswith(("b", "esp.srcmb")))
    return {name for line in writing_lines for name in _SCALAR.findall(line)[:1]}


def _list_unused_vectors(lines: Sequence[str]) -> list[str]:
    used = set(_VECTOR.findall(" ".join(lines)))
    return [name for name in _VECTORS if name not in used]


def _rename_vectors(lines: Sequence[str]) -> list[str]:
    """Return `lines` with an unused register in the place of q3."""
    return [
        line.replace("q3", _list_unused_vectors(lines)[0]) if "q3" in line else line
        for line in lines
    ]


def _allocate_registers(lines: Sequence[str]) -> dict[str, str]:
    """Return the P4's integer register for each one that `lines` name."""
    vector_lines = (line for line in lines if line.startswith(PREFIX))
    addresses = dict.fromkeys(_SCALAR.findall(" ".join(vector_lines)))
    scalars = dict.fromkeys(n for n in _SCALAR.findall(" ".join(lines)) if n not in addresses)
    left = (*_OTHER_REGISTERS, *_ADDRESS_REGISTERS[len(addresses) :])
    return {
        **{name: _ADDRESS_REGISTERS[index] for index, name in enumerate(addresses)},
        **{name: left[index] for index, name in enumerate(scalars)},
    }


def _translate(lines: Sequence[str], values: dict[str, object]) -> Iterator[str]:
    """Yield the P4's lines, and add the further registers that they need to `values`."""
    shifts = dict(values)  # what each register holds, where it is a shift
    for line in lines:
        mnemonic, _, rest = line.partition(" ")
        operands = rest.split(", ")
        if mnemonic == "movi":
            shifts[operands[0]] = int(operands[1])
        if mnemonic == "ee.srcmb.s16.qacc":
            shift = shifts[operands[1]]
            assert isinstance(shift, int | Shift)  # noqa: S101 - for the type checker
            yield from _shift_exactly(operands[0], shift, _list_unused_vectors(lines)[0], values)
            continue
        mnemonic = _MNEMONICS.get(mnemonic, mnemonic).replace("ee.", PREFIX)
        mnemonic = mnemonic.replace("vadds", "vadd")
        if mnemonic.endswith("qacc.ld.ip") and int(operands[2]) not in _SHORT_STEPS:
            loaded, pointer, step, *factors = operands
            yield f"{mnemonic} {loaded}, {pointer}, 0, {', '.join(factors)}"
            yield f"addi {pointer}, {pointer}, {step}"
        else:
            yield f"{mnemonic} {rest}".rstrip()


def _shift_exactly(
    result: str, shift: int | Shift, spare: str, values: dict[str, object]
) -> Iterator[str]:
    """Yield what shifts QACC's eight sums right as the S3 does, and saturates them into `result`.

    Each part of the shift first reads the sums' low bits, and subtracts them. The table has a mask
    and −1 for each number of bits. Sixteen bits are read as a signed number, so the sums lose 2^15
    before, as 256 times −128.
    """

    def hold(value: object) -> str:
        """Return a register that has `value` all the time."""
        name = f"a{_FIRST_CONSTANT}"
        while values.setdefault(name, value) != value:
            name = f"a{int(name[1:]) + 1}"
        return name

    read_low_bits = f"esp.srcmb.s16.qacc {result}, {hold(0)}, 0"
    if shift == 0:
        yield f"esp.srcmb.s16.qacc {result}, {hold(0)}, 1"
    for bits in _split_shift(shift):
        table = hold(f"{_MASKS} + {2 * LANES} * ({bits})")
        if bits == _DIGIT_BITS:
            yield f"esp.vld.128.ip {result}, {table}, 16"
            yield f"esp.vld.128.ip {spare}, {table}, 16"
            yield f"esp.vmulas.s16.qacc.ld.ip {spare}, {table}, -32, {result}, {spare}"
            yield read_low_bits
        else:
            yield f"esp.vld.128.ip {spare}, {table}, 16"
            yield read_low_bits
            yield f"esp.andq {result}, {result}, {spare}"
            yield f"esp.vld.128.ip {spare}, {table}, -16"
        yield f"esp.vmulas.s16.qacc {result}, {spare}"
        yield f"esp.srcmb.s16.qacc {result}, {hold(bits)}, 1"


def _split_shift(shift: int | Shift) -> Sequence[int | str]:
    """Return the parts of a shift, as numbers up to 16, or as C expressions below 16."""
    if isinstance(shift, int):
        whole_digits, rest = divmod(shift, _DIGIT_BITS)
        return [_DIGIT_BITS] * whole_digits + [rest] * (rest > 0)
    count = -(-shift.max_bits // (_DIGIT_BITS - 1))
    return [f"({shift} + {part}) / {count}" for part in range(count)]
