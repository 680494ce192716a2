"""Defines each element-wise float function once, and prints it in a target's language.

A function is an expression of other functions. Those that `FUNCTIONS` lacks are *primitives*, which
each `Printer` spells in its own table: ``add``, ``sub``, ``mul``, ``div`` and ``neg``; those named
below; ``minimum`` and ``maximum``; and functions of C's library, such as ``sin``.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from math import isfinite, pi, sqrt
from typing import TypeAlias

from tinymlaas.compiler.kernels.common.code import float_literal
from tinymlaas.compiler.layers.float32 import Bounds

_NUMBER = "number"
_VARIABLE = "variable"


@dataclass(frozen=True)
class Term:
    """The `function` of some `operands`; or a number or a variable, with its `text`."""

    function: str
    operands: tuple[Term, ...] = ()
    text: str = ""

    def __add__(self, other: Operand) -> Term:
        return apply("add", self, other)

    def __sub__(self, other: Operand) -> Term:
        return apply("sub", self, other)

    def __mul__(self, other: Operand) -> Term:
        return apply("mul", self, other)

    def __truediv__(self, other: Operand) -> Term:
        return apply("div", self, other)

    def __radd__(self, other: Operand) -> Term:
        return self + other

    def __rsub__(self, other: Operand) -> Term:
        return apply("sub", other, self)

    def __rmul__(self, other: Operand) -> Term:
        return self * other

    def __rtruediv__(self, other: Operand) -> Term:
        return apply("div", other, self)

    def __neg__(self) -> Term:
        return apply("neg", self)

    def __abs__(self) -> Term:
        return apply("abs", self)


Operand: TypeAlias = Term | str | float
"""A text is a variable, or another expression of the target that may be repeated."""
Definition: TypeAlias = Callable[..., Term]


def apply(function: str, *operands: Operand) -> Term:
    """Return the `function` of the `operands`."""
    return Term(function, tuple(map(_to_term, operands)))


def _to_term(operand: Operand) -> Term:
    if isinstance(operand, Term):
        return operand
    if isinstance(operand, str):
        return Term(_VARIABLE, text=operand)
    return Term(_NUMBER, text=float_literal(operand))


at_least = partial(apply, "at_least")  # (x, low); NaN passes
at_most = partial(apply, "at_most")  # (x, high); NaN passes
erf = partial(apply, "erf")
exp = partial(apply, "exp")
expm1 = partial(apply, "expm1")
gate = partial(apply, "gate")
log1p = partial(apply, "log1p")
logistic = partial(apply, "logistic")
multiply_add = partial(apply, "multiply_add")
where_negative = partial(apply, "where_negative")  # (x, then, otherwise); NaN is not negative


def _mish(x: Term) -> Term:
    # tanh(log(1 + e)) is n / (n + 2) for n = e × (e + 2).
    power = exp(at_most(x, 20))
    numerator = power * (power + 2)
    return x * (numerator / (numerator + 2))


def _gelu_tanh(x: Term) -> Term:
    # (1 + tanh(y)) / 2 is logistic(2y), which keeps its digits for a negative x.
    slope = 2 * sqrt(2 / pi)
    return x * logistic(x * multiply_add(x * (0.044715 * slope), x, slope))


FUNCTIONS: dict[str, Definition] = {
    "affine": lambda x, factor, summand: x * factor + summand,
    "clamp": lambda x: x,  # a layer's bounds follow every function
    "elu": lambda x, alpha, gamma: where_negative(x, expm1(x) * alpha, x) * gamma,
    # For a factor of x: a target may give any of its limits for NaN.
    "gate": lambda x, low, high: at_most(at_least(x, low), high),
    "gelu": lambda x: multiply_add(x * 0.5, erf(x * sqrt(0.5)), x * 0.5),
    "gelu_tanh": _gelu_tanh,
    "hard_swish": lambda x: x * gate(x + 3, 0, 6) / 6,
    "leaky_relu": lambda x, slope: where_negative(x, x * slope, x),
    "mish": _mish,
    "multiply_add": lambda a, b, summand: a * b + summand,  # which a target may round only once
    "prelu": lambda x, slope: where_negative(x, x * slope, x),
    "reciprocal": lambda x: 1 / x,
    "rsqrt": lambda x: 1 / apply("sqrt", x),
    "softplus": lambda x: at_least(x, 0) + log1p(exp(-abs(x))),
    "softsign": lambda x: x / (1 + abs(x)),
    "square": lambda x: x * x,
    "squared_difference": lambda a, b: (a - b) * (a - b),
}
"""By a layer's `kind`. Each takes the layer's inputs, and then its parameters."""


def bound(value: Term, bounds: Bounds) -> Term:
    """Return `value` within those of `bounds` that are finite."""
    for limit_to, limit in zip((at_least, at_most), bounds, strict=True):
        value = limit_to(value, limit) if isfinite(limit) else value
    return value


@dataclass(frozen=True)
class Printer:
    """Prints terms in one language.

    Attributes:
        forms: For each primitive, and each function for which the target has better instructions:
            a format for its operands, or another definition. A name that ends in `` number`` is
            preferred if the last operand is a number, which it gets as a plain literal.
        number_form: The format of any other number.
    """

    forms: Mapping[str, str | Definition]
    number_form: str = "{0}"

    def knows(self, term: Term) -> bool:
        """Return whether `term` needs only primitives that the target has."""
        return self.list_primitives(term) <= self.forms.keys()

    def list_primitives(self, term: Term) -> set[str]:
        """Return the names of the forms that print `term`."""
        term = self._expand(term)
        names = {term.function} if term.operands else set()
        return names.union(*map(self.list_primitives, term.operands))

    def print(self, term: Term, name_value: Callable[[str], str]) -> str:
        """Return `term` as an expression. `name_value` gives a variable to a text that repeats."""
        term = self._expand(term)
        uses = Counter[Term]()
        self._count_uses(term, uses)
        texts: dict[Term, str] = {}

        def print_part(part: Term) -> str:
            if not part.operands:
                return self.number_form.format(part.text) if part.function == _NUMBER else part.text
            if part not in texts:
                operands = [print_part(operand) for operand in part.operands]
                if part.function.endswith(_NUMBER):
                    operands[-1] = part.operands[-1].text
                text = str(self.forms[part.function]).format(*operands)
                texts[part] = name_value(text) if uses[part] > 1 else text
            return texts[part]

        return print_part(term)

    def print_c(self, term: Term, c_type: str, prefix: str = "t") -> tuple[list[str], str]:
        """Return the declarations of the variables that `term` needs, and its C expression."""
        declarations: list[str] = []

        def declare(text: str) -> str:
            name = f"{prefix}{len(declarations)}"
            declarations.append(f"const {c_type} {name} = {text};")
            return name

        return declarations, self.print(term, declare)

    def _expand(self, term: Term) -> Term:
        """Replace each function that has no format here by its definition."""
        if not term.operands:
            return term
        operands = tuple(map(self._expand, term.operands))
        function = term.function
        if operands[-1].function == _NUMBER and f"{function} {_NUMBER}" in self.forms:
            function = f"{function} {_NUMBER}"
        form = self.forms.get(function, FUNCTIONS.get(function))
        return self._expand(form(*operands)) if callable(form) else Term(function, operands)

    def _count_uses(self, term: Term, uses: Counter[Term]) -> None:
        for position, operand in enumerate(term.operands):
            is_new = operand not in uses
            uses[operand] += str(self.forms[term.function]).count(f"{{{position}}}")
            if is_new:
                self._count_uses(operand, uses)


ARITHMETIC = {
    "add": "({0} + {1})",
    "sub": "({0} - {1})",
    "mul": "({0} * {1})",
    "div": "({0} / {1})",
    "neg": "(- {0})",
}
"""The forms of all languages that have operators."""
