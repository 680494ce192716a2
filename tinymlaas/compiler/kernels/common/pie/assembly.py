"""Turns lines of assembly for the ESP32-S3 into a C statement that every assembler takes.

PIE is Espressif's name for the chip's vector unit, whose instructions begin with ``ee.``. It has
eight registers of 16 bytes, q0 to q7. ACCX is its accumulator for a whole dot product, and QACC
has a sum for each lane. After an access, ``.ip`` advances the pointer by a constant, and ``.xp``
by a register.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache

from tinymlaas.compiler.kernels.common.code import Constant, KernelCode, Snippet
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.snippets import types_snippet
from tinymlaas.compiler.kernels.common.templates import render_shared
from tinymlaas.compiler.kernels.common.updatable import packed_constants
from tinymlaas.compiler.packers.pie import VECTOR_BYTES
from tinymlaas.compiler.packers.registry import Packer
from tinymlaas.targets.pie_instructions import PREFIX, encode_pie

# The name of the shared C that enables the assembly. Every vector kernel has it.
SWITCH = "tk_pie"
_MAX_CONSTANT = 2047  # of one instruction
_MAX_LOOP_BYTES = 240  # a hardware loop reaches 256, and the assembler may align its parts
# Espressif's QEMU is reported to index the word before the one that the manual names. So these
# lines look up a word that holds 0, behind one at a6 that holds 4. a10 is a6 plus what they get.
FIND_TABLE_BASE = (
    "ee.zero.q q0",
    "addi a10, a6, 4",
    "ee.ldxq.32 q1, q0, a10, 0, 0",
    "ee.vst.128.ip q1, a6, 0",
    "l32i a10, a6, 0",
    "add a10, a10, a6",
)


@dataclass(frozen=True)
class Shift:
    """A register's value that is a right shift of at most `max_bits`, given as a C `expression`."""

    expression: str
    max_bits: int

    def __str__(self) -> str:
        return self.expression


@cache
def base_snippets() -> tuple[Snippet, ...]:
    """Return the C that all vector kernels need: types, and macros that enable the assembly."""
    return types_snippet(), render_shared("common/pie/fast_switch.c.j2", SWITCH)


def uses_vector_unit(code: KernelCode) -> bool:
    """Return whether a kernel contains instructions for the vector unit."""
    return any(snippet.name == SWITCH for snippet in code.snippets)


def vector_constants(
    function: str, packer: Packer, layer: object, context: KernelContext, **parameters: object
) -> tuple[Constant, ...]:
    """Return a layer's packed arrays as C constants ``<function>_<key>``, aligned to 16 bytes."""
    constants = packed_constants(function, packer, layer, context, **parameters)
    return tuple(replace(constant, alignment=VECTOR_BYTES) for constant in constants)


def write_statement(lines: Sequence[str], **registers: object) -> str:
    """Return an inline assembly statement that runs `lines`.

    `registers` maps each register to the C expression that initialises it. Vector instructions are
    emitted as raw bytes, so their registers are fixed. Do not use a7 or a15, which are the frame
    pointers of the two ABIs.
    """
    return write_with_operands(lines, registers, unchanged=())


def write_with_operands(
    lines: Sequence[str], registers: Mapping[str, object], *, unchanged: Collection[str]
) -> str:
    """Return `write_statement`, but tell the compiler which registers stay `unchanged`.

    gcc takes only 30 operands, and counts each of the others twice.
    """
    variables = (
        f'  register uintptr_t {name} __asm("{name}");\n  {name} = (uintptr_t)({value});\n'
        for name, value in registers.items()
    )
    text = "".join(f"      {_quote(line)}\n" for line in lines)
    outputs = ", ".join(f'"+r"({name})' for name in registers if name not in unchanged)
    inputs = ",".join(f' "r"({name})' for name in registers if name in unchanged)
    return f'{"".join(variables)}  __asm volatile(\n{text}      : {outputs} :{inputs} : "memory");'


def _quote(line: str) -> str:
    """Return a line of assembly as a C string; a vector instruction becomes its raw bytes."""
    if not line.startswith(PREFIX):
        return f'"{line}\\n"'
    return f'".byte {",".join(map(str, encode_pie(line)))}\\n" /* {line} */'


def fits_hardware_loop(body: Sequence[str]) -> bool:
    """Return whether `body` can be a zero-overhead loop: it is short, and has no loop itself."""
    # An ordinary Xtensa instruction takes at most three bytes.
    sizes = (len(encode_pie(line)) if line.startswith(PREFIX) else 3 for line in body)
    return sum(sizes) <= _MAX_LOOP_BYTES and not any(line.endswith(":") for line in body)


def advance(register: str, step: int) -> list[str]:
    """Return the assembly that adds any `step` to a register, by signed bytes and 256 times one."""
    lines = []
    while step:
        is_small = -128 <= step < 128
        part = step if is_small else min(max(step + 128 & -256, -32768), 32512)
        lines.append(f"{'addi' if is_small else 'addmi'} {register}, {register}, {part}")
        step -= part
    return lines


def load_number(register: str, number: int) -> list[str]:
    """Return the assembly that puts a positive `number` into a register."""
    first = min(number, _MAX_CONSTANT)
    return [f"movi {register}, {first}", *advance(register, number - first)]


def choose_label(body: Sequence[str]) -> int:
    """Return a label for a loop that differs from those of the loops within its `body`."""
    return 1 + sum(line.endswith(":") for line in body)


def repeat(count: str, body: Sequence[str], spare: str | None = None) -> list[str]:
    """Return an assembly loop around `body`. The register `count` holds the iterations, at least 1.

    If a hardware loop is not possible, the loop counts down in `spare`, or else in `count`.
    """
    label = choose_label(body)
    if fits_hardware_loop(body):
        return [f"loop {count}, {label}f", *body, f"{label}:"]
    left = spare or count
    begin = [f"mov {spare}, {count}"] if spare else []
    return [*begin, f"{label}:", *body, f"addi {left}, {left}, -1", f"bnez {left}, {label}b"]


@dataclass(frozen=True)
class PipelinedLine:
    """An instruction of a software-pipelined loop, whose turn ends one pixel and begins the next.

    Attributes:
        old: What it does for the pixel that ends; empty if nothing.
        new: What it does for the pixel that begins; empty if nothing.
        both: The one instruction that does both.
    """

    old: str
    new: str
    both: str


def old_pixel(line: str) -> PipelinedLine:
    """Return an instruction that only serves the pixel that ends."""
    return PipelinedLine(old=line, new="", both=line)


def new_pixel(line: str) -> PipelinedLine:
    """Return an instruction that only serves the pixel that begins."""
    return PipelinedLine(old="", new=line, both=line)


def repeat_pipelined(count: str, turn: Sequence[PipelinedLine]) -> list[str]:
    """Return a hardware loop around `turn`. The register `count` holds the pixels less one.

    The first pixel begins before the loop, and the last one ends after it. So nothing beyond the
    pixels is read or written.
    """
    return [
        *(line.new for line in turn if line.new),
        f"loopnez {count}, 1f",
        *(line.both for line in turn),
        "1:",
        *(line.old for line in turn if line.old),
    ]


@cache
def copy_snippet() -> Snippet:
    """Return the C of ``tk_pie_copy``, which copies unaligned runs of bytes into whole vectors."""
    # These are the lines of `load_unaligned`. Storing the previous piece hides their latency.
    turn = [
        new_pixel("ee.ld.128.usar.xp q0, a2, a5"),
        new_pixel("ee.vld.128.xp q1, a2, a6"),
        old_pixel("ee.vst.128.xp q2, a3, a8"),
        new_pixel("ee.src.q q2, q0, q1"),
    ]
    lines = repeat_pipelined("a4", turn)
    registers = {"a2": "from", "a3": "to", "a4": "count - 1", **_PIECE, "a8": "to_step"}
    return render_shared(
        "common/pie/fast_copy.c.j2", "tk_pie_copy", statement=write_statement(lines, **registers)
    )


@cache
def widen_snippet() -> Snippet:
    """Return the C of ``tk_pie_widen``, which widens rows of int8 to vectors of 16-bit lanes."""
    # Comparing with the zeros in q2 gives each byte's sign extension; zipping puts it beside it.
    piece = [*_LOAD_UNALIGNED, "ee.vcmp.lt.s8 q1, q0, q2", "ee.vzip.8 q0, q1"]
    row = [*repeat("a4", [*piece, "ee.vst.128.ip q0, a3, 16"]), "add a3, a3, a9"]
    registers = {"a2": "from", "a3": "to", "a4": "count", **_PIECE, "a8": "rows", "a9": "gap"}
    statement = write_statement(["ee.zero.q q2", *repeat("a8", row)], **registers)
    return render_shared(
        "common/pie/fast_widen.c.j2",
        "tk_pie_widen",
        statement=statement,
        aligned_statement=_write_aligned_widening(),
    )


def _write_aligned_widening() -> str:
    """Return the statement of ``tk_pie_widen`` for pieces that begin at multiples of 8."""
    # Zipping moves a register's high half into the other one, so the next load need not wait.
    turn = [
        old_pixel("ee.vcmp.lt.s8 q1, q0, q2"),
        old_pixel("ee.vzip.8 q0, q1"),
        new_pixel("ee.vld.h.64.xp q0, a2, a6"),
        old_pixel("ee.vst.128.ip q1, a3, 16"),
    ]
    row = [*repeat_pipelined("a4", turn), "add a3, a3, a9"]
    registers = {"a2": "from", "a3": "to", "a4": "count - 1", "a6": "step", "a8": "rows"}
    return write_statement(["ee.zero.q q2", *repeat("a8", row)], **registers, a9="gap")


def load_unaligned(
    pointer: str, last: str, rest: str, *, to: str = "q0", spare: str = "q1"
) -> list[str]:
    """Return the assembly that loads up to 16 bytes from any address into `to`.

    The register `last` has the offset of the last byte, and `pointer` advances by `last` + `rest`.
    Only the vectors that hold the first and the last byte are loaded, to stay within bounds.
    """
    return [
        f"ee.ld.128.usar.xp {to}, {pointer}, {last}",
        f"ee.vld.128.xp {spare}, {pointer}, {rest}",
        f"ee.src.q {to}, {to}, {spare}",
    ]


# The registers `last` and `rest` of `load_unaligned`, for runs of `bytes` that are `step` apart.
_PIECE = {"a5": "bytes - 1", "a6": "step - (bytes - 1)"}
_LOAD_UNALIGNED = load_unaligned("a2", "a5", "a6")
