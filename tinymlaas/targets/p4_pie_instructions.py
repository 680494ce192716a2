"""Encodes and decodes those vector instructions of the ESP32-P4 (PIE) that our kernels use.

No assembler of Debian knows them, so kernels contain their words. Chips before revision 3.0 have
version 2.1 of the extension, and later ones version 2.2, which encodes every instruction anew. The
bits are those of Espressif's binutils (``include/opcode/esp/``).

In version 2.2, some instructions take further operands, for saturation and rounding. esp-dl and
esp-nn leave them out, and Espressif's assembler then chooses what version 2.1 does. So does this
one, since theirs are the words that have run on chips.

``module/verify/harness/p4_pie_model.c`` executes the same instructions, with a decoder of its own.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache

# Versions 2.1 and 2.2.
VERSIONS = (21, 22)
PREFIX = "esp."


@dataclass(frozen=True)
class _Operand:
    """The encoding of one operand of an instruction.

    Attributes:
        spellings: How it is written, by the value of its bits. Empty if a value is not allowed.
        bits: Its bit positions in the instruction, lowest first.
        new_bits: The same in version 2.2, if they have moved.
    """

    spellings: tuple[str, ...]
    bits: tuple[int, ...]
    new_bits: tuple[int, ...] = ()

    def bits_in(self, version: int) -> tuple[int, ...]:
        """Return its bit positions in a version."""
        return self.bits if version == VERSIONS[0] else self.new_bits or self.bits


@dataclass(frozen=True)
class _Form:
    """The encoding of an instruction.

    Attributes:
        old_word: Its bits in version 2.1, with all operands 0.
        new_word: The same in version 2.2.
        default_bits: What Espressif's assembler sets in version 2.2 for operands that are left out.
    """

    old_word: int
    new_word: int
    operands: tuple[_Operand, ...]
    default_bits: int = 0


def _spell_numbers(count: int) -> tuple[str, ...]:
    return tuple(map(str, range(count)))


def _spell_steps(bits: int) -> tuple[str, ...]:
    """Return the spellings of a signed address increment, which counts vectors."""
    half = 1 << bits - 1
    return tuple(str(16 * vectors) for vectors in (*range(half), *range(-half, 0)))


# ESP-IDF 5.5 does not save q3 at a task switch.
_VECTORS = ("q0", "q1", "q2", "", "q4", "q5", "q6", "q7")
# The first is s0, the frame pointer.
_SCALARS = (
    "",
    "s1",
    *(f"a{n}" for n in range(6)),
    "s8",
    "s9",
    "s10",
    "s11",
    "t3",
    "t4",
    "t5",
    "t6",
)
# Q operands are vector registers, and RS operands integer registers.
_QU = _Operand(_VECTORS, (10, 11, 12))
_QV = _Operand(_VECTORS, (20, 21, 22))
_QW = _Operand(_VECTORS, (24, 25, 19))
_QX = _Operand(_VECTORS, (29, 30, 31))
_QY = _Operand(_VECTORS, (26, 27, 28))
_QZ = _Operand(_VECTORS, (7, 8, 9))
_RS1 = _Operand(_SCALARS, (15, 16, 17, 18))
_RS2 = _Operand(_SCALARS, (20, 21, 22, 23))
_STEP = _Operand(_spell_steps(8), (9, 20, 21, 22, 23, 28, 29, 30), (7, 8, 9, 26, 27, 28, 29, 30))
_QACC_STEP = _Operand(
    _spell_steps(8), (9, 10, 11, 12, 20, 21, 22, 23), (9, 10, 11, 12, 21, 22, 23, 26)
)
_SHORT_STEP = _Operand(_spell_steps(4), (9, 19, 20, 21), (8, 9, 19, 20))
_LANE = _Operand(_spell_numbers(16), (15, 16, 17, 18))
_FUSED_LANE = _Operand(_spell_numbers(16), (19, 20, 21, 22))
# A shift of the accumulator (QACC) saturates its results if this is 1, and else truncates them.
_SATURATES = _Operand(_spell_numbers(2), (29,))
_LANES_SATURATE = _Operand(_spell_numbers(2), (26,))
# An indexed load names the word that it fills, and the lane that has the index.
_WORD = _Operand(_spell_numbers(4), (29, 30), (21, 22))
_INDEX = _Operand(_spell_numbers(8), (26, 27, 28), (8, 9, 20))
_FORMS = {
    "vld.128.ip": _Form(0x0200203B, 0x0310001F, (_QU, _RS1, _STEP)),
    "vld.128.xp": _Form(0x8200405F, 0x4000621B, (_QU, _RS1, _RS2)),
    "vst.128.ip": _Form(0x8200203B, 0x8310001F, (_QU, _RS1, _STEP)),
    "vst.128.xp": _Form(0x9200405F, 0x4200621B, (_QU, _RS1, _RS2)),
    "vld.l.64.xp": _Form(0x8400405F, 0x4008601B, (_QU, _RS1, _RS2)),
    "vst.l.64.xp": _Form(0x9400405F, 0x4208601B, (_QU, _RS1, _RS2)),
    "zero.qacc": _Form(0x0000025B, 0x0000021B, ()),
    "zero.q": _Form(0x0040005B, 0x0000101B, (_QZ,)),
    "mov.s16.qacc": _Form(0x1060005B, 0x8000031B, (_QU,)),
    "ld.qacc.l.l.128.ip": _Form(0x2000403B, 0x0010001F, (_RS1, _QACC_STEP)),
    "ld.qacc.l.h.128.ip": _Form(0x0000403B, 0x0000001F, (_RS1, _QACC_STEP)),
    "ld.qacc.h.l.128.ip": _Form(0x6000403B, 0x0810001F, (_RS1, _QACC_STEP)),
    "ld.qacc.h.h.128.ip": _Form(0x4000403B, 0x0800001F, (_RS1, _QACC_STEP)),
    "st.qacc.l.l.128.ip": _Form(0xA000403B, 0x1010001F, (_RS1, _QACC_STEP)),
    "st.qacc.l.h.128.ip": _Form(0x8000403B, 0x1000001F, (_RS1, _QACC_STEP)),
    "st.qacc.h.l.128.ip": _Form(0xE000403B, 0x1810001F, (_RS1, _QACC_STEP)),
    "st.qacc.h.h.128.ip": _Form(0xC000403B, 0x1800001F, (_RS1, _QACC_STEP)),
    "vmulas.s8.qacc": _Form(0x02C5005F, 0x02A5201B, (_QX, _QY), 0x8000),
    "vmulas.s8.qacc.ld.ip": _Form(
        0x024060BB, 0x0240601F, (_QU, _RS1, _SHORT_STEP, _QX, _QY), 0x200000
    ),
    "vmulas.s8.qacc.ld.xp": _Form(0x020022FF, 0x0200221F, (_QU, _RS1, _RS2, _QX, _QY), 0x100),
    "vsmulas.s8.qacc": _Form(0x02B0005F, 0x02A0241B, (_QX, _QY, _LANE), 0x100000),
    "vsmulas.s8.qacc.ld.incp": _Form(
        0x018063BB, 0x0100639F, (_QU, _RS1, _QX, _QY, _FUSED_LANE), 0x800000
    ),
    "vmulas.s16.qacc": _Form(0x02C7005F, 0x02A7201B, (_QX, _QY), 0x8000),
    "vmulas.s16.qacc.ld.ip": _Form(
        0x02C060BB, 0x02C0601F, (_QU, _RS1, _SHORT_STEP, _QX, _QY), 0x200000
    ),
    "srcmb.s8.qacc": _Form(0x5800203B, 0x43A0009F, (_QU, _RS1, _SATURATES), 0x1C000000),
    "srcmb.s8.q.qacc": _Form(0x8864005B, 0x8804221B, (_QU, _QW, _LANES_SATURATE), 0x700000),
    "srcmb.s16.qacc": _Form(0xD800203B, 0xC3A0009F, (_QU, _RS1, _SATURATES), 0x1C000000),
    "vadd.s16": _Form(0x0284065F, 0x0286231B, (_QV, _QX, _QY), 0x10000),
    "vadd.s32": _Form(0x0284055F, 0x0284A31B, (_QV, _QX, _QY), 0x20000),
    "vcmp.lt.s8": _Form(0x0002B45F, 0x0342801F, (_QZ, _QX, _QY)),
    "vcmp.lt.s16": _Form(0x0003B45F, 0x0343801F, (_QZ, _QX, _QY)),
    "vmax.s8": _Form(0x0002AC5F, 0x0342181F, (_QZ, _QX, _QY)),
    "vmin.s8": _Form(0x00023C5F, 0x0342981F, (_QZ, _QX, _QY)),
    "vmax.s16": _Form(0x0006AC5F, 0x0346181F, (_QZ, _QX, _QY)),
    "vmin.s16": _Form(0x00063C5F, 0x0346981F, (_QZ, _QX, _QY)),
    "andq": _Form(0x0004205F, 0x0180001F, (_QZ, _QX, _QY)),
    "orq": _Form(0x0000205F, 0x0100001F, (_QZ, _QX, _QY)),
    "xorq": _Form(0x0002205F, 0x0104001F, (_QZ, _QX, _QY)),
    "vzip.8": _Form(0x0280005F, 0x0280201B, (_QX, _QY)),
    "vzip.16": _Form(0x0282005F, 0x0282201B, (_QX, _QY)),
    "vunzip.8": _Form(0x0284005F, 0x0284201B, (_QX, _QY)),
    "vunzip.16": _Form(0x0286005F, 0x0286201B, (_QX, _QY)),
    "ldxq.32": _Form(0x0080205F, 0x4000609B, (_QU, _QW, _RS1, _WORD, _INDEX)),
}
NAMES = tuple(PREFIX + name for name in _FORMS)


@cache
def encode_p4_pie(line: str, version: int) -> int:
    """Return the word of a line of assembly, such as ``esp.vld.128.xp q0, a2, a3``.

    Raises:
        ValueError: an operand does not fit its field, or must not be used.
    """
    mnemonic, *values = line.replace(",", " ").split()
    form = _FORMS[mnemonic.removeprefix(PREFIX)]
    word = form.old_word if version == VERSIONS[0] else form.new_word | form.default_bits
    for text, operand in zip(values, form.operands, strict=True):
        if text not in operand.spellings:
            raise ValueError(f"{text} is not allowed in '{line}'")
        number = operand.spellings.index(text)
        positions = enumerate(operand.bits_in(version))
        word |= sum((number >> bit & 1) << position for bit, position in positions)
    return word


@cache
def disassemble_p4_pie(word: int) -> tuple[str, str] | None:
    """Return the mnemonic and the operands of `word`, in either version; None if it is no PIE."""
    for name, version, mask, fixed in _list_patterns():
        if word & mask == fixed:
            operands = (_spell(word, operand, version) for operand in _FORMS[name].operands)
            return PREFIX + name, ",".join(operands)
    return None


@cache
def _list_patterns() -> list[tuple[str, int, int, int]]:
    """List each instruction of each version as (name, version, mask of fixed bits, their word)."""
    patterns = []
    for name, form in _FORMS.items():
        # The modules of tinymlaas 0.5.0 lack the default bits.
        words = ((form.old_word, 0), (form.new_word, form.default_bits))
        for version, (word, free_bits) in zip(VERSIONS, words, strict=True):
            positions = (bit for operand in form.operands for bit in operand.bits_in(version))
            patterns.append((name, version, ~sum(1 << bit for bit in positions) & ~free_bits, word))
    return patterns


def _spell(word: int, operand: _Operand, version: int) -> str:
    positions = enumerate(operand.bits_in(version))
    return operand.spellings[sum((word >> position & 1) << bit for bit, position in positions)]
