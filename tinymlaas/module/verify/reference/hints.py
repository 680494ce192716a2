"""Follows a model's inputs through its first operators, to learn what real inputs look like.

A scaler says where a feature lies, a comparison where it matters, a quantiser how far it reaches,
and a table which indices exist. `onnx_hints` and `tflite_hints` tell a `Tracer` their operators.

Here an element's *flat index* is its index when all inputs are flattened and joined.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from operator import itemgetter
from typing import Any

import numpy as np

from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.models.arrays import Array

Name = Hashable
Shapes = Mapping[Any, Sequence[int]]
PartialInput = tuple[Array, Array]
"""Places among the elements of all inputs, and their values. Any value will do elsewhere."""

_MAX_TRACED = 1 << 23  # elements of all traced tensors together
_MAX_PARTLY_TRACED = 1 << 14  # elements of one tensor: a table's row, not a feature map
_MAX_SOLVED = 1 << 15  # weights of a dense layer for which `Hints.middle` is computed
_MAX_VALUE = 1e12  # a hint of a larger magnitude is ignored


@dataclass
class Hints:
    """What a model's first operators reveal about the likely values of each input element.

    Attributes:
        centre: The value around which each element's real inputs lie.
        spread: About how far from it they lie.
        low: The lower end of the range that the model quantises, or NaN. For an element that is an
            `index`, the range holds its only valid values.
        high: The upper end of that range, or NaN.
        index: Marks the elements that are indices.
        real: Marks the integers that are read as real numbers.
        thresholds: Places of elements, and the values that they are compared with.
        middle: The centre and spread at which the first dense layer is near 0.
        leaves: Inputs that reach leaves of trees.
        all_leaves: Whether no leaf was left out.
        borders: For each ensemble, further inputs next to its thresholds, made on demand.
    """

    centre: Array
    spread: Array
    low: Array
    high: Array
    index: Array
    real: Array
    thresholds: list[tuple[Array, Array]] = field(default_factory=list)
    middle: tuple[Array, Array] | None = None
    leaves: list[PartialInput] = field(default_factory=list)
    all_leaves: bool = True
    borders: list[Iterator[PartialInput]] = field(default_factory=list)


@dataclass(frozen=True)
class AffineTensor:
    """A tensor whose elements are `gain` × the input's element at `flat_indices` + `offset`.

    If it is not `shaped`, the tensor holds some of these elements, in an unknown order.
    An element whose `gain` is NaN is computed in another way, and its flat index means nothing.
    """

    flat_indices: Array
    gain: Array
    offset: Array
    shaped: bool = True

    @staticmethod
    def make_untraced(shape: Sequence[int]) -> AffineTensor:
        """Return a tensor of which no element follows from an element of the input."""
        return AffineTensor(np.zeros(shape, int), np.full(shape, np.nan), np.full(shape, np.nan))

    def rearrange(self, move: Callable[[Array], Array]) -> AffineTensor:
        """Return this traced tensor after a reshape, transpose or slice, given as `move`."""
        if not self.shaped:
            return self
        return AffineTensor(move(self.flat_indices), move(self.gain), move(self.offset))

    @property
    def traced_mask(self) -> Array:
        """Which elements follow from an element of the input."""
        return ~np.isnan(self.gain)

    def inputs_for(self, values: Array | float) -> Array:
        """Invert the affine map: return the model inputs that give this tensor `values`."""
        return np.asarray((values - self.offset) / self.gain)


class Tracer:
    """Infers likely input ranges by tracing tensors that are affine in a model's inputs."""

    def __init__(self, specs: Sequence[TensorSpec], names: Sequence[Name]) -> None:
        """Start tracing at the model inputs `specs`, which the graph calls `names`."""
        size = sum(spec.size for spec in specs)
        all_nan = np.full(size, np.nan)
        all_false = np.zeros(size, bool)
        # Each element starts with the centre 0, the spread 1 and no range.
        self.hints = Hints(
            np.zeros(size), np.ones(size), all_nan, all_nan.copy(), all_false, all_false.copy()
        )
        self.traced: dict[Name, AffineTensor] = {}
        self._elements_left = _MAX_TRACED
        start = 0
        for spec, name in zip(specs, names, strict=True):
            flat_indices = np.arange(start, start + spec.size).reshape(spec.shape)
            self._record(
                name, AffineTensor(flat_indices, np.ones(spec.shape), np.zeros(spec.shape))
            )
            start += spec.size

    def _record(self, name: Name, tensor: AffineTensor) -> None:
        self._elements_left -= tensor.flat_indices.size
        if self._elements_left >= 0 and tensor.flat_indices.size:
            self.traced[name] = tensor

    def rearrange(self, result: Name, source: Name, move: Callable[[Array], Array] | None) -> None:
        """Trace a reshape, transpose or slice of `source`; `move` is None if it is unknown."""
        if (tensor := self.traced.get(source)) is not None:
            self._record(result, tensor.rearrange(move) if move else replace(tensor, shaped=False))

    def split(self, results: Sequence[Name], source: Name, shapes: Sequence[Sequence[int]]) -> None:
        """Trace a split of the tensor `source` along one axis into `results` of these `shapes`."""
        if (tensor := self.traced.get(source)) is None:
            return
        # The split's axis is the one in which the first result's shape differs.
        axis = (
            int(np.argmax(np.not_equal(tensor.flat_indices.shape, shapes[0])))
            if tensor.shaped
            else 0
        )
        ends = np.cumsum([shape[axis] for shape in shapes]).tolist()
        for result, start, end in zip(results, [0, *ends], ends, strict=False):
            self.rearrange(result, source, itemgetter((*[slice(None)] * axis, slice(start, end))))

    def trace_cast(self, result: Name, source: Name, *, real: bool) -> None:
        """Trace a type conversion of the tensor `source`; `real` means a cast to floats."""
        if (tensor := self.traced.get(source)) is not None:
            self.hints.real[tensor.flat_indices[tensor.traced_mask]] |= real
            self.traced[result] = tensor

    def trace_concat(
        self, result: Name, sources: Sequence[Name], axis: int, shapes: Shapes | None = None
    ) -> None:
        """Trace a concatenation of the tensors `sources` along `axis`.

        With their `shapes`, those that are not traced do not hide the others.
        """
        parts = [self.traced.get(source) for source in sources]
        if shapes and not all(parts) and math.prod(shapes[result]) <= _MAX_PARTLY_TRACED:
            pairs = zip(parts, sources, strict=True)
            parts = [part or AffineTensor.make_untraced(shapes[source]) for part, source in pairs]
        shaped_parts = [part for part in parts if part is not None and part.shaped]
        if len(shaped_parts) == len(parts):
            fields = zip(
                *((part.flat_indices, part.gain, part.offset) for part in shaped_parts), strict=True
            )
            flat_indices, gain, offset = (np.concatenate(arrays, axis) for arrays in fields)
            self._record(result, AffineTensor(flat_indices, gain, offset))

    def arithmetic(self, kind: str, result: Name, source: Name, value: Array, first: bool) -> None:
        """Trace an Add, Sub, Mul or Div of `source` and the constant `value`.

        `first` says that `source` is the left operand.
        """
        if kind == "Mul" or (kind == "Div" and first):
            self.scale(result, source, value if kind == "Mul" else 1 / value, 0.0)
        elif kind == "Sub" and not first:
            self.scale(result, source, -1.0, value)
        elif kind != "Div":
            self.scale(result, source, 1.0, value if kind == "Add" else -value)

    def scale(self, result: Name, source: Name, gain: Array | float, offset: Array | float) -> None:
        """Trace `gain` × `source` + `offset`, assuming that it normalises real inputs to near 0."""
        tensor = self._get_if_alignable(source, gain, offset)
        if tensor is None:
            return
        changed = (tensor.flat_indices, tensor.gain * gain, tensor.offset * gain + offset)
        if np.broadcast(*changed).size > self._elements_left:
            return
        flat_indices, gains, offsets = np.broadcast_arrays(*changed)
        scaled = AffineTensor(flat_indices, gains, offsets, tensor.shaped)
        self._record(result, scaled)
        centre = scaled.inputs_for(0.0)
        self._record_centre_and_spread(flat_indices, centre, 1 / np.abs(gains))
        # A transformer multiplies 1 − mask by the lowest float, so any other value gives NaN.
        mask_indices = flat_indices[(centre == 1) & (np.abs(gains) >= _MAX_VALUE)]
        self.hints.low[mask_indices] = 0
        self.hints.high[mask_indices] = 1
        self.hints.index[mask_indices] = True

    def _get_if_alignable(self, source: Name, *constants: Array | float) -> AffineTensor | None:
        """Return a traced tensor, unless per-element constants cannot be aligned with it."""
        tensor = self.traced.get(source)
        if tensor is None or tensor.shaped or all(np.size(constant) == 1 for constant in constants):
            return tensor
        return None

    def _record_centre_and_spread(self, flat_indices: Array, centre: Array, spread: Array) -> None:
        usable = (np.abs(centre) < _MAX_VALUE) & (spread < _MAX_VALUE) & (spread > 1 / _MAX_VALUE)
        self.hints.centre[flat_indices[usable]] = centre[usable]
        self.hints.spread[flat_indices[usable]] = spread[usable]

    def set_range(self, source: Name, low: float, high: float, *, index: bool = False) -> None:
        """Bound the model's inputs by the range that `source` is quantised to or must index."""
        tensor = self.traced.get(source)
        hints = self.hints
        if tensor is None or not low <= high:
            return
        ends = (tensor.inputs_for(low), tensor.inputs_for(high))
        lower, upper = np.minimum(*ends), np.maximum(*ends)
        usable = (np.abs(lower) < _MAX_VALUE) & (np.abs(upper) < _MAX_VALUE)
        flat_indices = tensor.flat_indices[usable]
        np.fmax.at(hints.low, flat_indices, lower[usable])
        np.fmin.at(hints.high, flat_indices, upper[usable])
        hints.index[flat_indices] |= index

    def record_comparison(self, source: Name, values: Array) -> None:
        """Record the input values at which a comparison of `source` with `values` flips."""
        tensor = self._get_if_alignable(source, values)
        if (
            tensor is not None
            and np.broadcast(tensor.flat_indices, values).size <= self._elements_left
        ):
            flat_indices, thresholds = np.broadcast_arrays(
                tensor.flat_indices, tensor.inputs_for(values)
            )
            self.record_thresholds(flat_indices.ravel(), thresholds.ravel())

    def record_thresholds(self, flat_indices: Array, values: Array) -> None:
        """Record that the model compares its input elements at `flat_indices` with `values`."""
        usable = np.abs(values) < _MAX_VALUE
        self._elements_left -= flat_indices.size
        if usable.any():
            self.hints.thresholds.append((flat_indices[usable], values[usable]))

    def trace_dense(self, source: Name, weights: Array, bias: Array | float) -> None:
        """Estimate typical inputs from the first dense layer, which may have a scaler folded in."""
        tensor = self.traced.get(source)
        hints = self.hints
        if tensor is None or hints.middle is not None or not tensor.shaped:
            return
        if (
            weights.ndim != 2
            or len(weights) != tensor.flat_indices.size
            or weights.size > _MAX_SOLVED
        ):
            return
        flat_indices = tensor.flat_indices.ravel()
        # Find by least squares the inputs at which the layer's outputs are nearest to 0. Each input
        # is scaled by the size of its weights (`widths`), whose inverse is taken as its spread.
        slopes = tensor.gain.reshape(-1, 1) * weights
        start = hints.centre[flat_indices]
        at_start = start @ slopes + tensor.offset.ravel() @ weights + np.ravel(bias)
        widths = np.sqrt((slopes**2).mean(axis=1) * len(slopes))
        if not (np.isfinite(at_start).all() and np.isfinite(widths).all()):
            return
        widths[widths < 1 / _MAX_VALUE] = 1.0
        steps = np.linalg.lstsq((slopes / widths[:, None]).T, -at_start, rcond=1e-6)[0]
        centre = hints.centre.copy()
        spread = hints.spread.copy()
        # Rounded, as linear algebra libraries differ in their last digits.
        centre[flat_indices] = np.float32(start + np.round(steps, 1) / widths)
        spread[flat_indices] = np.float32(1 / widths)
        hints.middle = centre, spread
