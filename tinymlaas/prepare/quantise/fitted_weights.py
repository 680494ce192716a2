"""Fits the int8 weights of a float model to its inputs, with or without samples.

A row of weights has one scale. An input with large values has small weights, which thus get few
int8 levels, and it multiplies their errors. The layer therefore multiplies each input by a factor,
and its weights are divided by that factor before they are rounded. With enough samples, they are
also rounded so that the errors of correlated inputs cancel.

Without samples, a layer gets factors if they halve its error on the inputs that `input_units`
infers. Samples change the factors if that takes a fifth off their error, and hardly harms the
inferred inputs: the samples may have been taken at rest. The errors are made to cancel if a layer
has at most 1,000 inputs and twice as many samples. The weights on the state within an LSTM or GRU
operator are not fitted.

A large offset in a layer's input multiplies the errors too. The bias takes that constant back.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

import numpy as np

from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import from_tflite, to_tflite
from tinymlaas.models.graph.convert import convert_unchecked
from tinymlaas.models.graph.loops import unroll_loops
from tinymlaas.models.graph.while_loops import whiles_to_loops
from tinymlaas.models.int8_weights import (
    PEAK_STEPS,
    change_matrices,
    divide_by_scales,
    name_factors,
    round_rows,
)
from tinymlaas.models.layer_biases import BiasedLayer, list_biased_layers
from tinymlaas.models.reference import open_reference
from tinymlaas.models.tflite.model import read_tflite
from tinymlaas.prepare.quantise.error_feedback import error_feedback_factors, round_by_columns
from tinymlaas.prepare.quantise.input_units import (
    MIN_FACTOR,
    infer_deviations,
    infer_offsets,
    measure_columns,
    weights_reveal_input_units,
)

Samples = Sequence[Sequence[Array]]

# The most input vectors, and values, that are recorded for a layer. At least one vector of each
# sample is always kept.
_MAX_VECTORS = 2000
_MAX_VALUES = 1 << 21
# Factors that are fitted to samples must reduce the error to this share. A smaller gain is not
# worth four bytes and a product for each input.
_MAX_ERROR_RATIO = 0.8
# The least influence that an input is taken to have, as a share of the mean influence. So an input
# that is quiet in the samples keeps usable weights.
_MIN_INFLUENCE = 1 / 4
# Factors that are inferred without samples must reduce the expected error to this share.
_MAX_INFERRED_ERROR_RATIO = 0.5
# Fitted factors may multiply the expected error on the inferred inputs by at most this.
_MAX_HARM_RATIO = 1.1
# The largest offset of an input, in standard deviations, that is left undamped. At that offset,
# 16-bit inputs cause as much error as 8-bit weights.
_MAX_OFFSET_DEVIATIONS = 600
# The degrees of trust in the samples that are tried. At 0 the factors ignore the samples.
_TRUST_EXPONENTS = (1.0, 0.5, 0.25, 0.0)
# Samples whose variance is a smaller share of their power show little more than an offset.
_MIN_VARIATION = 0.1
_MIN_VECTORS_PER_INPUT = 2  # fewer do not show how the inputs are correlated
# This share of the inputs' mean power is added to the diagonal of their moments, to cover
# directions that the samples lack.
_DAMPING = 0.1


@dataclass
class FittedWeights:
    """How to round a model's matrices, of which `count` were fitted to samples.

    Attributes:
        factors: The factors for a matrix's inputs, by its `name_factors`.
        layers: The names of all matrices that read a layer's input, in the model's order.
        float_rows: The bytes of the rows that are not to be rounded.
        offsets: The means of those inputs, if the bias cancels them.
        rounded: Rounded rows, by their bytes after the division by any factors. A file may store
            one matrix in several tensors, such as an LSTM's gates.
    """

    count: int = 0
    factors: dict[str, Array] = field(default_factory=dict)
    layers: tuple[str, ...] = ()
    float_rows: set[bytes] = field(default_factory=set)
    offsets: dict[str, Array] = field(default_factory=dict)
    rounded: dict[bytes, Array] = field(default_factory=dict)

    def add(self, rows: Array, vectors: Array, layer: BiasedLayer | None = None) -> None:
        """Fit the weights `rows` to their input `vectors`, if any, in each way that helps.

        `layer` is given if their bias is known.
        """
        name = name_factors(rows)
        # `x` is [vector, input] and `rows` is [output, input]. First infer the inputs' offsets and
        # factors from the weights and the bias.
        x = vectors[np.isfinite(vectors).all(axis=1)].astype(np.float64)
        offsets = infer_offsets(layer, x.mean(axis=0) if len(x) else None) if layer else None
        deviations = infer_deviations(rows)
        inferred: Array = np.ones(rows.shape[1], np.float32)
        if weights_reveal_input_units(rows, layer):
            inferred = _infer_factors(rows, deviations)
        has_large_offset = False
        if offsets is not None:
            self.offsets[name] = offsets.likeliest
            x -= offsets.likeliest
            # An input far from zero would leave the others few of their 16 bits.
            levels = np.abs(offsets.likeliest) / np.where(deviations > 0, deviations, np.inf)
            damping = np.sqrt(levels / _MAX_OFFSET_DEVIATIONS).clip(1).astype(np.float32)
            inferred = inferred / damping
            has_large_offset = bool(damping.max() > 1)
        factors = inferred
        rounded = None
        # Then refine the factors and the rounding by the samples, if these vary enough.
        if _vary_enough(x * measure_columns(rows)):
            factors = inferred if has_large_offset else _fit_factors(rows, x, inferred, deviations)
            rounded = _round_with_feedback(rows / factors, x * factors)
        if (factors != 1).any():
            self.factors[name] = factors
        if rounded is not None:
            self.rounded.update(
                zip((row.tobytes() for row in rows / factors), rounded, strict=True)
            )
        # Count the matrix if samples decided its factors, its rounding or its offsets.
        self.count += factors is not inferred or rounded is not None or bool(offsets and len(x))

    def compute_bias_correction(self, layer: BiasedLayer) -> Array | None:
        """Return what rounding takes from a layer's results at its inputs' offsets, if any."""
        if (name := name_factors(layer.rows)) not in self.offsets:
            return None
        factors = self.factors.get(name, np.float32(1))
        rounded = self.round(layer.rows / factors).astype(np.float64) * factors
        return np.asarray((layer.rows - rounded) @ self.offsets[name])

    def round(self, rows: Array) -> Array:
        """Round a matrix as it was fitted, and otherwise as `round_rows` does."""
        pairs = zip(rows, round_rows(rows), strict=True)
        return np.stack([self.rounded.get(row.tobytes(), plain) for row, plain in pairs])


def fit_weights(
    data: bytes,
    format: ModelFormat,
    samples: Samples,
    *,
    keeps_state: bool = False,
    float_layers: Collection[str] = (),
) -> FittedWeights:
    """Fit a model's weights. Its variables are reset for each sample, unless it `keeps_state`.

    `float_layers` names the matrices that are not to be rounded.
    """
    matrices, inputs = _record_inputs(data, format, samples, keeps_state)
    if samples and matrices.keys() - inputs.keys():  # no runtime shows the tensors within a loop
        with suppress(Rejection, LookupError):  # not every operator can be written again
            flat = _unroll_to_tflite(data, format)
            inputs = _record_inputs(flat, ModelFormat.TFLITE, samples, keeps_state)[1] | inputs
    fitted = FittedWeights(layers=tuple(matrices))
    layers = {name_factors(layer.rows): layer for layer in list_biased_layers(data, format)}
    for name, rows in matrices.items():
        if name in float_layers:
            fitted.float_rows.update(row.tobytes() for row in rows)
        else:
            fitted.add(rows, inputs.get(name, rows[:0]), layers.get(name))
    return fitted


def _vary_enough(x: Array) -> bool:
    """Return whether the input vectors `x` show more than a constant offset."""
    return len(x) > 1 and bool(x.var(axis=0).mean() > _MIN_VARIATION * np.mean(x**2))


def _infer_factors(rows: Array, deviations: Array) -> Array:
    """Return the factors that the weights alone call for, which may be ones."""
    sizes = measure_columns(rows)
    ones = np.ones_like(sizes)
    limit = _MAX_INFERRED_ERROR_RATIO * _expect_error(rows, ones, deviations)
    return sizes if _expect_error(rows, sizes, deviations) < limit else ones


def _fit_factors(rows: Array, x: Array, inferred: Array, deviations: Array) -> Array:
    """Return the best factors for the samples `x`; the `inferred` ones if others gain little."""
    sizes = measure_columns(rows)
    # An input's influence is the size of its weights times the size of its values.
    influence = sizes * np.linalg.norm(x, axis=0)
    influence = influence.clip(_MIN_INFLUENCE * influence.mean())
    max_harm = _MAX_HARM_RATIO * _expect_error(rows, inferred, deviations)
    best = inferred
    least_error = _MAX_ERROR_RATIO * _measure_error(rows / inferred, x * inferred)
    for trust in _TRUST_EXPONENTS:
        # With full trust, an input and its weights each become the square root of their product.
        factors = sizes / influence ** (trust / 2)
        factors = (factors / factors.max()).clip(MIN_FACTOR).astype(np.float32)
        if _expect_error(rows, factors, deviations) > max_harm:
            continue
        if (error := _measure_error(rows / factors, x * factors)) < least_error:
            best = factors
            least_error = error
    return best


def _expect_error(rows: Array, factors: Array, deviations: Array) -> float:
    """Return the error that rounding with `factors` has on independent inputs."""
    exact, scales = divide_by_scales(rows / factors)
    return float(np.linalg.norm((np.rint(exact) - exact) * scales * factors * deviations))


def _round_with_feedback(rows: Array, x: Array) -> Array | None:
    """Round column by column, and let the later columns make up for each one's error on `x`.

    Return None if there are too few input vectors, or if plain rounding is as good.
    """
    if len(x) < _MIN_VECTORS_PER_INPUT * x.shape[1] or not x.any():
        return None
    moments = x.T @ x
    moments += _DAMPING * moments.diagonal().mean() * np.eye(len(moments))
    order, feedback = error_feedback_factors(moments[None])
    exact, scales = divide_by_scales(rows[:, order])
    # The compiler finds a row's scale from its largest weight, and pruned weights stay zero.
    fixed = (np.abs(exact) == np.abs(exact).max(axis=1, keepdims=True)) | (exact == 0)
    (steps,) = round_by_columns(exact[None], feedback, fixed[None])
    rounded = np.asarray(steps[:, np.argsort(order)] * scales, np.float32)
    return rounded if _measure_error(rows, x, rounded) < _measure_error(rows, x) else None


def _measure_error(rows: Array, x: Array, rounded: Array | None = None) -> float:
    """Return the error of a product whose weights and inputs are rounded as in a module."""
    # A module rounds each input vector to 16 bits of its largest magnitude.
    steps = np.abs(x).max(axis=1, keepdims=True) / PEAK_STEPS
    weights = round_rows(rows) if rounded is None else rounded
    inputs = np.rint(x / np.where(steps > 0, steps, 1)) * steps
    return float(np.linalg.norm(inputs @ weights.T - x @ rows.T))


def _record_inputs(
    data: bytes, format: ModelFormat, samples: Samples, keeps_state: bool
) -> tuple[dict[str, Array], dict[str, Array]]:
    """Return all matrices that can have factors, and input vectors of those outside loops."""
    matrices = {}

    def add_ones(rows: Array) -> Array:
        matrices[name_factors(rows)] = rows
        return np.ones(rows.shape[1], np.float32)

    # Factors of 1 put a multiplication before each layer. Its result is the layer's input.
    probe = change_matrices(data, format, lambda rows: rows, factors=add_ones) or data
    products = [product for product in _list_products(probe, format) if product[1] in matrices]
    if not products or not samples:
        return matrices, {}
    # Run that model with those results as further outputs, and keep a random share of the vectors.
    runtime = open_reference(probe, format, keep=[(index, 0) for index, _, _ in products])
    random = np.random.default_rng(0)
    recorded_vectors = defaultdict(list)
    for sample in samples:
        if not keeps_state:
            runtime.reset()
        sample_vectors = defaultdict(list)
        for (_, name, axis), x in zip(products, runtime.run(sample)[-len(products) :], strict=True):
            sample_vectors[name].append(
                np.moveaxis(x, axis, -1).reshape(-1, matrices[name].shape[1])
            )
        for name, parts in sample_vectors.items():
            max_per_sample = min(_MAX_VECTORS, _MAX_VALUES // max(matrices[name].shape)) // len(
                samples
            )
            vectors = np.concatenate(parts)
            recorded_vectors[name].append(
                vectors[random.permutation(len(vectors))[: max(max_per_sample, 1)]]
            )
    return matrices, {name: np.concatenate(parts) for name, parts in recorded_vectors.items()}


def _list_products(data: bytes, format: ModelFormat) -> Iterator[tuple[int, str, int]]:
    """Yield each multiplication's index, its second operand's name, and the axis of factors."""
    if format is ModelFormat.TFLITE:
        graph = read_tflite(data).graphs[0]
        for index, operator in enumerate(graph.operators):
            if operator.name == "MUL":
                yield index, graph.tensors[operator.inputs[1]].name, -1
        return
    from tinymlaas.models.onnx.graph import parse_onnx

    stored = parse_onnx(data).graph
    ranks = {tensor.name: len(tensor.dims) for tensor in stored.initializer}
    for index, node in enumerate(stored.node):
        if node.op_type == "Mul" and node.input[1] in ranks:
            yield index, node.input[1].partition("/")[0], -ranks[node.input[1]]


def _unroll_to_tflite(data: bytes, format: ModelFormat) -> bytes:
    if format is ModelFormat.ONNX:
        return convert_unchecked(data, format)
    graph = unroll_loops(whiles_to_loops(from_tflite.read(data)))
    return to_tflite.write(graph.subgraph(graph.outputs))
