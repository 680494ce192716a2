"""Decodes Xtensa instructions from their bytes, since Debian's objdump lacks most of the ESP32's.

The fields and opcodes are those of the Xtensa Instruction Set Architecture Reference Manual,
"Instruction Formats and Opcodes".

An instruction has fields of four bits, from the lowest: op0, t, s, r, op1 and op2. op0 selects the
group of instructions. t, s and r are register numbers, or further bits of the opcode.
"""

from __future__ import annotations

from functools import cache

from tinymlaas.targets.instructions import Instruction, Kind
from tinymlaas.targets.pie_instructions import decode_pie

# A form is an instruction's kind, the field of the register that it writes, and those of the ones
# that it reads. A capital letter stands for a register of the FPU, and w, x and y for MAC16's.
_Form = tuple[Kind, str, str]
_BINARY: _Form = (Kind.ALU, "r", "st")
_NOTHING: _Form = (Kind.ALU, "", "")
_LOAD: _Form = (Kind.LOAD, "t", "s")
_STORE: _Form = (Kind.STORE, "", "st")
_FORMS_BY_OP0: dict[int, _Form] = {
    1: (Kind.LOAD, "t", ""),  # L32R
    5: (Kind.BRANCH, "", ""),  # CALL0
    7: (Kind.BRANCH, "", "st"),  # conditional branches, such as BEQ
    8: _LOAD,  # L32I.N
    9: _STORE,  # S32I.N
    10: _BINARY,  # ADD.N
    11: (Kind.ALU, "r", "s"),  # ADDI.N
}
_MAC16_READS = {0: "xy", 1: "xy", 2: "xy", 3: "sy", 4: "xt", 5: "xt", 6: "xt", 7: "st"}  # by op2
_UNARY_FLOATS: dict[int, _Form] = {  # by t
    4: (Kind.ALU, "r", "S"),  # RFR
    5: (Kind.ALU, "R", "s"),  # WFR
    12: (Kind.FLOAT_DIVIDE, "R", "S"),  # MKSADJ.S
    13: (Kind.FLOAT_DIVIDE, "R", "RS"),  # MKDADJ.S
}


@cache  # a trace has a shared kernel's instructions once for each layer
def decode_xtensa(code: bytes) -> Instruction:
    """Decode the instruction at the start of `code` for the cycle model."""
    if vector := decode_pie(code):
        return vector
    word = int.from_bytes(code[:3], "little")
    op0, t, s, r, op1, op2 = (word >> shift & 15 for shift in range(0, 24, 4))
    kind, writes, reads = _FORMS_BY_OP0.get(op0) or (
        _classify_registers_only(op1, op2, t, r) if op0 == 0 else _classify_others(op0, op2, t, r)
    )
    # MAC16 has the registers m0 to m3. w is the one that is loaded, and x and y are the factors.
    names = {"w": f"m{r & 3}", "x": f"m{r >> 2 & 1}", "y": f"m{2 + (t >> 2 & 1)}"}
    for field, number in (("t", t), ("s", s), ("r", r)):
        names |= {field: f"a{number}", field.upper(): f"f{number}"}
    written, read = (tuple(names[field] for field in fields) for fields in (writes, reads))
    # The float loads and stores LSIP, SSIP, LSXP and SSXP also increment their address register.
    updates_base = (op0 == 3 and r & 8) or (op0 == 0 and op1 == 8 and op2 & 1)
    size = 2 if op0 >= 8 else 3
    return Instruction("", kind, size, written, read, updates=names["s"] if updates_base else "")


def _classify_others(op0: int, op2: int, t: int, r: int) -> _Form:
    if op0 == 2:  # with an offset or a constant of 8 bits
        # r is 10 for MOVI, 4 to 6 for the stores, and 12 or 13 for ADDI and ADDMI.
        forms_by_r: dict[int, _Form] = {10: (Kind.ALU, "t", ""), 4: _STORE, 5: _STORE, 6: _STORE}
        return forms_by_r.get(r) or ((Kind.ALU, "t", "s") if r >= 12 else _LOAD)
    if op0 == 3:  # loads and stores of floats
        return (Kind.STORE, "", "sT") if r & 4 else (Kind.LOAD, "T", "s")
    if op0 == 4:  # MAC16
        return Kind.ACCUMULATE, "" if op2 & 2 else "w", _MAC16_READS.get(op2, "")
    if op0 == 6:  # J, comparisons with a constant, and LOOP
        loop = t == 7 and r >= 8
        return Kind.ALU if loop else Kind.BRANCH, "", "s" if t & 3 else ""
    if op0 == 12:  # BEQZ.N and BNEZ.N, or MOVI.N
        return (Kind.BRANCH, "", "s") if t & 8 else (Kind.ALU, "s", "")
    # op0 is 13: MOV.N if r is 0, and RET.N or RETW.N if r is 15.
    returns = r == 15 and t < 2
    return (Kind.ALU, "t", "s") if r == 0 else (Kind.BRANCH, "", "") if returns else _NOTHING


def _classify_registers_only(op1: int, op2: int, t: int, r: int) -> _Form:
    form = _BINARY
    if op1 == 0 and op2 in (0, 4):  # CALLX0, JX and RET; or it sets the shift amount
        form = (Kind.BRANCH if op2 == r == 0 else Kind.ALU, "", "s")
    elif op1 == 1 and op2 < 12:  # shifts
        form = (Kind.ALU, "r", "s" if op2 in (0, 1, 10) else "st" if op2 == 8 else "t")
    elif op1 == 1 or (op1 == 2 and op2 >= 8):  # multiplications, divisions and remainders
        form = (Kind.DIVIDE if op1 == 2 and op2 >= 12 else Kind.MULTIPLY, "r", "st")
    elif op1 == 3 and op2 < 4:  # RSR, WSR, SEXT and CLAMPS
        form = (Kind.ALU, *(("t", ""), ("", "t"), ("r", "s"), ("r", "s"))[op2])
    elif op1 in (4, 5):  # EXTUI
        form = (Kind.ALU, "r", "t")
    elif op1 == 8:  # floats with an index
        form = (Kind.STORE, "", "stR") if op2 & 4 else (Kind.LOAD, "R", "st")
    elif op1 == 10:  # arithmetic on floats
        form = _classify_floats(op2, t)
    elif op1 == 11:  # comparisons and conditional moves of floats
        form = (Kind.ALU, "", "ST") if op2 < 8 else (Kind.ALU, "R", "RS")
    return form


def _classify_floats(op2: int, t: int) -> _Form:
    # Sums and products come first, and from 4 on the multiply-adds.
    if op2 < 8:
        return (Kind.FLOAT, "R", "ST") if op2 < 4 else (Kind.FLOAT_ACCUMULATE, "R", "RST")
    if op2 == 15:
        return _UNARY_FLOATS.get(t, (Kind.ALU, "R", "S"))
    return (Kind.FLOAT, "R", "s") if op2 in (12, 13) else (Kind.ALU, "r", "S")  # conversions
