"""Encodes and decodes those vector instructions of the ESP32-P4 (PIE) that our kernels use.

No assembler of Debian knows them, so kernels contain their words. Chips before revision 3.0 have
version 2.1 of the extension, and later ones version 2.2, which encodes every instruction anew. The
bits are those of Espressif's binutils (``include/opcode/esp/``).

In version 2.2, a product takes a further operand, ``sat`` or ``trunc``. esp-dl and esp-nn leave it
out, and Espressif's assembler then sets the bit for saturation. So does this one: no sum of ours
overflows, but theirs are the words that have run on chips.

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
        bits: Its bit positions in the instruction, lowest first.
        spellings: How it is written, by the value of those bits. Empty if a value is not allowed.
    """

    bits: tuple[int, ...]
    spellings: tuple[str, ...]


# ESP-IDF 5.5 does not save q3 at a task switch.
_VECTORS = ("q0", "q1", "q2", "", "q4", "q5", "q6", "q7")
_SCALARS = ("", "", "a0", "a1", "a2", "a3", "a4", "a5")
_STEPS = tuple(str(16 * n) for n in (*range(128), *range(-128, 0)))
# Q operands are vector registers, and RS operands integer registers.
_QU = _Operand((10, 11, 12), _VECTORS)
_QX = _Operand((29, 30, 31), _VECTORS)
_QY = _Operand((26, 27, 28), _VECTORS)
_RS1 = _Operand((15, 16, 17), _SCALARS)
_RS2 = _Operand((20, 21, 22), _SCALARS)
_LANE = _Operand((19, 20, 21, 22), tuple(map(str, range(16))))
# The signed address increment of a store of the accumulator (QACC), by version.
_STEP = {
    21: _Operand((9, 10, 11, 12, 20, 21, 22, 23), _STEPS),
    22: _Operand((9, 10, 11, 12, 21, 22, 23, 26), _STEPS),
}
# The bits of each instruction with all operands 0, by version.
_WORDS = {
    "vld.128.xp": {21: 0x8200405F, 22: 0x4000621B},
    "vst.128.xp": {21: 0x9200405F, 22: 0x4200621B},
    "zero.qacc": {21: 0x0000025B, 22: 0x0000021B},
    "vmulas.s8.qacc.ld.xp": {21: 0x020022FF, 22: 0x0200221F},
    "vsmulas.s8.qacc.ld.incp": {21: 0x018063BB, 22: 0x0100639F},
    "st.qacc.l.l.128.ip": {21: 0xA000403B, 22: 0x1010001F},
    "st.qacc.l.h.128.ip": {21: 0x8000403B, 22: 0x1000001F},
    "st.qacc.h.l.128.ip": {21: 0xE000403B, 22: 0x1810001F},
    "st.qacc.h.h.128.ip": {21: 0xC000403B, 22: 0x1800001F},
}
# The bit for saturation, by instruction and version.
_SATURATION = {("vmulas.s8.qacc.ld.xp", 22): 1 << 8, ("vsmulas.s8.qacc.ld.incp", 22): 1 << 23}
_OPERANDS: dict[str, tuple[_Operand, ...]] = {
    "vld.128.xp": (_QU, _RS1, _RS2),
    "vst.128.xp": (_QU, _RS1, _RS2),
    "zero.qacc": (),
    "vmulas.s8.qacc.ld.xp": (_QU, _RS1, _RS2, _QX, _QY),
    "vsmulas.s8.qacc.ld.incp": (_QU, _RS1, _QX, _QY, _LANE),
}
NAMES = tuple(PREFIX + name for name in _WORDS)


def _list_operands(name: str, version: int) -> tuple[_Operand, ...]:
    return (_RS1, _STEP[version]) if name.startswith("st.qacc") else _OPERANDS[name]


@cache
def encode_p4_pie(line: str, version: int) -> int:
    """Return the word of a line of assembly, such as ``esp.vld.128.xp q0, a2, a3``.

    Raises:
        ValueError: an operand does not fit its field, or must not be used.
    """
    mnemonic, *values = line.replace(",", " ").split()
    name = mnemonic.removeprefix(PREFIX)
    word = _WORDS[name][version] | _SATURATION.get((name, version), 0)
    for text, operand in zip(values, _list_operands(name, version), strict=True):
        if text not in operand.spellings:
            raise ValueError(f"{text} is not allowed in '{line}'")
        number = operand.spellings.index(text)
        word |= sum((number >> bit & 1) << position for bit, position in enumerate(operand.bits))
    return word


def disassemble_p4_pie(word: int) -> tuple[str, str] | None:
    """Return the mnemonic and the operands of `word`, in either version; None if it is no PIE."""
    for name, operands, mask, fixed in _list_patterns():
        if word & mask == fixed:
            return PREFIX + name, ",".join(_spell(word, operand) for operand in operands)
    return None


@cache
def _list_patterns() -> list[tuple[str, tuple[_Operand, ...], int, int]]:
    """List each instruction of each version as (name, operands, mask of fixed bits, their word)."""
    patterns = []
    for name, words in _WORDS.items():
        for version, word in words.items():
            operands = _list_operands(name, version)
            mask = ~sum(1 << position for operand in operands for position in operand.bits)
            mask &= ~_SATURATION.get((name, version), 0)  # modules of tinymlaas 0.5.0 lack it
            patterns.append((name, operands, mask, word))
    return patterns


def _spell(word: int, operand: _Operand) -> str:
    return operand.spellings[
        sum((word >> position & 1) << n for n, position in enumerate(operand.bits))
    ]
