"""Writes a formula of int16 as assembly for the ESP32-S3's vector unit, in eight lanes of 16 bits.

PIE is Espressif's name for that unit. It adds products of 16-bit lanes to sums of 40 bits, in QACC.
``ee.srcmb`` shifts these sums to the right, and reads them saturated to 16 bits. So a wider value
is held as two *digits*, and any rounded result is a long multiplication: the products of the lowest
digits are added, the sums are shifted, the next products are added, and so on. Nested floors of
quotients by powers of two are the floor of the whole quotient, so this is exact.

A constant is a vector in a table, which each turn reads from start to end. Most are loaded for
free, by an earlier multiplication.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache
from itertools import count, product
from typing import NamedTuple

import numpy as np

from tinymlaas.compiler.kernels.common.pie.assembly import load_unaligned, repeat, write_statement
from tinymlaas.compiler.kernels.elementwise.chains.curves import MIDDLE
from tinymlaas.compiler.kernels.elementwise.chains.formula import (
    Atom,
    Clamped,
    Input,
    Interpolated,
    Linear,
    Product,
    Rescaled,
    UnsuitedChain,
)
from tinymlaas.compiler.kernels.elementwise.chains.registers import Operation, allocate_registers
from tinymlaas.compiler.kernels.elementwise.chains.tables import Tables
from tinymlaas.compiler.packers.pie import VECTOR_BYTES

LANES = 8
_LOW = -32768
_HIGH = 32767
_ONES = -1  # in place of a register: q7, which always holds 1
# a2 is the output, a3 the turns, a4 the constants, a5 and a6 the steps of an unaligned load, and a8
# a shift. These are for inputs and tables:
_POINTERS = ("a9", "a10", "a11", "a12", "a13")
_MAC = "ee.vmulas.s16.qacc"
_LOAD_CONSTANT = "ee.vld.128.ip {0}, a4, 16"
_MAX_CONSTANTS = 128  # the last load steps back over all the others
_MAX_PRODUCTS = 3  # for one term and digit
_MAX_SHIFT = 31
_DIGIT_BITS = (14, 15, 16)
_HOISTS = (6, 3, 0)  # how many instructions early a constant may be loaded, as registers allow


class _Quotient(NamedTuple):
    """⌊(Σ coefficient × register + the product of `factors`) / 2^`right`⌋."""

    terms: dict[int, int]
    right: int = 0
    factors: tuple[int, ...] = ()

    def plus(self, register: int, coefficient: int) -> _Quotient:
        """Return this quotient plus coefficient × register."""
        total = self.terms.get(register, 0) + (coefficient << self.right)
        return self._replace(terms=self.terms | {register: total})


def write_loop(formula: Linear, tables: Tables) -> str:
    """Return the C statement that computes ``vectors`` vectors, from ``x0``, ``x1`` … to ``to``.

    Only ``to`` must be aligned. A table that is indexed is moved by the bytes ``skew``.

    Raises:
        UnsuitedChain: the formula needs too many registers, or its scales do not suit the unit.
    """
    writer = _Writer(tables)
    writer.emit("ee.vst.128.ip {0}, a2, 16", writer.narrow(formula), results=0)
    if len(writer.constants) > _MAX_CONSTANTS:
        raise UnsuitedChain("it has too many constants")
    for distance in _HOISTS:
        operations = _hoist_constants(writer.operations, writer.constants, distance)
        try:
            body = [str(operation) for operation in allocate_registers(operations, range(7))]
            break
        except UnsuitedChain:
            if not distance:
                raise
    constants = [writer.constants[n] for x in operations for n in x.writes if n in writer.constants]
    loads = [index for index, line in enumerate(body) if line.endswith("a4, 16")]
    if constants:
        body[loads[-1]] = body[loads[-1]].replace("a4, 16", f"a4, {16 - 16 * len(constants)}")
    table = np.repeat(np.array([1, *constants], np.int16), LANES)
    return write_statement(
        [_LOAD_CONSTANT.format("q7"), *repeat("a3", body)],
        a2="to",
        a3="vectors",
        a4=tables.add(table, alignment=VECTOR_BYTES),
        a5=15,
        a6=1,
        a8=0,
        **dict(zip(_POINTERS, writer.pointers, strict=False)),
    )


@dataclass
class _Writer:
    """Collects the `operations` of one vector, the `constants` of registers, and C `pointers`."""

    tables: Tables
    operations: list[Operation] = field(default_factory=list)
    constants: dict[int, int] = field(default_factory=dict)
    pointers: list[str] = field(default_factory=list)
    _digits: dict[Atom, dict[int, int]] = field(default_factory=dict)
    _registers: dict[Linear, int] = field(default_factory=dict)
    _numbers: count[int] = field(default_factory=count)

    def emit(self, text: str, *reads: int, results: int = 1) -> int:
        """Add an instruction, and return the register of its result."""
        result = next(self._numbers)
        names = [f"{{{n}}}" for n in range(results)]
        operand_numbers = count(results)
        names += [
            "q7" if register == _ONES else f"{{{next(operand_numbers)}}}" for register in reads
        ]
        reads = tuple(register for register in reads if register != _ONES)
        self.operations.append(Operation(text.format(*names), (result,) * results, reads))
        return result

    def narrow(self, value: Linear) -> int:
        """Return a register with `value`, saturated to 16 bits."""
        if value not in self._registers:
            self._registers[value] = self._evaluate(self._as_quotient(value))
        return self._registers[value]

    def _constant(self, value: int) -> int:
        if value == 1:
            return _ONES
        if not value:
            return self.emit("ee.zero.q {0}")
        register = self.emit(_LOAD_CONSTANT)
        self.constants[register] = value
        return register

    def _with_constant(self, instruction: str, register: int, value: int) -> int:
        return self.emit(
            f"ee.{instruction}.s16 {{0}}, {{1}}, {{2}}", register, self._constant(value)
        )

    def _pointer(self, expression: str) -> str:
        if expression not in self.pointers:
            self.pointers.append(expression)
        if len(self.pointers) > len(_POINTERS):
            raise UnsuitedChain("it needs too many registers")
        return _POINTERS[self.pointers.index(expression)]

    def _as_quotient(self, value: Linear) -> _Quotient:
        atom = value.only_atom
        if atom not in self._digits and isinstance(atom, Product | Rescaled):
            return self._divide(atom).plus(_ONES, value.constant)
        return _Quotient(self._as_terms(value))

    def _as_terms(self, value: Linear) -> dict[int, int]:
        """Return `value` as the coefficients of registers."""
        terms = Counter({_ONES: value.constant})
        for atom, factor in sorted(value.terms, key=lambda term: isinstance(term[0], Input)):
            if atom not in self._digits:
                self._digits[atom] = self._split(atom)
            terms.update({register: k * factor for register, k in self._digits[atom].items()})
        return dict(terms)

    def _split(self, atom: Atom) -> dict[int, int]:
        """Return the registers of an atom's one or two digits, with their weights."""
        match atom:
            case Input():
                return {self._load(atom.position): 1}
            case Clamped():
                return {self._clamp(self.narrow(atom.value), atom): 1}
            case Interpolated():
                return {self._interpolate(atom): 1}
        quotient = self._divide(atom)
        if atom.low >= _LOW and atom.high <= _HIGH:
            return {self._evaluate(quotient): 1}
        # The low digit is from 0 to 2^15 − 1. If the high one would then overflow, it is signed.
        bits = 15 if atom.high >> 15 <= _HIGH else 16
        centred = quotient.plus(_ONES, 0 if bits == 15 else 1 << 15)
        high = self._evaluate(centred._replace(right=quotient.right + bits))
        return {high: 1 << bits, self._evaluate(quotient.plus(high, -1 << bits)): 1}

    def _load(self, position: int) -> int:
        pointer = self._pointer(f"x{position}")
        first, second, _ = load_unaligned(pointer, "a5", "a6", to="{0}", spare="{0}")
        return self.emit("ee.src.q {0}, {1}, {2}", self.emit(first), self.emit(second))

    def _clamp(self, register: int, atom: Clamped) -> int:
        if atom.floor > max(atom.value.low, _LOW):
            register = self._with_constant("vmax", register, atom.floor)
        if atom.ceiling < min(atom.value.high, _HIGH):
            register = self._with_constant("vmin", register, atom.ceiling)
        return register

    def _divide(self, atom: Atom) -> _Quotient:
        if isinstance(atom, Product):
            factors = (atom.first, atom.second)
            if any(factor.low < _LOW or factor.high > _HIGH for factor in factors):
                raise UnsuitedChain("a factor has more than 16 bits")
            return _Quotient({}, 0, tuple(map(self.narrow, factors)))
        if not isinstance(atom, Rescaled):
            raise UnsuitedChain("it has an operation of int8")
        # ⌊(⌊(v × m + 2^30) / 2^31⌋ + 2^(right − 1) − (v < 0)) / 2^right⌋
        terms = {
            register: k * atom.multiplier for register, k in self._as_terms(atom.value).items()
        }
        terms[_ONES] += 1 << 30
        first_rounding = _Quotient(terms, 31).plus(_ONES, 1 << atom.right >> 1)
        if atom.right and atom.value.low < 0:
            first_rounding = first_rounding.plus(self._find_sign(atom.value), 1)
        return first_rounding._replace(right=31 + atom.right)

    def _find_sign(self, value: Linear) -> int:
        """Return a register with −1 where `value` is negative, and 0 where it is positive."""
        (atom, factor), *other_terms = value.terms
        terms = self._as_terms(value)
        is_multiple = factor > 0 and not other_terms and not value.constant
        if is_multiple and isinstance(atom, Product):
            factors = map(self.narrow, (atom.first, atom.second))
            register = self.emit("ee.xorq {0}, {1}, {2}", *factors)
        elif is_multiple and len(self._digits[atom]) == 1:
            (register,) = self._digits[atom]
        else:
            register = self._evaluate(_Quotient(terms, 15))
        return self._with_constant("vcmp.lt", register, 0)

    def _interpolate(self, atom: Interpolated) -> int:
        curve = atom.curve
        position = _Quotient(self._as_terms(atom.value), atom.right)
        segment = self._evaluate(position._replace(right=atom.right + curve.bits))
        index = self._with_constant("vadds", segment, MIDDLE)
        if atom.leaves_table:  # the outermost segments are flat, so their fraction may be wrong
            index = self._with_constant("vmax", index, 0)
            index = self._with_constant("vmin", index, 2 * MIDDLE - 1)
        table = self.tables.add(curve.pairs, MIDDLE)
        base = self._pointer(f"(uintptr_t)({table} - {MIDDLE}) + skew")
        halves = next(self._numbers), next(self._numbers)
        for lane, half in product(range(4), range(2)):
            text = f"ee.ldxq.32 {{0}}, {{1}}, {base}, {lane}, {4 * half + lane}"
            reads = (index, halves[half]) if lane else (index,)
            self.operations.append(Operation(text, (halves[half],), reads, early=True))
        sign = self._with_constant("vcmp.lt", segment, 0)
        self.operations.append(Operation("ee.vunzip.16 {0}, {1}", halves, halves))
        slope, knot = halves
        fraction = self._evaluate(position.plus(segment, -1 << curve.bits))
        integer_part, rounding = divmod(curve.offset, 1 << curve.shift)
        terms = {knot: 1 << curve.bits, sign: 1, _ONES: rounding}
        result = self._evaluate(_Quotient(terms, curve.shift, (slope, fraction)))
        return self._with_constant("vadds", result, integer_part) if integer_part else result

    def _evaluate(self, quotient: _Quotient) -> int:
        """Return a register with `quotient`, saturated to 16 bits."""
        terms = {register: k for register, k in quotient.terms.items() if k}
        right = quotient.right
        if not quotient.factors:
            # Bits below those of all variable terms cannot change the result.
            unused = min(right, *(_count_low_zeros(k) for r, k in terms.items() if r != _ONES), 64)
            terms = {register: k >> unused for register, k in terms.items() if k >> unused}
            right -= unused
            if not right and [*terms.values()] == [1]:
                return next(iter(terms))
        rounds = _plan_digits(tuple(terms.values()), right)
        if rounds is None:
            raise UnsuitedChain("its scales do not suit the vector unit")
        self.emit("ee.zero.qacc", results=0)
        if quotient.factors:
            self.emit(f"{_MAC} {{0}}, {{1}}", *quotient.factors, results=0)
        for digits, shift in rounds:
            for register, digit in zip(terms, digits, strict=True):
                for part in _split_digit(digit):
                    self.emit(f"{_MAC} {{0}}, {{1}}", register, self._constant(part), results=0)
            self.emit(f"movi a8, {shift}", results=0)  # the sums are not ready anyway
            result = self.emit("ee.srcmb.s16.qacc {0}, a8, 0")
        return result


_Round = tuple[tuple[int, ...], int]
"""A digit of each coefficient, and the shift after their products."""


@lru_cache(maxsize=4096)
def _plan_digits(coefficients: tuple[int, ...], right: int) -> tuple[_Round, ...] | None:
    """Return the rounds that take the fewest instructions; None if a coefficient is too large."""
    plans: list[tuple[_Round, ...]] = []
    if right <= _MAX_SHIFT and all(abs(k) <= _MAX_PRODUCTS * _HIGH for k in coefficients):
        plans.append(((coefficients, right),))
    for bits in sorted({min(bits, right) for bits in _DIGIT_BITS} - {0}):
        half = 1 << bits - 1
        digits = tuple(
            k if _LOW <= k <= _HIGH else (k + half) % (2 * half) - half for k in coefficients
        )
        rests = [k - digit for k, digit in zip(coefficients, digits, strict=True)]
        shift = min(right, _MAX_SHIFT, *(_count_low_zeros(rest) for rest in rests if rest))
        if later := _plan_digits(tuple(rest >> shift for rest in rests), right - shift):
            plans.append(((digits, shift), *later))
    return min(plans, key=_count_instructions, default=None)


def _count_instructions(rounds: Sequence[_Round]) -> int:
    return sum(2 + sum(len(_split_digit(digit)) for digit in digits) for digits, _ in rounds)


def _split_digit(digit: int) -> list[int]:
    """Return numbers of 16 bits that add up to `digit`."""
    parts = []
    while digit:
        parts.append(max(_LOW, min(digit, _HIGH)))
        digit -= parts[-1]
    return parts


def _count_low_zeros(number: int) -> int:
    return (number & -number).bit_length() - 1


def _hoist_constants(
    operations: Sequence[Operation], constants: dict[int, int], distance: int
) -> list[Operation]:
    """Load each constant up to `distance` instructions early: with a product, if there is one.

    A load's result is a cycle late, so it does not join the product just before its reader. The
    last load stays one of its own, which can step back to the table's start.
    """
    last_constant = max(constants, default=None)
    hoisted: list[Operation] = []
    last_load = 0  # no load passes another, so that the last stays the last
    for operation in operations:
        if not any(register in constants for register in operation.writes):
            hoisted.append(operation)
            continue
        positions = range(max(last_load, len(hoisted) - distance), len(hoisted))
        products = [
            position for position in positions if hoisted[position].text.startswith(f"{_MAC} ")
        ]
        if products and operation.writes != (last_constant,):
            position = max((p for p in products if p < len(hoisted) - 1), default=products[0])
            factors = hoisted[position].text.removeprefix(_MAC).format("{1}", "{2}")
            text = f"{_MAC}.ld.ip {{0}}, a4, 16,{factors}"
            hoisted[position] = replace(hoisted[position], text=text, writes=operation.writes)
        else:
            position = max(positions.start, len(hoisted) - 1)
            hoisted.insert(position, operation)
        last_load = position + 1
    return hoisted
