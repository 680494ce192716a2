"""Writes a formula as C statements for one element, with Arm's DSP instructions where they help.

The inputs are the C variables ``x0``, ``x1`` and so on. Each name ends in a lane's suffix, so that
the statements of several elements can take turns.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field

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
)
from tinymlaas.compiler.kernels.elementwise.chains.tables import Tables

_INT32 = 1 << 31
_MAX_IMMEDIATE = 4095
_SATURATED_BITS = {(-128, 127): 8, (-32768, 32767): 16}


@dataclass
class ScalarWriter:
    """Collects the `statements` of one lane.

    Attributes:
        tables: Gets the arrays that the statements read.
        invariants: The variables that all lanes share, by their C expressions.
        lane: The suffix of the variables.
        fixed_inputs: The positions of the inputs that are the same in all lanes.
        has_dsp: Whether the core has Arm's DSP instructions.
        by_intercepts: Whether curves use the tables that Helium's kernel has anyway.
    """

    tables: Tables
    invariants: dict[str, str] = field(default_factory=dict)
    lane: str = ""
    fixed_inputs: Collection[int] = ()
    has_dsp: bool = False
    by_intercepts: bool = False
    statements: list[str] = field(default_factory=list)
    _names: dict[Atom, str] = field(default_factory=dict)

    def write(self, value: Linear) -> str:
        """Add the statements that `value` needs, and return its C expression."""
        if [k for _, k in value.terms] == [2] and isinstance(product := value.terms[0][0], Product):
            # Doubling a factor that is the same in all lanes costs nothing.
            varying, fixed = sorted((product.first, product.second), key=self._is_invariant)
            if self._is_invariant(fixed) and not value.constant:
                return f"({self.write(varying)}) * {self.write(fixed * 2)}"
        # The whole fits 32 bits. If a part might not, unsigned arithmetic wraps as needed.
        parts = (abs(k) * max(-atom.low, atom.high) for atom, k in value.terms)
        wraps = sum(parts) + abs(value.constant) >= _INT32
        cast = "(uint32_t)" * wraps
        fixed_terms = [term for term in value.terms if self._is_invariant(Linear((term,)))]
        # What does not change comes first, so that each product is a multiply-accumulate.
        summands = [self._number(value.constant)] if value.constant else []
        if fixed_terms:
            products = (f"(uint32_t){self._name(x)} * {k % 2**32}u" for x, k in fixed_terms)
            total = " + ".join([*products, f"{value.constant % 2**32}u"])
            summands = [self._hoist(f"(int32_t)({total})")]
        for atom, k in value.terms:
            if (atom, k) not in fixed_terms:
                factor = str(k) if k > 0 and k.bit_count() == 1 else self._number(k, is_factor=True)
                summands.append(self._name(atom) + f" * {cast}{factor}" * (k != 1))
        text = " + ".join(cast + summand for summand in summands) or "0"
        return f"(int32_t)({text})" if wraps else text

    def _is_invariant(self, value: Linear) -> bool:
        return all(isinstance(x, Input) and x.position in self.fixed_inputs for x, _ in value.terms)

    def _hoist(self, expression: str) -> str:
        """Return a variable with `expression`, which is computed before the loop."""
        return self.invariants.setdefault(expression, f"k{len(self.invariants)}")

    def _number(self, number: int, *, is_factor: bool = False) -> str:
        """Return the C of a constant; with `has_dsp` a variable, unless it can be an immediate.

        gcc would spend several instructions on a number that it knows, rather than a register.
        """
        number = (number + _INT32) % 2**32 - _INT32
        literal = "INT32_MIN" if number == -_INT32 else str(number)
        is_immediate = abs(number) <= _MAX_IMMEDIATE and not is_factor
        return self._hoist(literal) if self.has_dsp and not is_immediate else literal

    def _declare(self, expression: str) -> str:
        if expression.isidentifier():
            return expression
        name = f"v{len(self.statements)}{self.lane}"
        self.statements.append(f"const int32_t {name} = {expression};")
        return name

    def _name(self, atom: Atom) -> str:
        if atom not in self._names:
            self._names[atom] = self._declare(self._compute(atom))
        return self._names[atom]

    def _compute(self, atom: Atom) -> str:
        match atom:
            case Input(position=position):
                return f"x{position}{'' if position in self.fixed_inputs else self.lane}"
            case Product():
                return f"({self.write(atom.first)}) * ({self.write(atom.second)})"
            case Clamped():
                return self._clamp(atom)
            case LookedUp():
                return f"{self.tables.add(atom.table, 128)}[{self.write(atom.value)}]"
            case Interpolated():
                return self._interpolate(atom)
        return _shift(*self._divide(Linear.of(atom)))

    def _divide(self, value: Linear) -> tuple[str, int]:
        """Return a C variable, and the shift to the right that turns it into `value`."""
        atom = value.only_atom
        if atom not in self._names and isinstance(atom, Rescaled | Shifted):
            largest = max(-atom.value.low, atom.value.high)
            addend = value.constant << atom.right
            if isinstance(atom, Shifted) and not addend:
                return self._declare(self.write(atom.value)), atom.right
            if isinstance(atom, Rescaled) and (not addend or largest + abs(addend) < _INT32 // 2):
                return self._declare(self._rescale(atom, addend)), atom.right
        return self._declare(self.write(value)), 0

    def _rescale(self, atom: Rescaled, addend: int) -> str:
        """Return the C of the first rounding, plus `addend` and what rounds the shift after it."""
        value = atom.value
        can_double = value.low >= -_INT32 // 2 and value.high < _INT32 // 2
        operand = self._declare(self.write(value * 2 if can_double else value))
        offset = self._number(addend + (1 << atom.right >> 1))
        offset += "" if can_double else f" + {operand}"
        function = "tk_add_signed_high" if atom.right and value.low < 0 else "tk_add_high"
        # value × m / 2^31 = value + value × (2m − 2^32) / 2^32
        multiplier = atom.multiplier if can_double else 2 * atom.multiplier - 2 * _INT32
        return f"{function}({operand}, {self._number(multiplier)}, {offset})"

    def _clamp(self, atom: Clamped) -> str:
        name, right = self._divide(atom.value)
        if bits := _SATURATED_BITS.get((atom.floor, atom.ceiling)):
            return self._saturate(name, right, bits)
        return f"tk_clamp({_shift(name, right)}, {atom.floor}, {atom.ceiling})"

    def _saturate(self, name: str, right: int, bits: int) -> str:
        """Return a variable with `name` >> `right`, saturated to so many `bits`."""
        result = f"v{len(self.statements)}{self.lane}"
        macro = f"TK_SHIFT_AND_SATURATE({result}, {name}, {right}, {bits});"
        self.statements.append(macro if right else f"TK_SATURATE({result}, {name}, {bits});")
        return result

    def _interpolate(self, atom: Interpolated) -> str:
        curve = atom.curve
        scaled = self._declare(self.write(atom.value))
        if atom.leaves_table:
            position = self._saturate(scaled, atom.right, curve.bits + MIDDLE.bit_length())
        else:
            position = self._declare(_shift(scaled, atom.right))
        segment = f"{position} >> {curve.bits}"
        if self.by_intercepts:
            slope = f"{self.tables.add(curve.slopes, MIDDLE)}[{segment}]"
            intercept = f"{self.tables.add(curve.intercepts, MIDDLE)}[{segment}]"
            return f"({slope} * {position} + {intercept}) >> {curve.shift}"
        pair = self._declare(f"{self.tables.add(curve.pairs, MIDDLE)}[{segment}]")
        fraction = f"({position} & {(1 << curve.bits) - 1})"
        offset = f"{self._number(curve.offset)} + ({position} >> 31)"
        if self.has_dsp:
            factors = f"(uint32_t){fraction} | {1 << 16 + curve.bits}u"
            line = f"(int32_t)tk_smlad((uint32_t){pair}, {factors}, (uint32_t)({offset}))"
        else:
            line = (
                f"(({pair} & 0xFFFF) * {fraction} + ({pair} >> 16) * {1 << curve.bits} + {offset})"
            )
        return f"{line} >> {curve.shift}"


def _shift(name: str, right: int) -> str:
    return f"{name} >> {right}" if right else name
