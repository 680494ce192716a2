"""Decodes what a Thumb or RV32 instruction does to the stack pointer and the flow of control."""

from __future__ import annotations

import re
from collections.abc import Iterator
from enum import Enum, auto
from typing import NamedTuple

from tinymlaas.module.toolchain.listing import DisassembledLine, Listing
from tinymlaas.targets.instructions import CONDITION


class UnboundedStack(Exception):
    """The code does something whose use of the stack cannot be read from it."""


class Flow(Enum):
    """Where control goes after an instruction."""

    NEXT = auto()
    JUMP = auto()
    CALL = auto()
    PROLOGUE_CALL = auto()  # the callee leaves its frame to the caller, as __riscv_save_0 does
    SWITCH = auto()  # to one of several places in this function
    COMPUTED_JUMP = auto()  # a switch, or a tail call through a pointer
    RETURN = auto()


class Effect(NamedTuple):
    """What an instruction does.

    Attributes:
        flow: Where control goes.
        target: The address of a jump or call.
        pushed_bytes: By how much the stack grows; negative if it shrinks.
        is_conditional: Whether the instruction may also do nothing.
    """

    flow: Flow = Flow.NEXT
    target: int = 0
    pushed_bytes: int = 0
    is_conditional: bool = False


Earlier = Iterator[DisassembledLine]
"""The instructions that have led to one, the latest first."""

_NO_EFFECT = Effect()
_THUMB_BRANCH = re.compile(f"(b|bl|bx|blx){CONDITION}")
# Branches that test a register: compare-and-branch, and Armv8.1-M's low-overhead loops.
_THUMB_TESTING_BRANCHES = ("cbz", "cbnz", "le", "letp", "wls", "wlstp")
# Transfers of several registers. Group 1 is the operation, and group 2 the condition.
_THUMB_MULTIPLE = re.compile(f"v?(push|stmdb|pop|ldmia|ldm){CONDITION}")
# Loads and stores with one address. Group 1 is the condition.
_THUMB_SINGLE = re.compile(f"v?(?:ldr|str)s?[bhdw]??{CONDITION}")
_THUMB_ARITHMETIC = re.compile(f"(add|sub)w?{CONDITION}")
# An address that also moves sp, before the access (group 1) or after it (group 2).
_THUMB_WRITEBACK = re.compile(r"\[sp, #(-?\w+)\]!|\[sp\], #(-?\w+)")
_TRAPS = ("udf", "trap", "unimp")


def decode_thumb_effect(line: DisassembledLine, earlier: Earlier, listing: Listing) -> Effect:
    """Return the effect of a Cortex-M's instruction.

    Raises:
        UnboundedStack: it calls through a pointer, or moves the stack by an unknown amount.
    """
    name = line.mnemonic.partition(".")[0]
    if branch := _THUMB_BRANCH.fullmatch(name):
        effect = _decode_thumb_branch(branch[1], line, earlier, listing)
        return effect._replace(is_conditional=bool(branch[2]))
    if name in _THUMB_TESTING_BRANCHES:
        return Effect(Flow.JUMP, _parse_target(line), is_conditional=True)
    if name in ("tbb", "tbh"):
        return Effect(Flow.SWITCH)
    if name in _TRAPS:
        return Effect(Flow.RETURN)
    if "sp" in line.operands or "pc" in line.operands or _THUMB_MULTIPLE.fullmatch(name):
        return _decode_thumb_write(name, line, earlier, listing)
    return _NO_EFFECT


def _decode_thumb_branch(
    name: str, line: DisassembledLine, earlier: Earlier, listing: Listing
) -> Effect:
    """Decode b, bl, bx or blx. A bx returns if its register is lr, or was popped."""
    if name in ("b", "bl"):
        return Effect(Flow.JUMP if name == "b" else Flow.CALL, _parse_target(line))
    if name == "blx":
        raise UnboundedStack(f"a call through a pointer: {line}")
    (register,) = _split_operands(line)
    is_return = register == "lr" or _find_writer(register, earlier, listing).mnemonic == "pop"
    return Effect(Flow.RETURN if is_return else Flow.COMPUTED_JUMP)


def _decode_thumb_write(
    name: str, line: DisassembledLine, earlier: Earlier, listing: Listing
) -> Effect:
    """Decode an instruction that is no branch, but may write `sp` or `pc`."""
    operands = _split_operands(line)
    multiple = _THUMB_MULTIPLE.fullmatch(name)
    if multiple and line.operands.startswith(("{", "sp!")):
        size = 4 * listing.instruction_at(line.address).words
        return Effect(
            flow=Flow.RETURN if "pc" in operands else Flow.NEXT,
            pushed_bytes=size if multiple[1] in ("push", "stmdb") else -size,
            is_conditional=bool(multiple[2]),
        )
    writeback = _THUMB_WRITEBACK.search(line.operands)
    if writeback and (single := _THUMB_SINGLE.fullmatch(name)):
        return Effect(
            flow=Flow.RETURN if operands[0] == "pc" else Flow.NEXT,
            pushed_bytes=-int(writeback[1] or writeback[2], 0),
            is_conditional=bool(single[1]),
        )
    if set(operands[:-1]) == {"sp"} and (arithmetic := _THUMB_ARITHMETIC.fullmatch(name)):
        amount = _evaluate(operands[-1], earlier, listing)
        pushed = amount if arithmetic[1] == "sub" else -amount
        return Effect(pushed_bytes=pushed, is_conditional=bool(arithmetic[2]))
    if operands[0] == "pc" and name in ("mov", "add", "ldr"):
        return Effect(Flow.RETURN if operands == ["pc", "lr"] else Flow.COMPUTED_JUMP)
    instruction = listing.instruction_at(line.address)
    if {"sp", "pc"} & {*instruction.writes, instruction.updates} or writeback:
        raise UnboundedStack(f"an unknown change of sp or pc: {line}")
    return _NO_EFFECT


def decode_riscv_effect(line: DisassembledLine, earlier: Earlier, listing: Listing) -> Effect:
    """Return the effect of an RV32 instruction. Raises as `decode_thumb_effect` does."""
    name = line.mnemonic
    if name.startswith(("beq", "bne", "blt", "ble", "bgt", "bge")):
        return Effect(Flow.JUMP, _parse_target(line), is_conditional=True)
    if name in ("j", "jal", "jr", "jalr"):
        return _decode_riscv_jump(line, earlier)
    if name == "ret" or name in _TRAPS:
        return Effect(Flow.RETURN)
    if not line.operands.startswith("sp,") or name == "sw":
        return _NO_EFFECT
    operands = _split_operands(line)
    if name not in ("add", "addi", "sub") or operands[1] != "sp":
        raise UnboundedStack(f"an unknown change of sp: {line}")
    amount = _evaluate(operands[-1], earlier, listing)
    return Effect(pushed_bytes=amount if name == "sub" else -amount)


def _decode_riscv_jump(line: DisassembledLine, earlier: Earlier) -> Effect:
    """Decode j, jal, jr or jalr as a jump, a call or a return."""
    operands = _split_operands(line)
    # `base` is the target or the register that holds it. A link register may come before it.
    is_direct = line.mnemonic in ("j", "jal")
    *links, base = operands if is_direct else [x for x in operands if x[0].isalpha()]
    # The register that gets the return address tells a jump from a call.
    link = links[0] if links else "zero" if line.mnemonic in ("j", "jr") else "ra"
    flow = {"zero": Flow.JUMP, "ra": Flow.CALL}.get(link, Flow.PROLOGUE_CALL)
    if is_direct:
        return Effect(flow, _parse_target(line))
    before = next(earlier, line)
    # A far jump is a pair: auipc adds the upper 20 bits of the distance, and the jump the rest.
    if before.mnemonic == "auipc" and before.operands.startswith(f"{base},"):
        high = int(_split_operands(before)[1], 0) << 12
        low = sum(int(operand, 0) for operand in operands if not operand[0].isalpha())
        return Effect(flow, (before.address + high + low) % (1 << 32))
    if flow is not Flow.JUMP:
        raise UnboundedStack(f"a call through a pointer: {line}")
    # t0 is RISC-V's alternate link register, through which a prologue's helper returns.
    return Effect(Flow.RETURN if base in ("ra", "t0") else Flow.COMPUTED_JUMP)


def _evaluate(operand: str, earlier: Earlier, listing: Listing) -> int:
    """Return a number, or the constant in a register, as compilers build a large frame's size."""
    if not operand[0].isalpha():
        return int(operand, 0)
    if operand == "zero":
        return 0
    line = _find_writer(operand, earlier, listing)
    name = line.mnemonic.partition(".")[0]
    # With two operands, as in `adds r3, #4`, the destination is also the source.
    *_, source, last = operand, *_split_operands(line)
    is_immediate = not last[0].isalpha()
    if name in ("li", "mov", "movs", "movw"):
        value = _evaluate(last, earlier, listing)
    elif name == "lui":
        value = int(last, 0) << 12
    elif name in ("add", "addi", "adds") and is_immediate:
        value = _evaluate(source, earlier, listing) + int(last, 0)
    elif name in ("lsls", "sll", "slli") and is_immediate:
        value = _evaluate(source, earlier, listing) << int(last, 0)
    elif name == "ldr" and source == "pc":
        # In Thumb, pc reads as the instruction's address plus 4, rounded down to a word.
        value = listing.word_at((line.address + 4) // 4 * 4 + int(last, 0))
    else:
        raise UnboundedStack(f"a frame of variable size: {line}")
    # Wrap to a signed number of 32 bits.
    return (value + (1 << 31)) % (1 << 32) - (1 << 31)


def _find_writer(register: str, earlier: Earlier, listing: Listing) -> DisassembledLine:
    for line in earlier:
        if register in listing.instruction_at(line.address).writes:
            return line
    raise UnboundedStack(f"{register} comes from the caller")


def _split_operands(line: DisassembledLine) -> list[str]:
    """Return the registers and numbers of an instruction, without objdump's comment."""
    return re.findall(r"-?\w+", line.operands.partition(" # ")[0])


def _parse_target(line: DisassembledLine) -> int:
    return int(_split_operands(line)[-1], 16)
