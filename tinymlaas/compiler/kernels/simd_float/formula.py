"""Writes the vector kernels of element-wise float layers, alone or after another layer."""

from __future__ import annotations

from dataclasses import dataclass

from tinymlaas.compiler.kernels.common.code import KernelCode, body_of, parameter_names
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.float_functions import apply, bound
from tinymlaas.compiler.kernels.common.float_printers import make_vector_printer
from tinymlaas.compiler.kernels.common.vectors import simd_set_of
from tinymlaas.compiler.kernels.simd_float.functions import (
    Function,
    gains_from_wide,
    make_kernel,
    render_function,
)
from tinymlaas.compiler.layers.float32 import ActivationF32Layer, BinaryF32Layer
from tinymlaas.compiler.layers.formulas import ActivatedF32Layer, FormulaF32Layer, to_formula
from tinymlaas.compiler.strides import Shape, merge

_PREFIXES = ("one", "vec", "wide")
# The C compiler could fuse the last product of any other function with a later sum.
_WITHOUT_PRODUCT = ("add", "clamp", "div", "maximum", "minimum", "neg", "sub")


@dataclass(frozen=True)
class Activation:
    """The function that applies a formula to the rows which a layer has just computed.

    Attributes:
        snippet: The C function.
        operands: The C parameter of each further operand, and its floats for each row.
        columns: The floats in a row.
        count_per_row: What the function's count grows by with each row.
    """

    snippet: Function
    operands: tuple[tuple[str, int], ...]
    columns: int
    count_per_row: int

    def call(self, first: object, last: object) -> str:
        """Return the C statement that finishes the rows from `first` to `last` of the output."""
        rows = f"(float *)out + ({first}) * {self.columns}"
        operands = [f"(const float *){name} + ({first}) * {step}" for name, step in self.operands]
        count = f"(({last}) - ({first})) * {self.count_per_row}"
        return f"{self.snippet.fastest}({', '.join([rows, *operands, rows, count])});"


def has_vector_form(layer: ActivationF32Layer | BinaryF32Layer) -> bool:
    """Return whether the layer can be a term of a formula."""
    if isinstance(layer, ActivationF32Layer):
        term = apply(layer.kind, "x", *layer.parameters)
        return make_vector_printer("vec", is_exact=True).knows(term) and layer.size > 0
    counts, steps = merge(layer.shape, *layer.strides)
    return all(counts) and all(strides[-1:] in ((), (0,), (1,)) for strides in steps)


def single_kernel(
    layer: ActivationF32Layer | BinaryF32Layer, function: str, context: KernelContext
) -> KernelCode | None:
    """Return the kernel of one operation; None if it has no vector form."""
    return kernel(to_formula(layer), function, context) if has_vector_form(layer) else None


def kernel(layer: FormulaF32Layer, function: str, context: KernelContext) -> KernelCode:
    """Return the kernel of a formula."""
    counts, steps = merge(layer.shape, *layer.strides)
    if not counts:
        counts, steps = (1,), [(1,)] * len(steps)
    snippet = _render(layer, counts, steps, context)
    inputs, _ = parameter_names(len(steps), 1)
    operands = "".join(f"(const float *){name}, " for name in inputs)
    call = f"{snippet.fastest}({operands}(float *)out, {counts[0]});"
    body = body_of([call], inputs=len(inputs))
    return make_kernel(function, body, simd_set_of(context), [snippet], in_place=True)


def write_activation(layer: ActivatedF32Layer, context: KernelContext) -> Activation:
    """Return the function for the formula of `layer`, whose loops are its rows and columns."""
    formula = layer.formula
    rows, columns = formula.shape
    is_flat = all(row_step == columns * step for row_step, step in formula.strides)
    if is_flat:
        steps = [strides[1:] for strides in formula.strides]
        snippet = _render(formula, (rows * columns,), steps, context)
    else:
        snippet = _render(formula, formula.shape, list(formula.strides), context)
    inputs, _ = parameter_names(layer.input_count, 1)
    row_steps = [row_step for row_step, _ in formula.strides[1:]]
    operands = tuple(zip(inputs[layer.head_input_count :], row_steps, strict=True))
    return Activation(snippet, operands, columns, columns if is_flat else 1)


def _render(
    layer: FormulaF32Layer, counts: Shape, steps: list[Shape], context: KernelContext
) -> Function:
    """Return the function that computes a formula in the loops `counts`.

    It is told the first count at run time. `steps` are each operand's strides in these loops.
    """
    vectors = simd_set_of(context)
    return render_function(
        "simd_float/formula.c.j2",
        "formula",
        vectors,
        wide=gains_from_wide(vectors, counts[-1]),
        terms={prefix: _print_terms(layer, prefix, context) for prefix in _PREFIXES},
        inner_counts=counts[1:],
        steps=steps,
    )


def _print_terms(
    layer: FormulaF32Layer, prefix: str, context: KernelContext
) -> list[tuple[list[str], str]]:
    """Return the C of each term. Operands and terms are the variables t0, t1 and so on."""
    printer = make_vector_printer(prefix, is_exact=not context.fused_simd)
    printed_terms = []
    for position, term in enumerate(layer.terms):
        value = apply(term.kind, *(f"t{number}" for number in term.operands), *term.parameters)
        if term.kind not in _WITHOUT_PRODUCT:
            value = apply("rounded", value)
        value = bound(value, term.bounds)
        printed_terms.append(printer.print_c(value, f"{prefix}_f32", f"part{position}_"))
    return printed_terms
