"""Gives the cycles of MSP430 instructions, from TI's SLAU445, tables 4-9 and 4-10.

The time of an instruction follows from its first word alone, even that of a jump.
RETI is not priced, since a module has no interrupt handler.

With two operands, that word has the opcode in bits 12-15, the source register in bits 8-11, the
source's addressing mode in bits 4-5 and the destination register in bits 0-3. Bit 7 says that the
destination is in memory. With one operand, it has the opcode in bits 7-9, the addressing mode in
bits 4-5 and the register in bits 0-3.
"""

from __future__ import annotations

# Numbers of registers.
_PC = 0
_SR = 2
_CONSTANTS = 3  # the register that only generates constants
# The addressing modes.
_REGISTER, _INDEXED, _INDIRECT, _INCREMENT = range(4)
# Words below the jumps have one operand.
_FIRST_JUMP = 0x2000
_FIRST_WITH_TWO_OPERANDS = 0x4000
_ONE_ACCESS = (0x4, 0x9, 0xB)  # mov, cmp and bit do not both read and write their destination
# Opcodes with one operand.
_PUSH = 4
_CALL = 5
# The cycles of an instruction, indexed by the addressing mode of its source.
_CYCLES_TO_REGISTER = (1, 3, 2, 2)
_SHIFT_CYCLES = (1, 4, 3, 3)


def count_cycles(word: int) -> int:
    """Return the cycles of the instruction that begins with `word`."""
    if word >= _FIRST_WITH_TWO_OPERANDS:
        return _two_operand_cycles(word)
    if word >= _FIRST_JUMP:
        return 2
    operation = word >> 7 & 7
    register = word & 15
    mode = _addressing_mode(word, register)
    if operation == _PUSH:
        return 3 + (mode == _INDEXED)
    if operation == _CALL:
        return 5 + (register == _SR) if mode == _INDEXED else 4
    return _SHIFT_CYCLES[mode]


def _two_operand_cycles(word: int) -> int:
    """Return the cycles by the destination: memory, the program counter or another register."""
    source = word >> 8 & 15
    to_memory = word & 0x80
    mode = _addressing_mode(word, source)
    if to_memory:
        return _CYCLES_TO_REGISTER[mode] + 3 - (word >> 12 in _ONE_ACCESS)
    if word & 15 == _PC:
        return 3 if (source, mode) == (_PC, _INCREMENT) else _CYCLES_TO_REGISTER[mode] + 2
    return _CYCLES_TO_REGISTER[mode]


def _addressing_mode(word: int, register: int) -> int:
    """Return an MSP430 source operand's addressing mode; generated constants are registers."""
    mode = word >> 4 & 3
    generated = register == _CONSTANTS or (register == _SR and mode >= _INDIRECT)
    return _REGISTER if generated else mode
