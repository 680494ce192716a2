"""Generates small untrained networks of 1-D convolutions that can take an original's place.

A generated network keeps the original's input, the nodes before its first weights, and those that
finish its outputs, such as a softmax. Everything between is new. Such a network is a "student": it
is later trained to imitate the original. A "value" is the number of a tensor, and "steps" are the
positions along the time axis. A "streamed" model is called with only the newest steps, whose number
is the "hop". A network's `tail` is the nodes after the tensors at which outputs are compared.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from math import gcd, prod
from typing import Any

import numpy as np

from tinymlaas.models.graph import FLOAT, Origin, Shape
from tinymlaas.models.graph.operators import ACTIVATION, FUSED, SAME, VALID
from tinymlaas.prepare.compression.endings import find_ending, is_flat
from tinymlaas.prepare.compression.network import CONV, DENSE, DEPTHWISE, Network, Node, OutputKind
from tinymlaas.prepare.compression.operators import find_numpy_implementation
from tinymlaas.prepare.compression.time_axis import MIN_STEPS, TimeLayout

# Limits the first layer's stride, counted in input values: time steps times channels.
_MAX_FIRST_STRIDE_VALUES = 128
# If time must still be halved more often than this, a layer takes a stride of 4 instead of 2.
_MAX_HALVINGS = 4
_CHANNEL_MULTIPLE = 4  # as the kernels of all cores like


@dataclass(frozen=True)
class NetworkFamily:
    """A family of networks, which differ only in their width.

    Attributes:
        name: What the user sees.
        first_steps: The first layer shortens time to at most this many steps.
        last_steps: Further layers halve it until at most this many are left.
        more_layers: Those that follow without a stride.
        kernel: The steps that each of these layers reads.
        separable: Whether each is a depthwise and a pointwise convolution.
        averages: Whether the outputs are computed from the mean over time, or from every step.
    """

    name: str
    first_steps: int
    last_steps: int
    more_layers: int
    kernel: int
    separable: bool = True
    averages: bool = True


DESIGNS = (
    NetworkFamily("separable", 32, 8, 1, 7),
    NetworkFamily("coarse", 16, 8, 2, 7),
    NetworkFamily("fine", 96, 24, 1, 7),
    NetworkFamily("plain", 32, 8, 0, 3, separable=False, averages=False),
)


@dataclass(frozen=True)
class _Layer:
    kernel: int
    stride: int
    dilation: int


class Generator:
    """Generates students for one original, whose input has the given layout."""

    def __init__(self, original: Network, layout: TimeLayout, *, streams: bool) -> None:
        """Find the values at which the original's own nodes take over again.

        `streams` says that the student may be streamed later, although the layout has no hop.
        """
        self._original = replace(original, is_student=True)
        self._layout = layout
        writers = {node.output: node for node in original.nodes}
        endings = [find_ending(original, index) for index in range(len(original.outputs))]
        finishing = {node for ending in endings for node in ending.nodes}
        # The values that the student must compute, each with the node that computes it in the
        # original.
        self._ends = {
            ending.source: writers.get(ending.source)
            for ending in endings
            if writers.get(ending.source) not in finishing
        }
        self._finishing = tuple(node for node in original.nodes if node in finishing)
        # Find the time axis of each of those values. It is None if the value has none.
        heads = zip(endings, original.heads, strict=False)
        class_outputs = {
            ending.source for ending, head in heads if head.kind is not OutputKind.REAL
        }
        pools = _pools_over_time(original)
        self._time_axes = {
            end: _find_output_time(
                original.shapes[end], layout, by_channel=pools or end in class_outputs
            )
            for end in self._ends
        }
        lengths = [original.shapes[v][a] for v, a in self._time_axes.items() if a is not None]
        self._output_steps = gcd(*lengths)  # 0 if no output runs along time
        convolutions = (node for node in original.nodes if node.name in (CONV, DEPTHWISE))
        pads = any(node.name == "PAD" for node in original.nodes) or any(
            node.options["padding"] == SAME and prod(node.weight_array.shape[1:3]) > 1
            for node in convolutions
            if node.weights is not None
        )
        # Layers that pad learn better, but cannot stream.
        self._pads = bool(self._output_steps) or (layout.hop is None and (pads or not streams))

    @property
    def can_replace(self) -> bool:
        """Whether all outputs follow from the values that a student computes."""
        original = self._original
        reused_nodes = (*self._finishing, *self._original.tail)
        available_values = {
            *self._ends,
            *original.constants,
            *(v for node in reused_nodes for v in node.outputs),
        }
        needed = {*original.outputs, *(value for node in reused_nodes for value in node.inputs)}
        learnt = (
            original.dtypes[v] == FLOAT and v in original.weight_dependent for v in self._ends
        )
        return needed <= available_values and all(learnt)

    @property
    def barrier(self) -> str | None:
        """The name of an operator in the original's ending that training cannot pass, if any."""
        for node in self._finishing:
            if find_numpy_implementation(self._original, node) is None:
                return node.name
        return None

    def distinct_designs(self) -> list[NetworkFamily]:
        """Return the designs that give different networks for this input."""
        designs_by_layers: dict[object, NetworkFamily] = {}
        for design in DESIGNS:
            designs_by_layers.setdefault((*self._plan_layers(design), design.separable), design)
        return list(designs_by_layers.values())

    def generate(self, design: NetworkFamily, width: float) -> Network:
        """Return an untrained network whose layers have from `width` to twice as many channels."""
        layout = self._layout
        builder = _Builder(self._original)
        # `layout.shape` has time as its middle axis. Make an NHWC image whose height is time.
        x = builder.reshape(layout.source, layout.shape)
        if layout.shape[0] > 1:
            x = builder.transpose(x, (1, 0, 2))
        x = builder.reshape(x, (1, layout.steps, 1, layout.channels))
        layers = list(self._plan_layers(design))
        padding = SAME if self._pads else VALID
        for index, layer in enumerate(layers):
            # The channels grow geometrically, and have doubled at the last layer.
            ideal_depth = width * 2 ** (index / max(len(layers) - 1, 1))
            depth = max(round(ideal_depth / _CHANNEL_MULTIPLE), 1) * _CHANNEL_MULTIPLE
            if index and design.separable:
                x = builder.convolve(builder.convolve(x, None, layer, padding), depth)
            else:
                x = builder.convolve(x, depth, layer, padding)
        # Add a last layer for each value that the original's ending reads.
        pooled = None
        for end, writer in self._ends.items():
            shape = self._original.shapes[end]
            axis = self._time_axes[end]
            activation = writer.options.get(FUSED, 0) if writer else 0
            if axis is not None:
                y = builder.spread_over_time(x, shape, axis, activation)
            else:
                pooled = pooled or (builder.average(x) if design.averages else x)
                y = builder.connect(pooled, prod(shape), activation)
            builder.end_at(y, end)
        return builder.to_network(layout.stem, self._finishing)

    def _plan_layers(self, design: NetworkFamily) -> Iterator[_Layer]:
        """Yield the geometry of each layer. Where a stride is not possible, later layers dilate."""
        layout = self._layout
        steps = self._layout.steps
        dilation = 1
        # Strides must divide a stream's hop, and the steps if the outputs run along time.
        # If neither applies, this is 0, which every stride divides.
        stride_divides = gcd(layout.hop or 0, steps if self._output_steps else 0)
        # The first stride is the smallest power of two that leaves at most `first_steps` steps.
        wanted_stride = 1
        max_first_stride = max(_MAX_FIRST_STRIDE_VALUES // layout.channels, 2)
        while steps > design.first_steps * wanted_stride and 2 * wanted_stride <= max_first_stride:
            wanted_stride *= 2
        # The first kernel is about twice its stride, so that neighbouring windows overlap.
        kernel = max(2 * wanted_stride - 1, 3)
        layers_left = design.more_layers
        while True:
            stride = gcd(wanted_stride, stride_divides) if dilation == 1 else 1
            stride_divides //= stride
            if self._pads:
                steps = -(-steps // stride)
            else:
                # Without padding, a kernel spans about a third of the steps at most, and must fit.
                kernel = min(
                    kernel, max(steps // dilation // 3 + 1, 2), (steps - 1) // dilation + 1
                )
                kernel += (steps - kernel) % stride  # so that the newest step is read
                steps = (steps - (kernel - 1) * dilation - 1) // stride + 1
            yield _Layer(kernel, stride, dilation)
            dilation *= wanted_stride // stride
            # The factor by which time must still be shortened, or covered by dilation.
            excess = steps / dilation / design.last_steps
            # An output along time needs a whole number of its steps for each step that is left.
            must_halve = self._output_steps % steps and stride_divides % 2 == 0
            wanted_stride = 4 if excess > 2**_MAX_HALVINGS else 2 if excess > 1 or must_halve else 1
            kernel = design.kernel
            # Only layers without a stride count towards `more_layers`.
            layers_left = layers_left - (wanted_stride == 1)
            if layers_left < 0 or steps <= dilation:
                return


def _pools_over_time(network: Network) -> bool:
    """Return whether some operator reduces a layer's results to one row, as a global pool does."""
    return any(
        node.weights is None
        and node.inputs[0] in network.weight_dependent
        and is_flat(network.shapes[node.output])
        and not is_flat(network.shapes[node.inputs[0]])
        and network.element_count(node.output) == network.depth(node.inputs[0])
        for node in network.nodes
    )


def _find_output_time(shape: Shape, layout: TimeLayout, *, by_channel: bool) -> int | None:
    """Return the axis of an output that has a value for each time step, or for every few.

    `by_channel` says that the last axis counts classes or the like, however long it is.
    """
    flat = is_flat(shape)
    # Try the longest axis first. It must have the input's steps, or, in a tensor with several long
    # axes, those divided by a power of two.
    for axis in sorted(range(len(shape) - by_channel), key=lambda axis: -shape[axis]):
        ratio, rest = divmod(layout.steps, shape[axis])
        is_valid_ratio = ratio == 1 or (not flat and ratio.bit_count() == 1)
        if shape[axis] >= MIN_STEPS and not rest and is_valid_ratio:
            return axis
    return None


class _Builder:
    """Adds nodes with random weights, and their values, to the values of an original."""

    def __init__(self, original: Network) -> None:
        self._original = original
        self._random = np.random.default_rng(0)
        self._shapes = list(original.shapes)
        self._dtypes = list(original.dtypes)
        self._constants = dict(original.constants)
        self._nodes = list[Node]()

    def _add_value(self, shape: Sequence[int], dtype: np.dtype[Any] = FLOAT) -> int:
        self._shapes.append(tuple(shape))
        self._dtypes.append(dtype)
        return len(self._shapes) - 1

    def _add_move(self, name: str, x: int, operand: Sequence[int], shape: Sequence[int]) -> int:
        """Add a RESHAPE or TRANSPOSE of `x`, whose constant second input is `operand`."""
        numbers = self._add_value((len(operand),), np.dtype(np.int32))
        self._constants[numbers] = np.array(operand, np.int32)
        self._nodes.append(Node(name, (x, numbers), (self._add_value(shape),)))
        return self._nodes[-1].output

    def _add_layer(
        self, name: str, x: int, weights: Shape, shape: Shape, options: dict[str, int]
    ) -> int:
        """Add a layer that reads `x`, given the shapes of its `weights` and of its result."""
        origin = Origin(sum(node.weights is not None for node in self._nodes), name)
        # The standard deviation is 1 / sqrt(fan-in).
        random_weights = (
            self._random.standard_normal(weights, FLOAT) / (prod(weights) / shape[-1]) ** 0.5
        )
        output = self._add_value(shape)
        bias = np.zeros(shape[-1], FLOAT)
        self._nodes.append(
            Node(
                name=name,
                inputs=(x,),
                outputs=(output,),
                options=options,
                origin=origin,
                weights=random_weights,
                bias=bias,
            )
        )
        return output

    def reshape(self, x: int, shape: Shape) -> int:
        return x if self._shapes[x] == shape else self._add_move("RESHAPE", x, shape, shape)

    def transpose(self, x: int, order: Shape) -> int:
        return self._add_move("TRANSPOSE", x, order, [self._shapes[x][axis] for axis in order])

    def convolve(
        self,
        x: int,
        depth: int | None,
        layer: _Layer | None = None,
        padding: int = VALID,
        activation: int = ACTIVATION["RELU"],
    ) -> int:
        """Add a convolution: depthwise and linear without `depth`, pointwise without `layer`."""
        layer = layer or _Layer(1, 1, 1)
        (_, steps, _, channels) = self._shapes[x]
        steps -= (layer.kernel - 1) * layer.dilation if padding == VALID else 0
        shape = 1, -(-steps // layer.stride), 1, depth or channels
        options = {"padding": padding, "stride_h": layer.stride, "stride_w": 1}
        options |= {"dilation_h_factor": layer.dilation, "dilation_w_factor": 1}
        options |= {"depth_multiplier": 1} if depth is None else {FUSED: activation}
        name = CONV if depth else DEPTHWISE
        weights = (depth or 1, layer.kernel, 1, channels)
        return self._add_layer(name, x, weights, shape, options)

    def average(self, x: int) -> int:
        _, steps, _, channels = self._shapes[x]
        options = {"filter_height": steps, "filter_width": 1, "stride_h": steps, "stride_w": 1}
        output = self._add_value((1, 1, 1, channels))
        self._nodes.append(Node("AVERAGE_POOL_2D", (x,), (output,), options | {"padding": VALID}))
        return output

    def connect(self, x: int, count: int, activation: int) -> int:
        """Add a dense layer with `count` outputs that reads all of `x`."""
        size = prod(self._shapes[x])
        flat = self.reshape(x, (1, size))
        return self._add_layer(DENSE, flat, (count, size), (1, count), {FUSED: activation})

    def spread_over_time(self, x: int, shape: Shape, axis: int, activation: int) -> int:
        """Add a layer in which each step of `x` gives several steps of an output of `shape`."""
        steps = self._shapes[x][1]
        if shape[axis] % steps:
            return self.connect(x, prod(shape), activation)
        y = self.convolve(x, prod(shape) // steps, activation=activation)
        if (outer := prod(shape[:axis])) == 1:
            return y
        return self.transpose(
            self.reshape(y, (shape[axis], outer, prod(shape[axis + 1 :]))), (1, 0, 2)
        )

    def end_at(self, x: int, value: int) -> None:
        """Let the last node, whose result is `x`, compute the original's `value`."""
        self.reshape(x, self._shapes[value])
        self._nodes[-1] = replace(self._nodes[-1], outputs=(value,))

    def to_network(self, before: Sequence[Node], after: Sequence[Node]) -> Network:
        """Return the network of the new nodes, between the original's `before` and `after`."""
        nodes = (*before, *self._nodes, *after)
        read = {value for node in (*nodes, *self._original.tail) for value in node.inputs}
        return replace(
            self._original,
            shapes=tuple(self._shapes),
            dtypes=tuple(self._dtypes),
            constants={value: data for value, data in self._constants.items() if value in read},
            nodes=nodes,
            floats=self._original.floats & {node.output for node in before},
        )
