"""The expressions of GPU kernels, whose text is valid both in CUDA and in WGSL.

WGSL, WebGPU's shader language, has only types of 32 bits. Functions that the two languages spell
differently are defined in ``runners/functions.*``.

An integer is held as ``base + addend``, where the base is a known multiple of some number. So the
indices of neighbouring elements share their base, and one load can serve all of them.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from math import gcd
from typing import TypeAlias

import numpy as np

INT = "i32"
FLOAT = "f32"
BOOL = "bool"
VECTOR = "words4"
WORD_BYTES = 4
VECTOR_WORDS = 4
VECTOR_BYTES = WORD_BYTES * VECTOR_WORDS
MIN_INT32 = -(1 << 31)
MAX_INT32 = (1 << 31) - 1


@dataclass(frozen=True, eq=False)
class Expr:
    """An expression of a GPU kernel. Division and remainder are for indices from 0.

    Attributes:
        base: Its text, without the `addend`.
        type: One of `INT`, `FLOAT`, `BOOL` and `VECTOR`.
        multiple: A number that divides an integer's base.
        addend: What is added to an integer's base.
    """

    base: str
    type: str
    multiple: int = 1
    addend: int = 0

    def __str__(self) -> str:
        if self.is_number:
            return spell(self.addend)
        return f"({self.base} + {spell(self.addend)})" if self.addend else self.base

    @property
    def is_number(self) -> bool:
        """Whether this is the integer `addend` alone."""
        return self.multiple == 0

    def __bool__(self) -> bool:
        raise TypeError("a kernel's expression has no value while the kernel is written")

    def _combine(self, operator: str, other: Operand, result_type: str = "") -> Expr:
        return Expr(f"({self} {operator} {spell(other)})", result_type or self.type)

    def __add__(self, other: Operand) -> Expr:
        if self.type != INT:
            return self._combine("+", other)
        if not isinstance(other, Expr):
            return replace(self, addend=_wrap(self.addend + int(other)))
        if other.is_number:
            return self + other.addend
        if self.is_number:
            return other + self.addend
        multiple = gcd(self.multiple, other.multiple)
        return Expr(
            f"({self.base} + {other.base})", INT, multiple, _wrap(self.addend + other.addend)
        )

    __radd__ = __add__

    def __sub__(self, other: Operand) -> Expr:
        if self.type == INT and not isinstance(other, Expr):
            return self + -other
        return self._combine("-", other)

    def __rsub__(self, other: Operand) -> Expr:
        return as_expr(other) - self

    def __neg__(self) -> Expr:
        return Expr(f"(-{self})", self.type)

    def __mul__(self, other: Operand) -> Expr:
        if self.type != INT or isinstance(other, Expr):
            return self._combine("*", other)
        factor = int(other)
        if factor == 1:
            return self
        if factor == 0 or self.is_number:
            return as_expr(_wrap(self.addend * factor))
        base = f"({self.base} * {spell(factor)})"
        return Expr(base, INT, self.multiple * abs(factor), _wrap(self.addend * factor))

    __rmul__ = __mul__

    def __truediv__(self, other: Operand) -> Expr:
        return self._combine("/", other)

    def __rtruediv__(self, other: Operand) -> Expr:
        return as_expr(other) / self

    def align(self, divisor: int) -> tuple[Expr, int]:
        """Round down to the largest factor of `divisor` that the base has; also return the rest."""
        unit = gcd(self.multiple, divisor)
        rest = self.addend % unit
        return Expr(str(self + -rest), INT, unit), rest

    def __floordiv__(self, divisor: int) -> Expr:
        if divisor == 1:
            return self
        if self.is_number:
            return as_expr(self.addend // divisor)
        aligned_part, _ = self.align(divisor)
        quotient = (
            aligned_part / divisor
            if divisor & divisor - 1
            else aligned_part >> divisor.bit_length() - 1
        )
        if self.multiple % divisor == 0 and self.addend // divisor == 0:
            return replace(quotient, multiple=self.multiple // divisor)
        return quotient

    def __mod__(self, divisor: int) -> Expr:
        aligned_part, rest = self.align(divisor)
        if aligned_part.multiple == divisor:
            return as_expr(rest)
        remainder = (
            aligned_part._combine("%", divisor)
            if divisor & divisor - 1
            else aligned_part & divisor - 1
        )
        return Expr(remainder.base, INT, aligned_part.multiple, rest)

    def __lshift__(self, bits: Index) -> Expr:
        return self._shift("<<", as_expr(bits))

    def __rshift__(self, bits: Index) -> Expr:
        return self._shift(">>", as_expr(bits))

    def _shift(self, operator: str, bits: Expr) -> Expr:
        if not bits.is_number:
            return self._combine(operator, call("u32", bits))
        return self._combine(operator, bits) if bits.addend else Expr(str(self), INT)

    def __and__(self, other: Operand) -> Expr:
        return self._combine("&&" if self.type == BOOL else "&", other)

    def __or__(self, other: Operand) -> Expr:
        return self._combine("||" if self.type == BOOL else "|", other)

    def __invert__(self) -> Expr:
        return Expr(f"(!{self})", BOOL)

    def _compare_with_start(self, operator: str, start: Operand) -> Expr:
        """Compare by ``<`` or ``>=``, so that neighbouring indices get the same condition."""
        if self.multiple <= 1 or not isinstance(start, int):
            return self._combine(operator, start, BOOL)
        first_base = -((self.addend - start) // self.multiple) * self.multiple
        return Expr(self.base, INT)._combine(operator, first_base, BOOL)

    def __lt__(self, other: Operand) -> Expr:
        return self._compare_with_start("<", other)

    def __ge__(self, other: Operand) -> Expr:
        return self._compare_with_start(">=", other)

    def __gt__(self, other: Operand) -> Expr:
        return self._combine(">", other, BOOL)

    def __le__(self, other: Operand) -> Expr:
        return self._combine("<=", other, BOOL)

    def equals(self, other: Operand) -> Expr:
        """Return the condition that both are equal."""
        return self._combine("==", other, BOOL)


Operand: TypeAlias = Expr | int | float
Index: TypeAlias = Expr | int
Condition: TypeAlias = Expr | None
"""None stands for a condition that always holds."""


def _wrap(number: int) -> int:
    return (number - MIN_INT32) % (1 << 32) + MIN_INT32


def spell(value: Operand) -> str:
    """Return the text of an expression, or the exact literal of a number."""
    if isinstance(value, Expr):
        return str(value)
    if isinstance(value, float):
        single = np.float32(value)
        if not abs(single) < np.finfo(np.float32).max:  # whose decimal digits round upward
            return f"as_float({spell(int(single.view(np.int32)))})"
        text = f"{single!s}f"
    else:
        text = f"{MIN_INT32 + 1} - 1" if value == MIN_INT32 else str(value)
    return f"({text})" if text.startswith("-") else text


def as_expr(value: Operand) -> Expr:
    """Return a number as an expression."""
    if isinstance(value, Expr):
        return value
    if isinstance(value, float):
        return Expr(spell(value), FLOAT)
    return Expr("0", INT, multiple=0, addend=int(value))  # every number divides 0


def call(function: str, *arguments: Operand, result_type: str = "") -> Expr:
    """Return a call of `function`, by default of the type of its first argument."""
    text = f"{function}({', '.join(map(spell, arguments))})"
    return Expr(text, result_type or as_expr(arguments[0]).type)


def select(condition: Condition, if_true: Operand, if_false: Operand) -> Expr:
    """Return ``condition ? if_true : if_false``. WGSL evaluates both."""
    if condition is None:
        return as_expr(if_true)
    return call("select", if_false, if_true, condition)


def all_of(*conditions: Condition) -> Condition:
    """Return the condition that all `conditions` hold."""
    texts = [str(condition) for condition in conditions if condition is not None]
    if not texts:
        return None
    return Expr(texts[0] if len(texts) == 1 else f"({' && '.join(texts)})", BOOL)


def is_below(index: Expr, size: int, end: int) -> Condition:
    """Return the condition ``index < size`` for an index that is known to be below `end`."""
    return index < size if end > size else None


def keep_below(index: Expr, size: int, end: int) -> Expr:
    """Return `index`, which is below `end`, or the last one below `size` in its place."""
    return call("min", index, size - 1) if end > size else index


def clamp(value: Expr, low: int, high: int) -> Expr:
    """Return the integer `value`, limited to the range from `low` to `high`."""
    if low > MIN_INT32:
        value = call("max", value, int(low))
    return call("min", value, int(high))


def to_float(value: Expr) -> Expr:
    """Convert an integer to a float."""
    return call("f32", value, result_type=FLOAT)


def to_int(value: Expr) -> Expr:
    """Convert a float to an integer, towards zero, or a condition to 0 or 1."""
    return call("i32", value, result_type=INT)


def offset(coordinates: Sequence[Index], strides: Sequence[int]) -> Expr:
    """Return the flat index of the tensor element at `coordinates`, given the `strides`."""
    pairs = zip(coordinates, strides, strict=True)
    return as_expr(sum(coordinate * int(stride) for coordinate, stride in pairs if stride))
