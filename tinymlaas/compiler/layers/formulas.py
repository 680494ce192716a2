"""Float layers that stand for several element-wise steps, on cores with vectors of floats."""

from __future__ import annotations

from dataclasses import dataclass

from tinymlaas.compiler.layers.float32 import (
    ActivationF32Layer,
    BinaryF32Layer,
    Bounds,
    ConvolutionF32,
    FloatLayer,
)
from tinymlaas.compiler.layers.matmul import MatMulF32Layer
from tinymlaas.compiler.strides import Shape


@dataclass(frozen=True)
class Term:
    """One operation of a formula; its `kind` is that of a binary layer or of an activation.

    `operands` number the formula's inputs first, and then its earlier terms.
    """

    kind: str
    operands: tuple[int, ...]
    parameters: tuple[float, ...]
    bounds: Bounds


@dataclass(frozen=True)
class FormulaF32Layer(FloatLayer):
    """Computes `terms` for each element; the last one is the result.

    `strides` has each input's strides over `shape`, which are 0 where it is broadcast.
    """

    shape: Shape
    strides: tuple[Shape, ...]
    terms: tuple[Term, ...]


@dataclass(frozen=True)
class ActivatedF32Layer(FloatLayer):
    """A `head` layer, and a `formula` whose first input is the result of that layer.

    The formula's shape is the rows and columns of that result. The step has the inputs of the head,
    and then the other inputs of the formula.
    """

    head: ConvolutionF32 | MatMulF32Layer
    formula: FormulaF32Layer

    @property
    def head_input_count(self) -> int:
        """How many of the step's inputs belong to the head."""
        return 2 if isinstance(self.head, MatMulF32Layer) or self.head.residual else 1

    @property
    def input_count(self) -> int:
        """How many inputs the step has."""
        return self.head_input_count + len(self.formula.strides) - 1


def to_formula(layer: ActivationF32Layer | BinaryF32Layer) -> FormulaF32Layer:
    """Return the formula that has `layer` as its only term."""
    if isinstance(layer, BinaryF32Layer):
        term = Term(layer.kind, (0, 1), (), layer.bounds)
        return FormulaF32Layer(layer.shape, layer.strides, (term,))
    term = Term(layer.kind, (0,), layer.parameters, layer.bounds)
    return FormulaF32Layer((layer.size,), ((1,),), (term,))
