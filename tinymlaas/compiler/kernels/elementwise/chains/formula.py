"""Turns a chain of element-wise layers into the formula of one element, with all its roundings.

A formula is a `Linear`: a sum of *atoms* with whole coefficients, and a constant. An atom is an
input, or an operation that is not linear. Zero points, left shifts and constant operands therefore
cost nothing of their own. Each value knows its range, so clamps that cannot act are left out.
All values fit 32 bits.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass

import numpy as np

from tinymlaas.compiler.kernels.elementwise.chains.curves import CURVES, Curve
from tinymlaas.compiler.layers import (
    AddLayer,
    ElementwiseLayer,
    LutLayer,
    ReluS16Layer,
    SigmoidS16Layer,
)
from tinymlaas.compiler.layers.arithmetic import requantize
from tinymlaas.compiler.layers.element_chains import ElementChainLayer, Linkable, Scalar
from tinymlaas.compiler.layers.scales import RANGES
from tinymlaas.compiler.packers.int8_elements import weighted_sum_factors
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array

_HALF = 1 << 30  # as a multiplier
# Within these, a value and the half that rounds it fit 32 bits.
_MAX_RESCALED = 1 << 30
_MAX_RIGHT_SHIFT = 30


class UnsuitedChain(Exception):
    """A chain has an operation or scales that a kernel cannot compute, or needs more registers."""


@dataclass(frozen=True, eq=False)
class Atom:
    """A value from `low` to `high`."""

    low: int
    high: int


@dataclass(frozen=True)
class Linear:
    """Σ coefficient × atom + constant."""

    terms: tuple[tuple[Atom, int], ...] = ()
    constant: int = 0

    @staticmethod
    def of(atom: Atom) -> Linear:
        """Return `atom` as a sum; a constant, if it has only one value."""
        return Linear(((atom, 1),)) if atom.low < atom.high else Linear((), atom.low)

    @property
    def low(self) -> int:
        """A lower bound of the value."""
        return self.constant + sum(min(k * x.low, k * x.high) for x, k in self.terms)

    @property
    def high(self) -> int:
        """An upper bound of the value."""
        return -(self * -1).low

    @property
    def only_atom(self) -> Atom | None:
        """The atom, if this is one atom plus a constant."""
        return self.terms[0][0] if [k for _, k in self.terms] == [1] else None

    def __add__(self, other: Linear | int) -> Linear:
        """Return the sum, in which each atom occurs once."""
        if isinstance(other, int):
            return Linear(self.terms, self.constant + other)
        coefficients = Counter(dict(self.terms))
        coefficients.update(dict(other.terms))
        terms = tuple((atom, k) for atom, k in coefficients.items() if k)
        return Linear(terms, self.constant + other.constant)

    def __mul__(self, factor: int) -> Linear:
        """Return the product with a whole number."""
        terms = tuple((atom, k * factor) for atom, k in self.terms if factor)
        return Linear(terms, self.constant * factor)


@dataclass(frozen=True, eq=False)
class Input(Atom):
    """An element of the chain's input at `position`."""

    position: int


@dataclass(frozen=True, eq=False)
class Product(Atom):
    """`first` × `second`."""

    first: Linear
    second: Linear


@dataclass(frozen=True, eq=False)
class Rescaled(Atom):
    """`value` × `multiplier` / 2^31 with halves up, and that / 2^`right` with halves outwards."""

    value: Linear
    multiplier: int
    right: int


@dataclass(frozen=True, eq=False)
class Shifted(Atom):
    """`value` / 2^`right`, rounded down."""

    value: Linear
    right: int


@dataclass(frozen=True, eq=False)
class Clamped(Atom):
    """`value`, but at least `floor` and at most `ceiling`."""

    value: Linear
    floor: int
    ceiling: int


@dataclass(frozen=True, eq=False)
class Interpolated(Atom):
    """The `curve` at the position `value` / 2^`right`, rounded down."""

    value: Linear
    right: int
    curve: Curve

    @property
    def leaves_table(self) -> bool:
        """Whether the position may lie beyond the curve's segments."""
        return not self.curve.covers(self.value.low >> self.right, self.value.high >> self.right)


@dataclass(frozen=True, eq=False)
class LookedUp(Atom):
    """`table[value + 128]`."""

    value: Linear
    table: Array


def build_formula(chain: ElementChainLayer) -> Linear:
    """Return the chain's result in terms of its inputs.

    Raises:
        UnsuitedChain: a link is of another kind, or a value would overflow.
    """
    low, high = RANGES[chain.dtype]
    values = [Linear.of(Input(low, high, position)) for position in range(len(chain.strides))]
    for link in chain.links:
        operands = (
            Linear((), x.value) if isinstance(x, Scalar) else values[x] for x in link.operands
        )
        values.append(_apply_layer(link.layer, chain.dtype, *operands))
    if not values[-1].terms:
        raise UnsuitedChain("its result is constant")
    return values[-1]


def _apply_layer(layer: Linkable, dtype: DType, x: Linear, y: Linear | None = None) -> Linear:
    if isinstance(layer, AddLayer | ElementwiseLayer):
        assert y is not None  # noqa: S101 - these layers have two operands
        return _apply_pair(layer, dtype, x, y)
    if not x.terms:
        raise UnsuitedChain("it has a function of a constant")
    if isinstance(layer, LutLayer):
        return Linear.of(LookedUp(int(layer.table.min()), int(layer.table.max()), x, layer.table))
    if isinstance(layer, SigmoidS16Layer):
        curve = CURVES[layer.kind]
        position = x * layer.multiplier + (1 << layer.shift >> 1)
        return Linear.of(Interpolated(curve.low, curve.high, position, layer.shift, curve))
    return _apply_relu(layer, x)


def _apply_relu(layer: ReluS16Layer, x: Linear) -> Linear:
    """Add up the two sides, of which one is always 0."""
    low, high = RANGES[DType.INT16]
    multiplier, shift = layer.negative
    # ABS has a negative multiplier. Its sign moves to the value, since `_rescale` takes none.
    sign = -1 if multiplier < 0 else 1
    if layer.low >= 0 and sign > 0 and not layer.falling:  # the clamp removes the lower side
        return _clamp(_rescale(x, *layer.positive), layer.low, layer.high)
    upper_side = _rescale(_clamp(x, 0, high), *layer.positive)
    lower_side = _rescale(_clamp(x, low, 0) * sign, abs(multiplier), shift)
    lower_side *= -1 if layer.falling else 1
    return _clamp(upper_side + lower_side, layer.low, layer.high)


def _apply_pair(layer: AddLayer | ElementwiseLayer, dtype: DType, x: Linear, y: Linear) -> Linear:
    """Follow `evaluate_pair`. A sum of int8 becomes one weighted sum, if that is exact."""
    if layer.kind in ("minimum", "maximum") and not (x.terms and y.terms):
        value, bound = (x, y.constant) if x.terms else (y, x.constant)
        low, high = RANGES[dtype]
        return _clamp(value, low, bound) if layer.kind == "minimum" else _clamp(value, bound, high)
    if layer.kind not in ("add", "sub", "mul"):
        raise UnsuitedChain(f"it has the operation {layer.kind}")
    bounds = layer.activation_min, layer.activation_max
    is_int8_sum = dtype is DType.INT8 and layer.kind != "mul"
    if is_int8_sum and (weights := weighted_sum_factors(layer)) and weights["shift"] < 32:
        total = x * weights["first"] + y * weights["second"] + weights["offset"]
        right = weights["shift"]
        quotient = Shifted(total.low >> right, total.high >> right, total, right)
        return _clamp(Linear.of(quotient), *bounds)
    x += -layer.input_zero_points[0]
    y += -layer.input_zero_points[1]
    factors = list(zip(layer.multipliers, layer.shifts, strict=True))
    if layer.kind == "mul":
        value = _multiply(x, y)
    else:
        unit = 1 << layer.left_shift
        sign = -1 if layer.kind == "sub" else 1
        value = _rescale(x * unit, *factors[0]) + _rescale(y * unit, *factors[1]) * sign
    return _clamp(_rescale(value, *factors[-1]) + layer.output_zero_point, *bounds)


def _multiply(x: Linear, y: Linear) -> Linear:
    if not (x.terms and y.terms):
        return x * y.constant if x.terms else y * x.constant
    corners = [a * b for a in (x.low, x.high) for b in (y.low, y.high)]
    return Linear.of(Product(min(corners), max(corners), x, y))


def _rescale(value: Linear, multiplier: int, shift: int) -> Linear:
    """Return TFLite's MultiplyByQuantizedMultiplier."""
    value *= 1 << max(shift, 0)
    right = max(-shift, 0)
    numbers = (value.constant, *(k for _, k in value.terms))
    if max(-value.low, value.high) > _MAX_RESCALED or right > _MAX_RIGHT_SHIFT:
        raise UnsuitedChain("its scales are extreme")
    if multiplier == _HALF and not any(number % (2 << right) for number in numbers):
        terms = tuple((atom, k >> right + 1) for atom, k in value.terms)
        return Linear(terms, value.constant >> right + 1)  # nothing is rounded
    low, high = requantize(np.array([value.low, value.high]), multiplier, -right).tolist()
    return Linear.of(Rescaled(low, high, value, multiplier, right))


def _clamp(value: Linear, floor: int, ceiling: int) -> Linear:
    if floor <= value.low and value.high <= ceiling:
        return value
    low, high = (min(max(bound, floor), ceiling) for bound in (value.low, value.high))
    return Linear.of(Clamped(low, high, value, floor, ceiling))
