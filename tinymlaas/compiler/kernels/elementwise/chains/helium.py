"""Writes a formula as Helium's assembly, in four lanes of 32 bits.

Helium has three units: for memory, for multiplications, and for other arithmetic. An instruction
takes two cycles, of which the second overlaps with the next one if that is for another unit. So two
vectors are computed at once, in four registers each, and their instructions are merged in the order
that waits least. The timing is that of `CortexM55` in ``targets/pipelines.py``.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from itertools import count
from typing import NamedTuple

from tinymlaas.compiler.kernels.elementwise.chains.curves import MIDDLE
from tinymlaas.compiler.kernels.elementwise.chains.formula import (
    Atom,
    Clamped,
    Input,
    Interpolated,
    Linear,
    LookedUp,
    Product,
    Rescaled,
    Shifted,
    UnsuitedChain,
)
from tinymlaas.compiler.kernels.elementwise.chains.registers import Operation, allocate_registers
from tinymlaas.compiler.kernels.elementwise.chains.tables import Tables
from tinymlaas.compiler.layers.scales import RANGES
from tinymlaas.contract.tensors import DType

LANES = 8
"""The elements of one turn of the loop."""
# With the loop's count, these leave a frame pointer and one reserved register.
_MAX_CORE_REGISTERS = 10
_MAX_POINTERS = 5  # widening loads and narrowing stores take only r0 to r7
_MEMORY = "memory"
_MULTIPLIER = "multiplier"
_ALU = "alu"
_GATHER_LEAD = 4  # cycles by which a gather needs its offsets earlier
_MAX_NARROWING_SHIFT = 16


class HeliumLoop(NamedTuple):
    """The body of the loop, and the `cycles` of a turn.

    The lines advance the operands ``x0``, ``x1`` … of the inputs at `positions`, and ``to``. They
    read the other `operands`, which are C expressions by their names, and may change ``spare``.
    """

    lines: list[str]
    positions: list[int]
    operands: dict[str, str]
    needs_spare: bool
    cycles: int


def write_loop(formula: Linear, dtype: DType, tables: Tables) -> HeliumLoop:
    """Return the assembly that computes `LANES` elements.

    Raises:
        UnsuitedChain: the formula needs too many registers.
    """
    writer = _Writer(tables, dtype)
    writer.store(formula)
    operations = _drop_needless_copies(writer.operations)
    pointers = len(writer.positions) + 1
    if pointers > _MAX_POINTERS or pointers + len(writer.table_names) >= _MAX_CORE_REGISTERS:
        raise UnsuitedChain("it needs too many registers")
    # Numbers that find no register are set before each use. Short ones take one instruction less.
    numbers = sorted(writer.numbers, key=lambda number: -len(_write_moves(number)))
    free = _MAX_CORE_REGISTERS - pointers - len(writer.table_names)
    register_numbers = numbers if len(numbers) <= free else numbers[: free - 1]
    for number in numbers[len(register_numbers) :]:
        operations = [_without_register(operation, number) for operation in operations]
    operands = {name: name for name in writer.table_names}
    operands |= {_name(n): "INT32_MIN" if n == -(2**31) else str(n) for n in register_numbers}
    try:
        first, second = (allocate_registers(operations, range(n, n + 4)) for n in (0, 4))
        schedule = _interleave(first, second)
    except UnsuitedChain:
        schedule = _Schedule()
        for operation in 2 * allocate_registers(operations, range(8)):
            schedule = schedule.then(operation)
    lines = [line for operation in schedule.operations for line in str(operation).splitlines()]
    return HeliumLoop(
        lines, writer.positions, operands, register_numbers != numbers, schedule.cycles
    )


def _name(number: int) -> str:
    return f"n{number}".replace("-", "_")


def _write_moves(number: int) -> list[str]:
    """Return the instructions that set the operand ``spare`` to `number`."""
    if -256 <= number < 0:
        return [f"mvn %[spare], #{~number}"]
    high, low = divmod(number % 2**32, 2**16)
    return [f"movw %[spare], #{low}", *[f"movt %[spare], #{high}"] * bool(high)]


def _without_register(operation: Operation, number: int) -> Operation:
    operand = f"%[{_name(number)}]"
    if operand not in operation.text:
        return operation
    lines = [*_write_moves(number), operation.text.replace(operand, "%[spare]")]
    return replace(operation, text="\n".join(lines))


@dataclass
class _Writer:
    """Collects the `operations` of one vector. Its methods return the number of a register."""

    tables: Tables
    dtype: DType
    operations: list[Operation] = field(default_factory=list)
    positions: list[int] = field(default_factory=list)
    table_names: list[str] = field(default_factory=list)
    numbers: list[int] = field(default_factory=list)
    _registers: dict[Atom | Linear, int] = field(default_factory=dict)
    _new_registers: count[int] = field(default_factory=count)

    def store(self, formula: Linear) -> None:
        """Add the operations that compute and store `formula`."""
        atom = formula.only_atom
        saturates = isinstance(atom, Clamped) and (atom.floor, atom.ceiling) == RANGES[DType.INT16]
        if isinstance(atom, Clamped) and saturates and not formula.constant:
            # The store takes each lane's low half, so a narrowing instruction can saturate.
            register, right, rounds = self._divide(atom.value)
            if 0 < right <= _MAX_NARROWING_SHIFT:
                text = f"vq{'r' * rounds}shrnb.s32 {{0}}, {{1}}, #{right}"
            else:
                register = self._shift(register, right, rounds=rounds)
                text = "vqmovnb.s32 {0}, {1}"
            register = self._emit(_ALU, text, register, delay=2)
        else:
            register = self._sum(formula)
        text = f"vstr{self._width}.32 {{0}}, [%[to]], #{4 * self.dtype.itemsize}"
        self.operations.append(Operation(text, (), (register,), _MEMORY))

    @property
    def _width(self) -> str:
        return "b" if self.dtype is DType.INT8 else "h"

    def _emit(self, unit: str, text: str, *reads: int, delay: int = 0, early: bool = False) -> int:
        result = next(self._new_registers)
        delay = delay or int(unit == _MULTIPLIER)
        self.operations.append(Operation(text, (result,), reads, unit, delay, early))
        return result

    def _number(self, value: int) -> str:
        """Return the operand of the core's register that holds `value`."""
        value = (value + 2**31) % 2**32 - 2**31
        if value not in self.numbers:
            self.numbers.append(value)
        return f"%[{_name(value)}]"

    def _accumulate(self, total: int, register: int, factor: int) -> int:
        result = self._emit(_ALU, _COPY, total)
        text = f"vmla.s32 {{0}}, {{2}}, {self._number(factor)}"
        self.operations.append(Operation(text, (result,), (result, register), _MULTIPLIER, 1))
        return result

    def _gather(self, instruction: str, table: str, offsets: int, scaling: str = "") -> int:
        if table not in self.table_names:
            self.table_names.append(table)
        text = f"{instruction} {{0}}, [%[{table}], {{1}}{scaling}]"
        return self._emit(_MEMORY, text, offsets, early=True)

    def _sum(self, value: Linear) -> int:
        if value in self._registers:
            return self._registers[value]
        # Inputs come last, so that they take no register while the other terms are computed.
        terms = sorted(value.terms, key=lambda term: isinstance(term[0], Input))
        (atom, factor), *other_terms = terms
        total = self._atom(atom)
        if factor > 1 and factor.bit_count() == 1:
            total = self._emit(_ALU, f"vshl.i32 {{0}}, {{1}}, #{factor.bit_length() - 1}", total)
        elif factor != 1:
            total = self._emit(_MULTIPLIER, f"vmul.i32 {{0}}, {{1}}, {self._number(factor)}", total)
        for atom, factor in other_terms:
            total = self._accumulate(total, self._atom(atom), factor)
        if value.constant:
            total = self._emit(
                _ALU, f"vadd.i32 {{0}}, {{1}}, {self._number(value.constant)}", total
            )
        self._registers[value] = total
        return total

    def _atom(self, atom: Atom) -> int:
        if atom not in self._registers:
            self._registers[atom] = self._compute(atom)
        return self._registers[atom]

    def _compute(self, atom: Atom) -> int:
        match atom:
            case Input(position=position):
                self.positions.append(position)
                step = 4 * self.dtype.itemsize
                return self._emit(
                    _MEMORY, f"vldr{self._width}.s32 {{0}}, [%[x{position}]], #{step}"
                )
            case Product():
                factors = sorted((atom.first, atom.second), key=_is_input)
                return self._emit(_MULTIPLIER, "vmul.i32 {0}, {1}, {2}", *map(self._sum, factors))
            case Clamped():
                return self._clamp(atom)
            case LookedUp():
                table = self.tables.add(atom.table, 128)
                return self._gather("vldrb.s32", table, self._sum(atom.value))
            case Interpolated():
                return self._interpolate(atom)
        register, right, rounds = self._divide(Linear.of(atom))
        return self._shift(register, right, rounds=rounds)

    def _shift(self, register: int, right: int, *, rounds: bool = False) -> int:
        if not right:
            return register
        text = f"v{'r' * rounds}shr.s32 {{0}}, {{1}}, #{right}"
        return self._emit(_ALU, text, register, delay=int(rounds))

    def _divide(self, value: Linear) -> tuple[int, int, bool]:
        """Return a register, the shift that turns it into `value`, and whether that rounds."""
        atom = None if value.constant or value.only_atom in self._registers else value.only_atom
        if isinstance(atom, Shifted):
            return self._sum(atom.value), atom.right, False
        if not isinstance(atom, Rescaled):
            return self._sum(value), 0, False
        high = self._multiply_high(self._sum(atom.value), atom.multiplier)
        if not atom.right or atom.value.low >= 0:
            return high, atom.right, True
        # Helium rounds halves up. A factor just above 2^-right takes negative halves down, and
        # changes nothing else while the value is small. Otherwise negative values lose 1.
        if max(-atom.value.low, atom.value.high) < 1 << 31 - atom.right:
            return self._multiply_high(high, (1 << 31 - atom.right) + 1), 0, False
        return self._accumulate(high, self._shift(high, 31), 1), atom.right, True

    def _multiply_high(self, register: int, multiplier: int) -> int:
        text = f"vqrdmulh.s32 {{0}}, {{1}}, {self._number(multiplier)}"
        return self._emit(_MULTIPLIER, text, register)

    def _saturate(self, register: int, right: int, bits: int) -> int:
        """Return `register` >> `right`, saturated to so many `bits`."""
        if (left := 32 - bits - right) <= 0:
            return self._shift(register, right)
        register = self._emit(_ALU, f"vqshl.s32 {{0}}, {{1}}, #{left}", register, delay=1)
        return self._shift(register, 32 - bits)

    def _clamp(self, atom: Clamped) -> int:
        register, right, rounds = self._divide(atom.value)
        saturates = (atom.floor, atom.ceiling) == RANGES[self.dtype]
        if rounds or not saturates:
            register = self._shift(register, right, rounds=rounds)
            right = 0
        if saturates:
            return self._saturate(register, right, 8 * self.dtype.itemsize)
        for name, bound, is_reached in (
            ("vmax", atom.floor, atom.value.low < atom.floor),
            ("vmin", atom.ceiling, atom.value.high > atom.ceiling),
        ):
            if is_reached:
                bounds = self._emit(_ALU, self._fill(bound))
                register = self._emit(_ALU, f"{name}.s32 {{0}}, {{1}}, {{2}}", register, bounds)
        return register

    def _fill(self, value: int) -> str:
        """Return the instruction that sets all lanes; with an immediate, it saves a register."""
        if value >= 0 and (value < 256 or value % 256 == 255):
            return f"vmov.i32 {{0}}, #{value}"
        return f"vdup.32 {{0}}, {self._number(value)}"

    def _interpolate(self, atom: Interpolated) -> int:
        curve = atom.curve
        half = 1 << atom.right >> 1
        position = self._shift(self._sum(atom.value + -half), atom.right, rounds=True)
        if atom.leaves_table:  # the outermost segments are flat, so the position may stay
            segment = self._saturate(position, curve.bits, MIDDLE.bit_length())
        else:
            segment = self._shift(position, curve.bits)
        slopes = self.tables.add(curve.slopes, MIDDLE)
        slope = self._gather("vldrh.u32", slopes, segment, ", uxtw #1")
        rise = self._emit(_MULTIPLIER, "vmul.i32 {0}, {1}, {2}", slope, position)
        intercepts = self.tables.add(curve.intercepts, MIDDLE)
        intercept = self._gather("vldrw.u32", intercepts, segment, ", uxtw #2")
        return self._shift(self._accumulate(intercept, rise, 1), curve.shift)


_COPY = "vmov {0}, {1}"


def _is_input(value: Linear) -> bool:
    return isinstance(value.only_atom, Input)


def _drop_needless_copies(operations: Sequence[Operation]) -> list[Operation]:
    """Let an accumulation change its operand's register, if nothing else reads that later."""
    last_read = {n: index for index, x in enumerate(operations) for n in x.reads}
    originals: dict[int, int] = {}
    remaining = []
    for index, operation in enumerate(operations):
        writes, reads = (
            tuple(originals.get(number, number) for number in side)
            for side in (operation.writes, operation.reads)
        )
        if operation.text == _COPY and last_read[operation.reads[0]] == index:
            originals[writes[0]] = reads[0]
        else:
            remaining.append(replace(operation, writes=writes, reads=reads))
    return remaining


@dataclass(frozen=True)
class _Schedule:
    """Instructions in order, their `cycles`, and the cycle from which each register is `ready`."""

    operations: tuple[Operation, ...] = ()
    cycles: int = 0
    ready: tuple[int, ...] = (0,) * 8

    def then(self, operation: Operation) -> _Schedule:
        # The turn before has ended with a store.
        last_unit = self.operations[-1].unit if self.operations else _MEMORY
        is_gather = operation.early
        lead = _GATHER_LEAD if is_gather else 0 if operation.writes else -1
        starts = (self.ready[register] + lead for register in operation.reads)
        wait = operation.text.count("\n") or operation.unit == last_unit  # scalar moves fill it
        end = max([self.cycles + wait, *starts]) + 1 + is_gather
        ready = list(self.ready)
        for register in operation.writes:
            ready[register] = end + operation.delay
        return _Schedule((*self.operations, operation), end, tuple(ready))


def _interleave(first: Sequence[Operation], second: Sequence[Operation]) -> _Schedule:
    """Merge two vectors' instructions, by dynamic programming over how many of each are done.

    The first vector stays ahead, since both advance the same pointers.
    """
    # The key also says which vector had the last instruction.
    best = {(0, 0, 0): _Schedule()}
    for _ in range(len(first) + len(second)):
        longer: dict[tuple[int, int, int], _Schedule] = {}
        for (ahead, behind, _last), schedule in best.items():
            options = []
            if ahead < len(first):
                options.append(((ahead + 1, behind, 0), schedule.then(first[ahead])))
            if behind < ahead:
                options.append(((ahead, behind + 1, 1), schedule.then(second[behind])))
            for key, option in options:
                longer[key] = min(longer.get(key, option), option, key=_rank)
        best = longer
    return min(best.values(), key=_rank)


def _rank(schedule: _Schedule) -> tuple[int, int]:
    return schedule.cycles, sum(schedule.ready)
