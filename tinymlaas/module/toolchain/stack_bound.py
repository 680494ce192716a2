"""Computes the most stack that functions of a linked program can take, whatever their input.

It follows every branch and call of the machine code, so the C library's assembly counts too.
The *depth* at an instruction is the bytes that its call has pushed by then. An instruction is
visited again only with a greater depth. A *switch* is a jump to a computed address, and its
*cases* are the addresses to which it may lead.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import dataclass, field

from tinymlaas.contract.device import Core
from tinymlaas.module.toolchain.listing import DisassembledLine, Listing, can_disassemble
from tinymlaas.module.toolchain.stack_effects import (
    Effect,
    Flow,
    UnboundedStack,
    decode_riscv_effect,
    decode_thumb_effect,
)
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of

_DECODERS = {CoreFamily.CORTEX_M: decode_thumb_effect, CoreFamily.RV32: decode_riscv_effect}
_MAX_NESTED_CALLS = 64  # beyond it, the code is taken to be recursive
_MAX_VISITS = 16  # of one instruction, each with a deeper stack; beyond it, a loop pushes
_SWITCH_HELPERS = "__gnu_thumb1_case_"  # libgcc's, which return to one of the caller's cases


def can_bound_stack(core: Core) -> bool:
    """Return whether this machine can analyse code for `core`."""
    return family_of(core) in _DECODERS and can_disassemble(core)


def bound_stack(listing: Listing, core: Core, functions: Collection[str]) -> int | None:
    """Return the most bytes of stack that a call of one of `functions` can take.

    The result is None for recursion, calls through pointers and frames of variable size.
    """
    program = _Program(listing, core)
    entries = [symbol.address_range.start for symbol in listing.symbols if symbol.name in functions]
    try:
        return max((program.walk_call(entry).max_bytes for entry in entries), default=None)
    except (UnboundedStack, ValueError, LookupError):  # or operands in an unknown notation
        return None


@dataclass(frozen=True)
class _Switch:
    """A computed jump at `address`, with the stack's `depth` there."""

    address: int
    depth: int
    may_be_tail_call: bool


@dataclass
class _Call:
    """The walk through one call. A tail call is a jump, and so a part of the same walk.

    Attributes:
        pending: Addresses to visit, each with the stack's depth there.
        switches: Switches to visit when nothing else is pending.
        cases: Where the switches of each function may lead.
        depths: The rising depths with which each address was visited.
        previous: The instruction through which each address was first reached.
        max_bytes: The deepest stack, with that of all callees.
        kept_bytes: What is still on the stack after the return.
    """

    pending: list[tuple[int, int]]
    switches: list[_Switch] = field(default_factory=list)
    cases: dict[range, list[int]] = field(default_factory=dict)
    depths: dict[int, list[int]] = field(default_factory=dict)
    previous: dict[int, DisassembledLine] = field(default_factory=dict)
    max_bytes: int = 0
    kept_bytes: int = 0

    def add_successor(self, line: DisassembledLine, address: int, depth: int) -> None:
        if address not in self.depths:
            self.previous[address] = line
        self.pending.append((address, depth))

    def pop_switch(self) -> _Switch:
        """Remove and return a switch; one that might be a tail call only if there is no other.

        Otherwise such a jump would claim the cases of a real switch, and so pass for a switch.
        """
        self.switches.sort(key=lambda switch: not switch.may_be_tail_call)
        return self.switches.pop()

    def list_earlier(self, line: DisassembledLine) -> Iterator[DisassembledLine]:
        """Yield the instructions through which `line` was first reached, the latest first."""
        while line.address in self.previous:
            line = self.previous[line.address]
            yield line


class _Program:
    """A linked program, whose functions are each walked once, and remembered by their address."""

    def __init__(self, listing: Listing, core: Core) -> None:
        self._listing = listing
        self._decode = _DECODERS[family_of(core)]
        self._functions = [symbol for symbol in listing.symbols if symbol.function]
        self._names = {function.address_range.start: function.name for function in self._functions}
        self._calls: dict[int, _Call] = {}

    def walk_call(self, entry: int, nesting: int = 0) -> _Call:
        """Visit all that a call of the function at `entry` reaches; `nesting` counts callers."""
        if entry in self._calls:
            return self._calls[entry]
        if nesting > _MAX_NESTED_CALLS:
            raise UnboundedStack(f"recursion at {entry:#x}")
        call = _Call(pending=[(entry, 0)])
        while call.pending or call.switches:
            self._visit_pending(call, nesting)
            if call.switches:
                self._visit_cases(call, call.pop_switch(), nesting)
        self._calls[entry] = call
        return call

    def _visit_pending(self, call: _Call, nesting: int) -> None:
        while call.pending:
            address, depth = call.pending.pop()
            self._visit(call, address, depth, nesting)

    def _visit_cases(self, call: _Call, switch: _Switch, nesting: int) -> None:
        """Visit a switch's cases: all code of its function that nothing else reaches.

        So no table is read. Compiled code has the same depth on all ways to an instruction.
        """
        function = next(
            (x.address_range for x in self._functions if switch.address in x.address_range),
            range(0),
        )
        is_first = function not in call.cases
        cases = call.cases.setdefault(function, [])
        call.pending += [(case, switch.depth) for case in cases]
        for line in self._listing.list_lines(function) if is_first else ():
            if line.address not in call.depths and not _is_padding(line):
                cases.append(line.address)
                call.pending.append((line.address, switch.depth))
                self._visit_pending(call, nesting)
        if not function or (switch.may_be_tail_call and not (cases and is_first)):
            raise UnboundedStack(f"a jump through a pointer at {switch.address:#x}")

    def _visit(self, call: _Call, address: int, depth: int, nesting: int) -> None:
        """Apply the instruction at `address` to the stack's `depth`, and queue its successors."""
        depths = call.depths.setdefault(address, [])
        line = self._listing.line_at(address)
        if line is None or (depths and depth <= depths[-1]):
            return  # data follows only padding, or a call that does not return
        depths.append(depth)
        if len(depths) > _MAX_VISITS or not line.mnemonic:
            raise UnboundedStack(f"a loop that pushes, or an unknown instruction: {line}")
        effect = self._decode(line, call.list_earlier(line), self._listing)
        if effect.is_conditional:
            call.add_successor(line, line.end, depth)
        depth += effect.pushed_bytes
        call.max_bytes = max(call.max_bytes, depth)
        if effect.flow is Flow.NEXT:
            # Padding before the next function does not run on into it.
            if not (_is_padding(line) and line.end in self._names):
                call.add_successor(line, line.end, depth)
        elif effect.flow is Flow.JUMP:
            call.add_successor(line, self._require_code(effect.target), depth)
        elif effect.flow is Flow.RETURN:
            call.kept_bytes = max(call.kept_bytes, depth)
        elif effect.flow in (Flow.CALL, Flow.PROLOGUE_CALL):
            self._visit_callee(call, line, effect, depth, nesting)
        else:
            # A tail call needs a frame that has been popped.
            may_be_tail_call = effect.flow is Flow.COMPUTED_JUMP and depth <= 0
            call.switches.append(_Switch(address, depth, may_be_tail_call))

    def _visit_callee(
        self, call: _Call, line: DisassembledLine, effect: Effect, depth: int, nesting: int
    ) -> None:
        """Add the stack of the function that `line` calls, and queue what follows the call."""
        target = self._require_code(effect.target)
        if target in self._names or effect.flow is Flow.PROLOGUE_CALL:
            callee = self.walk_call(target, nesting + 1)
            call.max_bytes = max(call.max_bytes, depth + callee.max_bytes)
            depth += callee.kept_bytes if effect.flow is Flow.PROLOGUE_CALL else 0
        else:  # ARMv6-M's long jump, or a subroutine in assembly
            call.add_successor(line, target, depth)
        if self._names.get(target, "").startswith(_SWITCH_HELPERS):
            call.switches.append(_Switch(line.address, depth, may_be_tail_call=False))
        elif line.end not in self._names:  # or else the callee does not return
            call.add_successor(line, line.end, depth)

    def _require_code(self, address: int) -> int:
        if self._listing.line_at(address) is None:
            raise UnboundedStack(f"no code at {address:#x}")
        return address


def _is_padding(line: DisassembledLine) -> bool:
    # `mov r8, r8` is Thumb-1's instruction that does nothing.
    return line.mnemonic.startswith("nop") or (line.mnemonic, line.operands) == ("mov", "r8, r8")
