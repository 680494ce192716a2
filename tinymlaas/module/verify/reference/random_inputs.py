"""Generates random test inputs for a model, in the ranges that its first operators suggest.

An input is drawn as a *point*: one row of real numbers for all elements of all input tensors. A
*sample* is a point as valid, typed tensors. An element is *discrete* if it is an index, a count or
a flag; it is drawn uniformly from its values.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import count, cycle, zip_longest
from math import prod

import numpy as np

from tinymlaas.contract.front_ends.scale_front_end import ScaleFrontEnd
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.models.arrays import Array
from tinymlaas.models.sample_inputs import INDEX_LIMIT, edge_inputs, golden_inputs
from tinymlaas.module.verify.reference.front_ends import make_signals
from tinymlaas.module.verify.reference.hints import Hints, PartialInput

Sample = list[Array]

# Offset and spread, in units of the hinted spread. A signal far from 0 shows lost precision.
_MAGNITUDES = (
    *((0, 16), (4096, 1), (0, 256), (0, 1 / 64), (128, 64), (0, 4096), (-16, 4), (16, 4)),
    # Like sensors: air pressure in hPa, temperature in kelvin, gravity. At these offsets float32
    # still resolves a variance, so that a sum which loses digits stands out from rounding.
    *(
        (1013, 1),
        (293, 1 / 2),
        (-981, 2),
        (0, 16),
        (1013, 3 / 2),
        (9.81, 1 / 64),
        (0, 256),
        (500, 1),
    ),
)
_CONTRAST_GAIN = 2.0**16  # still far above a layer's biases if the model divides by 255
_CONTRAST_EDGE = 1.7  # leaves a corner of zeros whose sides are 30% of the picture's
_MAX_COLOURS = 4  # an axis up to this length is no side of a picture
_FLOATS = (DType.FLOAT32, DType.FLOAT16)
_WIDE_INTEGERS = (DType.INT32, DType.INT64)


class InputGenerator:
    """Generates random test inputs for one model, deterministically from its digest."""

    def __init__(self, summary: ModelSummary, hints: Hints, *, non_negative: bool = False) -> None:
        """Work out each input element's valid range from its type and the model's `hints`.

        With `non_negative`, the floats of all samples lose their signs.
        """
        # NumPy promises that this generator's numbers never change.
        self.random = np.random.RandomState(list(bytes.fromhex(summary.digest)))
        self._summary = summary
        self._hints = hints
        # The indices at which a point is split into its tensors.
        self._tensor_ends = np.cumsum([spec.size for spec in summary.inputs])[:-1]
        # The masks and limits below have one entry for each element of a point.
        self._is_integer = hints.index | self._expand(
            [s.dtype not in _FLOATS for s in summary.inputs]
        )
        self._unsigned = ~self._is_integer & non_negative  # the floats that lose their signs
        limits = [_dtype_range(spec) for spec in summary.inputs]
        self._min_valid, self._max_valid = (
            self._expand(side) for side in zip(*limits, strict=True)
        )
        # Parallel arrays: the model compares the element at each flat index with that value.
        self._threshold_flat_indices = np.concatenate(
            [np.zeros(0, int), *(flat_indices for flat_indices, _ in hints.thresholds)]
        )
        self._threshold_values = np.concatenate(
            [np.zeros(0), *(thresholds for _, thresholds in hints.thresholds)]
        )
        # A wide integer is taken for an index or a count, unless the model reads it as a real
        # number or compares it with a threshold. A narrow one is a quantised value.
        is_count = self._expand([spec.dtype in _WIDE_INTEGERS for spec in summary.inputs])
        is_quantised = self._is_integer & ~is_count & ~hints.index
        is_count &= ~hints.real & ~hints.index
        is_count[self._threshold_flat_indices] = False
        self._min_valid[is_count] = 0
        self._max_valid[is_count] = INDEX_LIMIT - 1
        self._min_valid[hints.index] = np.fmax(self._min_valid, np.ceil(hints.low))[hints.index]
        self._max_valid[hints.index] = np.fmin(self._max_valid, np.floor(hints.high))[hints.index]
        self._discrete = is_count | hints.index | (self._max_valid - self._min_valid == 1)
        # This is the range that the model can tell apart; both ends are NaN if it is not known.
        self._low = np.where(is_quantised, self._min_valid, hints.low)
        self._high = np.where(is_quantised, self._max_valid, hints.high)
        self._has_range = (self._low < self._high) & ~self._discrete
        self._distributions = self._find_input_distributions()

    def _expand(self, values: Sequence[float]) -> Array:
        """Expand one value per input tensor to one value per element of the flattened inputs."""
        return np.repeat(values, [spec.size for spec in self._summary.inputs])

    def _find_input_distributions(self) -> list[tuple[Array, Array]]:
        """Return plausible (centre, spread) distributions of real inputs, the likeliest first."""
        hints = self._hints
        ranged = self._has_range
        size = self._has_range.size
        spread = np.where(ranged, (self._high - self._low) / 4, hints.spread)
        distributions = [(np.where(ranged, (self._low + self._high) / 2, hints.centre), spread)]
        if self._threshold_flat_indices.size:
            # An element that is compared with thresholds probably has their mean and deviation.
            threshold_counts = np.bincount(self._threshold_flat_indices, minlength=size)
            mean = np.bincount(
                self._threshold_flat_indices, self._threshold_values, size
            ) / np.maximum(threshold_counts, 1)
            squares = np.bincount(
                self._threshold_flat_indices,
                (self._threshold_values - mean[self._threshold_flat_indices]) ** 2,
                size,
            )
            threshold_spread = np.maximum(
                np.sqrt(squares / np.maximum(threshold_counts, 1)), spread
            )
            distributions.insert(
                0, (np.where(threshold_counts > 0, mean, distributions[0][0]), threshold_spread)
            )
        if hints.middle is not None:
            distributions.append(hints.middle)
        zeros = [s.quantization.zero_point if s.quantization else 0 for s in self._summary.inputs]
        return [*distributions, (self._expand(zeros), np.where(ranged, spread / 2, 1.0))]

    def to_sample(self, point: Array) -> Sample:
        """Round, clip and reshape a flat vector of reals into valid input tensors for the model."""
        return self._split_into_tensors(self._make_valid(point))

    def to_samples(self, points: Array) -> list[Sample]:
        """Return `to_sample` of each row of `points`."""
        valid = self._make_valid(points)
        parts = zip(np.split(valid, self._tensor_ends, axis=1), self._summary.inputs, strict=True)
        tensors = [x.astype(spec.dtype.value).reshape(len(x), *spec.shape) for x, spec in parts]
        return [[tensor[number, ...] for tensor in tensors] for number in range(len(points))]

    def _make_valid(self, points: Array) -> Array:
        valid = np.where(self._is_integer, np.round(points), points)
        np.abs(valid, out=valid, where=self._unsigned)
        return np.asarray(np.clip(valid, self._min_valid, self._max_valid))

    def clip(self, points: Array) -> Array:
        """Limit points to what the model can tell apart, so that a search does not drift off."""
        return np.where(self._has_range, np.clip(points, self._low, self._high), points)

    def _split_into_tensors(self, valid: Array) -> Sample:
        return [
            part.astype(spec.dtype.value).reshape(spec.shape)
            for part, spec in zip(
                np.split(valid, self._tensor_ends), self._summary.inputs, strict=True
            )
        ]

    def generate_golden_inputs(self, random_count: int) -> tuple[list[Sample], list[Sample]]:
        """Return golden inputs: `random_count` random ones and two extremes, with valid indices."""
        plain = [flatten_sample(sample) for sample in golden_inputs(self._summary, random_count)]
        quantised = self._has_range & ~self._is_integer
        for point in plain[1:3]:  # values near 1 may be a single step of a quantiser
            share = self.random.random_sample(point.size)
            point[quantised] = (self._low + share * (self._high - self._low))[quantised]
        index = self._hints.index
        for point in plain:
            point[index] = self._draw_ints()[index]
        edges = [flatten_sample(sample) for sample in edge_inputs(self._summary)]
        # The second extreme input gets the highest valid indices.
        edges[1][index] = self._max_valid[index]
        return [*map(self.to_sample, plain)], [*map(self.to_sample, edges)]

    def _draw_ints(self) -> Array:
        """Return a point with a uniformly random valid value for each discrete element."""
        value_counts = np.where(self._discrete, self._max_valid - self._min_valid + 1, 0)
        return np.asarray(
            self._min_valid + np.floor(self.random.random_sample(value_counts.size) * value_counts)
        )

    def _randomise_discrete_elements(self, point: Array) -> Array:
        return np.where(self._discrete, self._draw_ints(), point) if self._discrete.any() else point

    def generate_typical_input(self) -> Array:
        """Generate one realistic random test input, as a flat vector of reals."""
        random = self.random
        centre, spread = self._distributions[random.randint(len(self._distributions))]
        pattern = np.concatenate([self._draw_pattern(spec.shape) for spec in self._summary.inputs])
        # Half of the inputs get a common offset. The pattern's gain is from 1/4 to 4.
        level = random.randint(2) * random.standard_normal()
        point = centre + spread * (level + 2.0 ** random.randint(-2, 3) * pattern)
        if self._threshold_flat_indices.size and random.randint(2):
            picks = random.randint(self._threshold_flat_indices.size, size=point.size)
            point[self._threshold_flat_indices[picks]] = self._threshold_values[picks]
        if not isinstance(front_end := self._summary.front_end, ScaleFrontEnd | None):
            point[: front_end.input.size] = make_signals(front_end, random, 1).ravel()
        return self._randomise_discrete_elements(point)

    def draw_change(self) -> Array:
        """Return a step for a search: a pattern over a whole point, or an offset in a box of it."""
        draw = self._draw_box if self.random.randint(2) else self._draw_pattern
        pattern = np.concatenate([draw(spec.shape) for spec in self._summary.inputs])
        # The step is 1/4, 1/2 or 1 times the spread of the likeliest distribution.
        gain = 2.0 ** self.random.randint(-2, 1)
        return np.where(self._discrete, 0, gain * self._distributions[0][1] * pattern)

    def _draw_box(self, shape: tuple[int, ...]) -> Array:
        """Return a flat tensor that is 3 (spreads) in one random block of `shape`, else 0."""
        box = np.zeros(shape)
        sizes = [max(n // self.random.choice((1, 2, 4, 8)), 1) for n in shape]
        starts = [self.random.randint(max(n - k, 0) + 1) for n, k in zip(shape, sizes, strict=True)]
        box[tuple(slice(start, start + k) for start, k in zip(starts, sizes, strict=True))] = 3
        return box.ravel()

    def blend(self, start: Array, other: Array, shares: Array) -> Array:
        """Return the points at these `shares` of the way from `start` to `other`."""
        return np.where(self._discrete, other, start + shares * (other - start))

    def add_noise(self, points: Array) -> Array:
        """Return `points` with independent noise of one random strength."""
        # The strength is a share of the spread of the likeliest distribution.
        gain = self.random.choice((0, 1 / 8, 1 / 2)) * self._distributions[0][1]
        noise = self.random.standard_normal(points.shape)
        return np.where(self._discrete, points, points + gain * noise)

    def _draw_pattern(self, shape: tuple[int, ...]) -> Array:
        """Generate unit-scale noise, spikes or blocks. Most are not noise, which pooling erases."""
        random = self.random
        kind = self.random.randint(4)
        if kind == 0 or not shape or not prod(shape):
            return random.standard_normal(prod(shape))
        if kind == 1:  # a few spikes
            return 3 * random.standard_normal(prod(shape)) * (random.rand(prod(shape)) < 0.15)
        # Otherwise each axis is cut into blocks of one random level each, with a little noise.
        blocks = [min(n, random.choice((1, 2, 4, 16, n))) for n in shape]
        block_indices = np.ix_(*(np.arange(n) * k // n for n, k in zip(shape, blocks, strict=True)))
        coarse = np.asarray(random.standard_normal(blocks)[block_indices]).ravel()
        return np.asarray(coarse + random.standard_normal(coarse.size) / 4)

    def generate_extreme_inputs(self) -> Iterator[Array]:
        """Endlessly yield test inputs with much larger or smaller values than usual."""
        centre, spread = self._distributions[0]
        for offset, gain in cycle(_MAGNITUDES):
            noise = self.random.standard_normal(centre.size)
            # Beyond a quantiser's range all values are the same.
            level = np.where(self._has_range, np.sign(offset), offset)
            yield self._randomise_discrete_elements(centre + spread * (level + gain * noise))

    def zero_part(self, point: Array) -> Array:
        """Return `point` with exact zeros in a part of each tensor, as padding or a mask leaves."""
        is_zero = np.concatenate([_choose_zero_part(spec.shape) for spec in self._summary.inputs])
        zeros, _ = edge_inputs(self._summary)
        return np.where(is_zero & ~self._discrete, flatten_sample(zeros), point)

    def generate_coverage_inputs(self) -> Iterator[Array]:
        """Yield test inputs that reach every decision tree leaf and every embedding table row."""
        yield from map(self._complete_input, self._hints.leaves)
        index = self._hints.index
        rows = (self._max_valid - self._min_valid + 1)[index]
        # Indices with the same range, as the words of a sentence, probably share a table.
        # Each turn gives the indices that share a table its next rows, until all were read.
        _, table_numbers, indices_per_table = np.unique(
            rows, return_inverse=True, return_counts=True
        )
        rank = np.empty(rows.size)
        rank[np.argsort(table_numbers, kind="stable")] = np.arange(rows.size)
        for turn in count():
            if not (turn * indices_per_table[table_numbers] < rows).any():
                return
            point = self.generate_typical_input()
            point[index] = self._min_valid[index] + (
                rank + turn * indices_per_table[table_numbers]
            ) % np.maximum(rows, 1)
            yield point

    def generate_border_inputs(self) -> Iterator[Array]:
        """Yield test inputs that lie on either side of the thresholds of decision trees."""
        for turn in zip_longest(*self._hints.borders):
            yield from (
                self._complete_input(border_input)
                for border_input in turn
                if border_input is not None
            )

    def _complete_input(self, partial: PartialInput) -> Array:
        """Return a typical random point with the elements that `partial` fixes."""
        point = self.generate_typical_input()
        (flat_indices, values) = partial
        point[flat_indices] = values
        return point

    def perturb(
        self, sample: Sample, ulps: int, *, steps: bool, outwards: bool = False
    ) -> tuple[Sample, Sample]:
        """Perturb a test input in two opposite directions, by about the size of rounding errors.

        Floats move by up to `ulps` units in the last place; with `steps`, quantised values move by
        one step. Indices stay, and so do values that a model compares as they are. With `outwards`,
        all values of one input move away from 0, and all of the other towards it.
        """
        point = flatten_sample(sample)
        epsilon = self._expand([_machine_epsilon(spec) for spec in self._summary.inputs])
        distances = np.abs(point) * epsilon * self.random.uniform(ulps / 2, ulps, point.size)
        if steps:
            step = np.where(self._is_integer, 1.0, (self._high - self._low) / 255)
            distances = np.where(self._has_range, step, distances)
        distances[self._discrete] = 0
        distances[
            self._threshold_flat_indices[
                point[self._threshold_flat_indices] == self._threshold_values
            ]
        ] = 0
        change = distances * (
            np.sign(point) if outwards else self.random.choice((-1, 1), point.size)
        )
        # A user's sample may lie outside of what is drawn here, and must not be moved there.
        inside = (self._min_valid <= point) & (point <= self._max_valid) & (distances > 0)
        forward, backward = (
            flatten_sample(self.to_sample(point + side * change)) for side in (1, -1)
        )
        return self._split_into_tensors(np.where(inside, forward, point)), self._split_into_tensors(
            np.where(inside, backward, point)
        )


def flatten_sample(sample: Sample) -> Array:
    """Flatten a sample's input tensors into a single float64 vector."""
    return np.concatenate([np.ravel(array).astype(np.float64) for array in sample])


def raise_contrast(sample: Sample) -> Sample:
    """Return a typical `sample` with huge floats, and with zeros in a part of each tensor.

    Such a picture makes the first Winograd layers fall back on their direct convolution. Deep
    layers no longer see the zeros, and transform the huge values.
    """
    arrays = []
    for array in sample:
        is_zero = _choose_zero_part(array.shape, _CONTRAST_EDGE).reshape(array.shape)
        gain = _CONTRAST_GAIN if array.dtype == np.float32 else 1
        arrays.append(np.where(is_zero, 0, gain * array).astype(array.dtype))
    return arrays


def _choose_zero_part(shape: tuple[int, ...], edge: float = 1.0) -> Array:
    """Return a flat mask of all but one corner of a picture, or of the second half of a row.

    The corner's edge is diagonal, so that it cuts a kernel's tiles at every offset. That holds for
    any order of the axes. At the `edge`, an element's shares of the way along each axis have this
    sum.
    """
    positions = np.indices(shape, sparse=True)
    shares = [
        position / n for position, n in zip(positions, shape, strict=True) if n > _MAX_COLOURS
    ]
    if len(shares) < 2:
        return np.arange(prod(shape)) >= prod(shape) / 2
    return np.broadcast_to(sum(shares) >= edge, shape).ravel()


def _dtype_range(spec: TensorSpec) -> tuple[float, float]:
    if spec.dtype is DType.BOOL:
        return 0.0, 1.0
    if spec.dtype in _FLOATS:
        largest = float(np.finfo(spec.dtype.value).max)
        return -largest, largest
    limits = np.iinfo(np.int32 if spec.dtype is DType.INT64 else spec.dtype.value)
    return float(limits.min), float(limits.max)


def _machine_epsilon(spec: TensorSpec) -> float:
    return float(np.finfo(spec.dtype.value).eps) if spec.dtype in _FLOATS else 0.0
