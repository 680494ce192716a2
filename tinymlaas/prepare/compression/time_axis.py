"""Finds out whether a network's input runs along time, and on which axis.

A "split" views the input as three axes: the elements before time, the time steps, and the elements
after. It "shifts" if rolling the input along that time axis hardly changes the network's answers.

A student is a new network that learns to imitate this one. A "front end" computes the input's
features from a signal, and a stream slides a window over it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import isqrt, prod

import numpy as np

from tinymlaas.contract.front_ends.features import FrontEnd
from tinymlaas.contract.front_ends.scale_front_end import ScaleFrontEnd
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT, Shape
from tinymlaas.models.graph.operators import traits
from tinymlaas.prepare.compression import running, variation
from tinymlaas.prepare.compression.divergence import DivergenceTerm
from tinymlaas.prepare.compression.network import CONV, DENSE, DEPTHWISE, Inputs, Network, Node

MIN_STEPS = 8
_MIN_CORRELATION = 0.6  # between neighbouring steps of a flat input; a table's columns have less
_MIN_ROW_GAIN = 0.2  # of correlation, by which a flat picture shows its rows
_MAX_INTERLEAVED = 16  # channels
_MIN_OBLONG = 2  # with three axes, time must be this many times as long as the others


@dataclass(frozen=True)
class TimeLayout:
    """Where time runs in the value `source`, from which a student starts.

    That is the network's input, or the result of the `stem`: the nodes that compute before any
    weights, such as a scaler. Seen as `shape`, it has time on the middle of three axes. A stream
    moves on by `hop` steps in each call. `shifts` says that the answers hardly depend on when
    something happens.
    """

    source: int
    stem: tuple[Node, ...]
    shape: tuple[int, int, int]
    hop: int | None = None
    shifts: bool = True

    @property
    def steps(self) -> int:
        """The number of time steps."""
        return self.shape[1]

    @property
    def channels(self) -> int:
        """The number of values in each time step."""
        return self.shape[0] * self.shape[2]


def find_time_layout(
    network: Network, heads: Sequence[DivergenceTerm], inputs: Inputs, module: ModelSummary | None
) -> TimeLayout | None:
    """Return how the only input of `network` runs along time; None for pictures and tables.

    `module` has the model's stream and front end, which settle the question if there are any.
    """
    front_end, stream = (module.front_end, module.stream) if module else (None, None)
    if isinstance(front_end, ScaleFrontEnd):  # it says nothing about time
        front_end = None
    if len(network.inputs) != 1 or network.dtypes[network.inputs[0]] != FLOAT:
        return None
    if front_end is not None and not isinstance(front_end, FrontEnd):
        return None
    source, stem = _find_layers_input(network)
    input_shape = network.shapes[network.inputs[0]]
    shape = network.shapes[source]
    window = stream.window if stream else None
    is_harmless = variation.make_harm_test(network, heads, inputs)

    def shifts(split: tuple[int, int, int]) -> bool:
        if prod(split) != prod(input_shape):
            return False
        x = inputs[0].reshape(-1, *split)
        # The 0 is the position of the input. Axis 2 of `x` is time.
        return is_harmless(0, np.roll(x, variation.max_shift(x, 2), 2).reshape(inputs[0].shape))

    if prod(shape) == prod(input_shape) and front_end is not None:
        # `width` is the features of one step, and `strides[0]` the elements between two steps.
        steps = prod(input_shape) // front_end.features.definition.width
        inner = front_end.strides[0]
        split = prod(input_shape) // steps // inner, steps, inner
        hop = window.hop * steps // window.length if window else None
    elif (
        prod(shape) == prod(input_shape)
        and window is not None
        and max(input_shape) < prod(input_shape)
    ):
        split = _split_at(input_shape, window.axis)
        hop = window.hop
    else:
        if (inferred_split := _infer_split(network, source, inputs, shifts)) is None:
            return None
        split = inferred_split
        hop = max(window.hop * split[1] // window.length, 1) if window else None
    return TimeLayout(source, stem, split, hop, shifts(split)) if split[1] >= MIN_STEPS else None


def _find_layers_input(network: Network) -> tuple[int, tuple[Node, ...]]:
    """Return the last value that is computed without weights, if all layers depend only on it."""
    stem_nodes = [node for node in network.nodes if node.output not in network.weight_dependent]
    while stem_nodes and traits(stem_nodes[-1].name).moves:
        stem_nodes.pop()
    stem_values = {network.inputs[0], *(value for node in stem_nodes for value in node.outputs)}
    values_read_later = {
        value for node in network.nodes if node not in stem_nodes for value in node.inputs
    }
    if (
        len(shared := values_read_later & stem_values) == 1
        and network.dtypes[source := shared.pop()] == FLOAT
    ):
        return source, tuple(stem_nodes) if source != network.inputs[0] else ()
    return network.inputs[0], ()


def _split_at(shape: Shape, axis: int) -> tuple[int, int, int]:
    return prod(shape[:axis]), shape[axis], prod(shape[axis + 1 :])


def _long_axes(shape: Shape) -> list[int]:
    return [axis for axis, size in enumerate(shape) if size > 1]


def _infer_split(
    network: Network, source: int, inputs: Inputs, shifts: Callable[[tuple[int, int, int]], bool]
) -> tuple[int, int, int] | None:
    """Infer the axis of time from the first layer, and from whether a split `shifts` freely."""
    shape = network.shapes[source]
    first_layer = network.trainable[0]
    is_convolution = first_layer.name in (CONV, DEPTHWISE)
    for node in network.nodes:  # a flat input that the network folds into frames
        if len(_long_axes(shape)) == 1 and node.name == "RESHAPE" and node.inputs[0] == source:
            source = node.output
            shape = network.shapes[node.output]
    axes = _long_axes(shape)
    if len(axes) < 2:
        if is_convolution:
            return 1, prod(shape), 1
        return _split_flat(running.run_in_batches(network, inputs, [source])[0])
    sides = sorted(shape[axis] for axis in axes)
    # A 2-D kernel on a square or nearly square input shows a picture, which has no time.
    if is_convolution and min(first_layer.weight_array.shape[1:3]) > 1:
        square = sides[-1] == sides[-2]
        if square or (len(axes) > 2 and sides[-1] < _MIN_OBLONG * sides[-2]):
            return None
    # Narrow down the possible axes. A test that would leave none is ignored.
    depth = network.depth(first_layer.inputs[0])
    if first_layer.name != DENSE or depth < prod(
        shape
    ):  # the axis that it reads whole has the channels
        axes = [axis for axis in axes if shape[axis] != depth] or axes
    axes = [axis for axis in axes if shape[axis] >= MIN_STEPS] or axes
    axes = [axis for axis in axes if shifts(_split_at(shape, axis))] or axes
    return _split_at(shape, max(axes, key=lambda axis: shape[axis]))


def _split_flat(x: Array) -> tuple[int, int, int] | None:
    """Return the split of flat samples whose steps follow each other, perhaps with channels."""
    rows = x.reshape(len(x), -1)
    rows = (rows - rows.mean(axis=0)) / np.maximum(rows.std(axis=0), 1e-12)
    size = rows.shape[1]
    # With n interleaved channels, values correlate most at the lag n.
    lags = [lag for lag in range(1, min(_MAX_INTERLEAVED, size // MIN_STEPS) + 1) if not size % lag]

    def correlate(lag: int) -> float:
        return float(np.mean(rows[:, lag:] * rows[:, :-lag]))

    best_lag = max(lags, key=correlate, default=None)
    side = isqrt(size)
    if best_lag is None or correlate(best_lag) < _MIN_CORRELATION:
        return None
    # A flattened square picture correlates again at the lag of one row.
    if side**2 == size and correlate(side) > correlate(side // 2) + _MIN_ROW_GAIN:
        return None
    return 1, size // best_lag, best_lag
