"""Rewrites a float normalisation from Keras's form into ONNX's, which has half the work.

With ``f = gain / sqrt(variance + epsilon)``, Keras computes ``x * f + (offset - mean * f)``, in
which f and the bracket are as large as x. Keras 3 also subtracts the square of the mean of
``x - mean``, which is zero, from the variance. ONNX's form subtracts the mean first:
``(x - mean) / sqrt(variance + epsilon) * gain + offset``. It also loses less in int8.

The search goes backwards from the final ADD or SUB. Its operands are `scaled`, which is x * f, and
`shift`, the bracket. `FUSED` is the option that holds an operator's fused activation.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace

from tinymlaas.models.graph import FLOAT, Graph, Operator, Tensor
from tinymlaas.models.graph.operators import ACTIVATION, FUSED
from tinymlaas.models.graph.saturation import SATURATES


@dataclass(frozen=True)
class _Deviation:
    """The operators that compute ``1 / sqrt(variance + epsilon)``, in their order."""

    squares: Operator
    variance: Operator
    addition: Operator
    root: Operator


def centre_normalisations(graph: Graph) -> Graph:
    """Return `graph` with each such normalisation rewritten; unread operators stay."""
    operators = []
    for operator in graph.operators:
        is_sum = operator.name in ("ADD", "SUB") and operator.outputs[0].dtype == FLOAT
        is_finite = not operator.option(SATURATES)  # otherwise the forms differ in their infinities
        operators += (_centre(graph, operator) if is_sum and is_finite else None) or [operator]
    is_changed = len(operators) > len(graph.operators)
    return Graph.of(graph.inputs, operators, graph.outputs) if is_changed else graph


def _centre(graph: Graph, last: Operator) -> list[Operator] | None:
    """Return the operators that replace `last`, if a normalisation ends in it."""
    for scaled, shift in _list_orders(last):
        for x, factor in _list_operands(graph, scaled, "MUL"):
            root, gain = _split_constant(graph, factor, "MUL")
            deviation = _find_deviation(graph, root, x)
            if deviation is None or x.shape != last.outputs[0].shape:
                continue
            (mean,) = set(deviation.squares.inputs) - {x}
            sign = 1 if last.name == "ADD" else -1
            for product, offset, product_sign in _list_terms(graph, shift, sign):
                if _is_mean_product(graph, product, factor, mean, -product_sign):
                    return _write_centred(last, deviation, x, mean, gain=gain, offset=offset)
    return None


def _list_terms(graph: Graph, x: Tensor, sign: int) -> Iterator[tuple[Tensor, Tensor | None, int]]:
    """Yield the ways to write ``sign * x`` as (term, added constant, the term's sign)."""
    yield x, None, sign
    for name, inner_sign in (("ADD", 1), ("SUB", -1)) if sign > 0 else ():
        for offset, product in _list_operands(graph, x, name):
            if offset.data is not None:
                yield product, offset, inner_sign


def _is_mean_product(graph: Graph, x: Tensor, factor: Tensor, mean: Tensor, sign: int) -> bool:
    """Return whether `x` is ``sign * mean * factor``."""
    for first, second in _list_operands(graph, x, "MUL"):
        negation = graph.find_producer(first, "NEG")
        has_mean = first is mean if sign > 0 else bool(negation and negation.inputs[0] is mean)
        if has_mean and second is factor:
            return True
    return False


def _find_deviation(graph: Graph, inverse: Tensor, x: Tensor) -> _Deviation | None:
    """Return how `inverse` is computed, if it is 1 over the deviation of `x` from its mean."""
    if (root := graph.find_producer(inverse, "RSQRT")) is None:
        return None
    corrected, epsilon = _split_constant(graph, root.inputs[0], "ADD")
    # Keras 3 subtracts a correction from the variance; see the module's docstring.
    difference = graph.find_producer(corrected, "SUB")
    spread = corrected
    correction = None
    if difference is not None and difference.option(FUSED) in (0, ACTIVATION["RELU"]):
        spread, correction = difference.inputs
    variance = graph.find_producer(spread, "MEAN")
    squares = graph.find_producer(variance.inputs[0], "SQUARED_DIFFERENCE") if variance else None
    if epsilon is None or variance is None or squares is None or x not in squares.inputs:
        return None
    # The comparison, as an index, selects the input that is not `x`.
    mean = squares.inputs[squares.inputs[0] is x]
    if _find_averaged(graph, mean, like=variance) is not x or spread.shape != inverse.shape:
        return None
    if correction is not None:
        square = graph.find_producer(correction, "SQUARE")
        centred = _find_averaged(graph, square.inputs[0], like=variance) if square else None
        if centred is None or (x, mean) not in _list_operands(graph, centred, "SUB"):
            return None
    addition = replace(graph.writers[root.inputs[0]], inputs=[spread, epsilon])
    return _Deviation(squares, variance, addition, root)


def _find_averaged(graph: Graph, mean: Tensor, like: Operator) -> Tensor | None:
    """Return the tensor of which `mean` is the mean, over the same kept axes as `like`."""
    averaging = graph.find_producer(mean, "MEAN")
    if averaging is None or mean.shape != like.outputs[0].shape:
        return None
    return averaging.inputs[0] if len(mean.shape) == len(like.inputs[0].shape) else None


def _write_centred(
    last: Operator,
    deviation: _Deviation,
    x: Tensor,
    mean: Tensor,
    *,
    gain: Tensor | None,
    offset: Tensor | None,
) -> list[Operator]:
    """Return operators that compute the output of `last` in ONNX's form."""
    replacement = Graph([x, mean])

    def copy(operator: Operator, source: Tensor) -> Tensor:
        return replacement.add_copy(
            operator, [source, *operator.inputs[1:]], operator.outputs[0].shape
        )

    replacement.origin = deviation.squares.origin
    centred = replacement.add("SUB", x, mean)
    variance = copy(deviation.variance, replacement.add("MUL", centred, centred))
    inverse = copy(deviation.root, copy(deviation.addition, variance))
    replacement.origin = last.origin
    normalised = replacement.add("MUL", centred, inverse)
    for name, operand in (("MUL", gain), ("ADD", offset)):
        if operand is not None:
            normalised = replacement.add(name, normalised, operand)
    *operators, final = replacement.operators
    return [*operators, replace(final, outputs=last.outputs, options={FUSED: last.option(FUSED)})]


def _split_constant(graph: Graph, x: Tensor, name: str) -> tuple[Tensor, Tensor | None]:
    """Return the computed and the constant operand of the operator `name` that gives `x`.

    Without such an operator, return `x` and None.
    """
    pairs = _list_operands(graph, x, name)
    return next((pair for pair in pairs if pair[1].data is not None), (x, None))


def _list_operands(graph: Graph, x: Tensor, name: str) -> Iterator[tuple[Tensor, Tensor]]:
    """Yield the operands of the operator `name` that gives `x` without an activation, if any."""
    operator = graph.find_producer(x, name)
    if operator is not None and not operator.option(FUSED):
        yield from _list_orders(operator)


def _list_orders(operator: Operator) -> Iterator[tuple[Tensor, Tensor]]:
    """Yield the two operands of `operator`, and also swapped unless it is a SUB."""
    first, second = operator.inputs
    yield first, second
    if operator.name != "SUB":
        yield second, first
