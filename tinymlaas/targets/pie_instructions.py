"""Encodes and decodes those vector instructions of the ESP32-S3 (PIE) that our kernels use.

No assembler of Debian knows them, so kernels contain their bytes. The bits are those of the
ESP32-S3 Technical Reference Manual, 1.8, and the pipeline stages those of its table 1.7-2.
``module/verify/harness/pie_model.c`` executes the same instructions, with a decoder of its own.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache

from tinymlaas.targets.instructions import Instruction, Kind


@dataclass(frozen=True)
class _Operand:
    """The encoding of one operand of an instruction.

    Attributes:
        bits: Its bit positions in the instruction, lowest first.
        file: Its register file, ``q`` or ``a``, if it is a register.
        step: For an immediate, the unit of its signed value.
        lane: Whether it is the number of a lane, which has no sign.
    """

    bits: tuple[int, ...]
    file: str = ""
    step: int = 1
    lane: bool = False


@dataclass(frozen=True)
class _Form:
    """The encoding of an instruction, and what it reads and writes.

    Attributes:
        word: The instruction's bits with all operands 0.
        roles: A letter for each operand: read (r), written (w), or both (b).
        accumulator: The same letter for ACCX or QACC. Consecutive accumulations do not stall.
    """

    word: int
    kind: Kind
    operands: tuple[_Operand, ...] = ()
    roles: str = ""
    accumulator: str = ""


def _q(*bits: int) -> _Operand:
    return _Operand(bits, "q")


# Operands are named as in the manual: Q is a vector register, and A an address register.
_QU = _q(15, 20, 21)
_QX = _q(8, 9, 10)
_QY = _q(11, 12, 14)
_QS = _q(12, 13, 14)
_AS = _Operand((4, 5, 6, 7), "a")
_AD = _Operand((8, 9, 10, 11), "a")
_ZERO = _Operand(())
# Immediates by which an address is incremented, in units of 4, 8 and 16 bytes.
_BY_4, _BY_8, _BY_16 = (_Operand((*range(8, 15), 22), step=step) for step in (4, 8, 16))
# The operands of a multiply-accumulate that also loads a vector: the loaded register, the address,
# its increment, and the two factors.
_FUSED_OPERANDS = (
    *(_q(19, 24, 25), _AS, _Operand((8, 9, 10, 11, 26, 27), step=16)),
    *(_q(14, 15, 0), _q(23, 12, 13)),
)
# The operands of a load of one lane by index: two vectors, the base address, and two lane numbers.
_INDEXED_OPERANDS = (
    *(_q(16, 17, 18), _q(14, 15, 0), _AS),
    *(_Operand((19, 24), lane=True), _Operand((23, 12, 13), lane=True)),
)
# A product with one lane of a vector names that lane. It has other bits if it also loads a vector.
_LANE = _Operand((4, 15, 20, 21), lane=True)
_FUSED_LANE = _Operand((20, 16, 17, 18), lane=True)
# These tables map mnemonics to the instruction's bits with all operands 0.
_LANEWISE = {
    "vadds.s16": 0x8E0064,
    "vadds.s32": 0x8E0074,
    "vcmp.lt.s8": 0x8E2014,
    "vcmp.lt.s16": 0x8E00F4,
    "vmax.s8": 0x8E2044,
    "vmin.s8": 0x8E2074,
    "vmax.s16": 0x8E2024,
    "vmin.s16": 0x8E2054,
}
_BITWISE = {"orq": 0xCD7004, "xorq": 0xCD3104}
_ZIPS = {"vzip.8": 0xCC03D4, "vzip.16": 0xCC03B4, "vunzip.8": 0xCC03A4, "vunzip.16": 0xCC0384}
_QACC_PARTS = {  # the words of the load and of the store
    "l.l.128": (0x000004, 0x0C0004, _BY_16),
    "l.h.32": (0x160004, 0x1D0004, _BY_4),
    "h.l.128": (0x060004, 0x0D0004, _BY_16),
    "h.h.32": (0x1E0004, 0x120004, _BY_4),
}
_NO_LATENCY = Kind.VECTOR
_LOAD = Kind.VECTOR_MEMORY
_MAC = Kind.VECTOR_MULTIPLY
_FORMS = {
    "vld.128.ip": _Form(0x830004, _LOAD, (_QU, _AS, _BY_16), "wrr"),
    "vld.128.xp": _Form(0x8D2004, _LOAD, (_QU, _AS, _AD), "wrr"),
    "vld.h.64.xp": _Form(0x8D6004, _LOAD, (_QU, _AS, _AD), "wrr"),
    "ld.128.usar.xp": _Form(0x8D0004, _LOAD, (_QU, _AS, _AD), "wrr"),
    "ldxq.32": _Form(0xE0700D0E, _LOAD, _INDEXED_OPERANDS, "brrrr"),
    "vst.128.ip": _Form(0x8A0004, _NO_LATENCY, (_QU, _AS, _BY_16), "rrr"),
    "vst.128.xp": _Form(0x8D7004, _NO_LATENCY, (_QU, _AS, _AD), "rrr"),
    "vst.l.64.xp": _Form(0xCD4004, _NO_LATENCY, (_QU, _AS, _AD), "rrr"),
    "src.q": _Form(0xCC0304, _NO_LATENCY, (_q(4, 5, 6), _QS, _QU), "wrr"),
    "zero.q": _Form(0xCD7FA4, _NO_LATENCY, (_QU,), "w"),
    "zero.accx": _Form(0x250804, _NO_LATENCY, accumulator="w"),
    "zero.qacc": _Form(0x250844, _NO_LATENCY, accumulator="w"),
    "ld.accx.ip": _Form(0x0E0004, _LOAD, (_AS, _BY_8), "rr", "w"),
    "st.accx.ip": _Form(0x020004, _NO_LATENCY, (_AS, _BY_8), "rr", "r"),
    "srs.accx": _Form(0x7E1004, _NO_LATENCY, (_AD, _AS, _ZERO), "wrr", "b"),
    "srcmb.s16.qacc": _Form(0xCD7204, _NO_LATENCY, (_QU, _AS, _ZERO), "wrr", "b"),
    "srcmb.s8.qacc": _Form(0xCD7A04, _NO_LATENCY, (_QU, _AS, _ZERO), "wrr", "b"),
    "vmulas.s8.qacc": _Form(0x1A20C4, _MAC, (_QX, _QY), "rr", "w"),
    "vmulas.s8.qacc.ld.ip": _Form(0xF003000E, _MAC, _FUSED_OPERANDS, "wrrrr", "w"),
    "vsmulas.s8.qacc": _Form(0x8E0044, _MAC, (_QX, _QY, _LANE), "rrr", "w"),
    "vsmulas.s8.qacc.ld.incp": _Form(
        0xE0200C0E, _MAC, (*_FUSED_OPERANDS[:2], *_FUSED_OPERANDS[3:], _FUSED_LANE), "wrrrr", "w"
    ),
    "vmulas.s16.qacc": _Form(0x1A2084, _MAC, (_QX, _QY), "rr", "w"),
    "vmulas.s16.qacc.ld.ip": _Form(0xF001000E, _MAC, _FUSED_OPERANDS, "wrrrr", "w"),
    "vmulas.s16.accx.ld.ip": _Form(0xF000000E, _MAC, _FUSED_OPERANDS, "wrrrr", "w"),
    "vmulas.s8.accx.ld.ip": _Form(0xF002000E, _MAC, _FUSED_OPERANDS, "wrrrr", "w"),
    "vmulas.s8.accx.ld.xp": _Form(
        0xF012000E, _MAC, (*_FUSED_OPERANDS[:2], _AD, *_FUSED_OPERANDS[3:]), "wrrrr", "w"
    ),
    **{name: _Form(word, _NO_LATENCY, (_QU, _QX, _QY), "wrr") for name, word in _LANEWISE.items()},
    **{
        name: _Form(word, _NO_LATENCY, (_QU, _q(4, 6, 7), _q(5, 10, 11)), "wrr")
        for name, word in _BITWISE.items()
    },
    **{name: _Form(word, _NO_LATENCY, (_QS, _QU), "bb") for name, word in _ZIPS.items()},
    **{
        f"ld.qacc_{part}.ip": _Form(word, _LOAD, (_AS, step), "rr", "b")
        for part, (word, _, step) in _QACC_PARTS.items()
    },
    **{
        f"st.qacc_{part}.ip": _Form(word, _NO_LATENCY, (_AS, step), "rr", "r")
        for part, (_, word, step) in _QACC_PARTS.items()
    },
}
PREFIX = "ee."
NAMES = tuple(PREFIX + name for name in _FORMS)


@cache
def encode_pie(line: str) -> bytes:
    """Return the bytes of a line of assembly, such as ``ee.vld.128.ip q0, a2, 16``.

    Raises:
        ValueError: an operand does not fit its field.
    """
    name, *values = line.replace(",", " ").split()
    form = _FORMS[name.removeprefix(PREFIX)]
    word = form.word
    for text, operand in zip(values, form.operands, strict=True):
        number, rest = divmod(int(text.removeprefix(operand.file)), operand.step)
        count = 1 << len(operand.bits)
        # An immediate is signed, so half of its range is negative. Registers and lanes are not.
        if rest or not 0 <= number + (0 if operand.file or operand.lane else count // 2) < count:
            raise ValueError(f"{text} is out of range in '{line}'")
        word |= sum((number >> bit & 1) << position for bit, position in enumerate(operand.bits))
    return word.to_bytes(_size_of(word), "little")


def decode_pie(code: bytes) -> Instruction | None:
    """Decode the instruction at the start of `code` for the cycle model; None if it is no PIE."""
    size = _size_of(code[0])
    word = int.from_bytes(code[:size], "little")
    # An instruction of three bytes can only be PIE if its lowest four bits are 4.
    for name, form in _FORMS.items() if size == 4 or word & 15 == 4 else ():
        if (
            word & ~sum(1 << position for field in form.operands for position in field.bits)
            != form.word
        ):
            continue
        # Pair each register with its role, and then sort them into written and read ones.
        used = [("acc", form.accumulator)]
        for operand, role in zip(form.operands, form.roles, strict=True):
            number = sum((word >> position & 1) << bit for bit, position in enumerate(operand.bits))
            used += [(f"{operand.file}{number}", role)] if operand.file else []
        writes, reads = (tuple(n for n, role in used if role in (way, "b")) for way in "wr")
        return Instruction(PREFIX + name, form.kind, size, writes, reads)
    return None


def _size_of(word: int) -> int:
    """Return a PIE instruction's length in bytes: 4 if its lowest four bits are 14 or 15."""
    return 4 if word & 14 == 14 else 3
