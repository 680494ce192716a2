"""Lowers a TFLite graph to FPGA engine layers, and to C driver steps before and after them.

The driver is the C code on the host that exchanges bytes with the FPGA. The engine has parallel
multipliers, its lanes, and a word of its memory has one byte for each. In a buffer, every `run`
bytes start a new word. A view maps each element of a tensor to a byte of a buffer, or to PADDING.
A tensor's `zero` is its quantisation zero point. A layer's `scales` turn its sums into int8.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from math import prod
from typing import Any

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.workers.compilers.fpga import scaling
from tinymlaas.workers.compilers.fpga.driver_steps import DriverStep, make_driver_step
from tinymlaas.workers.compilers.fpga.layers import (
    PADDING,
    EngineLayer,
    EngineOperation,
    Pair,
    ScaleMode,
    View,
    strides,
)
from tinymlaas.workers.compilers.fpga.tflite_file import (
    Array,
    EngineRefusal,
    FileGraph,
    FileOperator,
    FileTensor,
)

_VALID = 1  # the code of VALID (no padding) in TFLite's schema


@dataclass(frozen=True)
class InputOrOutput:
    """A model input or output: its `size` on the FPGA's byte stream, and the driver's `steps`."""

    size: int
    steps: tuple[DriverStep, ...]


@dataclass(frozen=True)
class EngineNetwork:
    """A model as FPGA engine layers: first those that load inputs, last those that send outputs."""

    layers: tuple[EngineLayer, ...]
    inputs: tuple[InputOrOutput, ...]
    outputs: tuple[InputOrOutput, ...]


def lower(graph: FileGraph, lanes: int) -> EngineNetwork:
    """Lower a TFLite graph to layers for an FPGA engine with `lanes` multipliers.

    Raises:
        UnsupportedModel: one reason for each operator that cannot be computed.
    """
    if not graph.inputs:
        raise UnsupportedModel("it has no input. Give a model that has one")
    lowering = _Lowering(graph, lanes)
    reasons = []
    try:
        inputs = tuple(lowering.lower_input(number) for number in range(len(graph.inputs)))
        for operator in graph.operators:
            try:
                lowering.lower(operator)
            except EngineRefusal as refusal:
                reasons.append(f"operator {operator.index} ({operator.name}): {refusal}")
                # Go on with a dummy result, so that later operators can add their reasons.
                lowering.views[operator.output] = View.allocate(operator.output.shape)
        outputs = tuple(lowering.lower_output(number) for number in range(len(graph.outputs)))
    except EngineRefusal as refusal:
        reasons.append(f"an input or output: {refusal}")
    if reasons:
        raise UnsupportedModel(*reasons)
    return EngineNetwork(tuple(lowering.layers), inputs, outputs)


class _Lowering:
    """Turns operators into engine `layers`, in order; `views` says where each tensor lies."""

    def __init__(self, graph: FileGraph, lanes: int) -> None:
        self._graph = graph
        self._lanes = lanes
        self.layers: list[EngineLayer] = []
        self.views: dict[FileTensor, View] = {}
        # For a tensor that the driver computes, the steps that it applies to the tensor's view.
        self._steps: dict[FileTensor, tuple[DriverStep, ...]] = {}
        # The latest result, and the number of layers up to the one that computes it.
        self._last: tuple[FileTensor, int] | None = None

    def lower_input(self, number: int) -> InputOrOutput:
        """Add the layer that loads input `number`. The driver quantises a float input first."""
        tensor = self._graph.inputs[number]
        steps: tuple[DriverStep, ...] = ()
        if tensor.dtype != "int8":
            readers = self._consumers_of(tensor)
            if tensor.dtype != "float32" or [reader.name for reader in readers] != ["QUANTIZE"]:
                raise EngineRefusal(
                    "for the FPGA, an input must be int8, or float32 that is quantised at once"
                )
            tensor = readers[0].output
            steps = (make_driver_step(readers[0]),)
        view = self.views[tensor] = View.allocate(tensor.shape)
        size = view.buffer.size
        self.layers.append(
            EngineLayer(f"input {number}", EngineOperation.LOAD, view, view.buffer, (1, 1, size))
        )
        return InputOrOutput(size, steps)

    def lower_output(self, number: int) -> InputOrOutput:
        """Add the layer that sends output `number` to the driver."""
        tensor = self._graph.outputs[number]
        if tensor not in self.views:
            raise EngineRefusal(
                "an output is not computed from int8, the only type that the FPGA has"
            )
        view = self.views[tensor]
        image = self._ensure_strided(self._fill_padding(view, tensor.zero))
        self.layers.append(
            EngineLayer(f"output {number}", EngineOperation.SEND, image, None, image.index.shape)
        )
        return InputOrOutput(image.index.size, self._steps.get(tensor, ()))

    def lower(self, operator: FileOperator) -> None:
        if operator.output not in self.views:  # else `lower_input` has taken it
            LOWERINGS[operator.name](self, operator)

    def _consumers_of(self, tensor: FileTensor) -> list[FileOperator]:
        return [operator for operator in self._graph.operators if tensor in operator.inputs]

    def _view_of(self, tensor: FileTensor) -> View:
        if tensor in self._steps:
            raise EngineRefusal(
                f"it follows {self._steps[tensor][0].name}, which runs in the driver and not on "
                "the FPGA"
            )
        if tensor not in self.views:
            raise EngineRefusal("on the FPGA, its inputs must be int8, and no constants")
        return self.views[tensor]

    def _append_layer(self, operator: FileOperator, layer: EngineLayer) -> None:
        """Add `layer`, giving it its title and a new buffer for the operator's output."""
        view = self.views[operator.output] = View.allocate(operator.output.shape)
        if view.buffer.size != prod(layer.output):
            raise EngineRefusal(f"its output {operator.output.shape} does not match its input")
        title = f"operator {operator.index}, {operator.name}"
        self.layers.append(replace(layer, title=title, target=view.buffer))
        self._last = operator.output, len(self.layers)

    # Making a view one that the engine can read

    def _copy_view(self, view: View, zero: int = 0) -> View:
        """Add an FPGA layer that copies a tensor view into a new contiguous buffer."""
        image, before = _unpad(_reshape_to_hwc(view))
        copy = View.allocate(view.index.shape)
        shape = _reshape_to_hwc(view).index.shape
        source = self._ensure_strided(image)
        self.layers.append(
            EngineLayer(
                "a copy",
                EngineOperation.COPY,
                source,
                copy.buffer,
                shape,
                before=before,
                pad_value=zero,
            )
        )
        return copy

    def _fill_padding(self, view: View, zero: int) -> View:
        """Return a tensor view as a three-axis image, with any virtual padding materialised."""
        return _reshape_to_hwc(self._copy_view(view, zero) if PADDING in view.index else view)

    def _ensure_strided(self, image: View) -> View:
        """Return `image` with constant strides in FPGA memory, copying it if necessary."""
        buffer = image.buffer
        if strides(image.index) is None:
            raise EngineRefusal(
                "it reads a tensor that is transposed in more than three dimensions"
            )
        # Another reader may have aligned the buffer to words in a way that breaks these strides.
        if strides(buffer.offsets(image.index, self._lanes)) is None:
            plain_index = np.arange(buffer.size).reshape(1, -1, buffer.run)
            image = View(self._copy_view(View(buffer, plain_index)).buffer, image.index)
        image.buffer.read.append(image.index)
        return image

    def _align_pixels_to_words(self, image: View) -> View:
        """Lay out `image` so that each pixel starts an FPGA memory word, copying it if needed."""
        buffer = image.buffer
        run = image.index.shape[2]
        # The buffer's layout may change only if its earlier readers keep constant strides.
        can_change_run = (buffer.run == run or not buffer.settled) and not any(
            strides(buffer.offsets(index, self._lanes, run)) is None for index in buffer.read
        )
        if not (image.in_order and can_change_run):
            image = self._copy_view(image)
        image.buffer.run = run
        image.buffer.settled = True
        return image

    def _window_layer(
        self, operator: FileOperator, size: Pair, *, lanewise: bool, fill: int
    ) -> EngineLayer:
        """Return an FPGA layer with a convolution's or pool's window, padded with `fill`.

        If `lanewise`, each lane reads one channel; otherwise every lane reads all channels.
        `_append_layer` fills in the title and the target.
        """
        source = operator.input()
        output = operator.output
        options = operator.options
        if len(source.shape) != 4 or len(output.shape) != 4 or source.shape[0] != 1:
            raise EngineRefusal("on the FPGA, it must have one image of rows, columns and channels")
        stride = options.strideH, options.strideW
        dilation = getattr(options, "dilationHFactor", 1), getattr(options, "dilationWFactor", 1)
        spans = (
            (output.shape[1 + axis] - 1) * stride[axis] + (size[axis] - 1) * dilation[axis] + 1
            for axis in (0, 1)
        )
        total_padding = [
            max(span - input_size, 0)
            for span, input_size in zip(spans, source.shape[1:3], strict=True)
        ]
        top, left = (
            (0, 0) if options.padding == _VALID else (padding // 2 for padding in total_padding)
        )
        view = self._view_of(source)
        view = View(view.buffer, view.index[0])
        # An earlier PAD can join the layer's own padding only if both have the same value.
        image, explicit_padding = _unpad(
            view if fill == source.zero else self._fill_padding(view, source.zero)
        )
        return EngineLayer(
            "",
            EngineOperation.LANEWISE if lanewise else EngineOperation.ACROSS,
            self._align_pixels_to_words(image) if lanewise else self._ensure_strided(image),
            None,
            (output.shape[1], output.shape[2], output.shape[3]),
            stride=stride,
            dilation=dilation,
            before=(top + explicit_padding[0], left + explicit_padding[1]),
            pad_value=fill,
            limits=scaling.clamp_range(options.fusedActivationFunction, output),
        )

    def _identity_layer(self, tensor: FileTensor) -> EngineLayer:
        """Return an element-wise FPGA layer that passes `tensor` through, as a base for others."""
        image = self._align_pixels_to_words(self._fill_padding(self._view_of(tensor), tensor.zero))
        return EngineLayer("", EngineOperation.LANEWISE, image, None, image.index.shape)

    # Operators

    def convolution(self, operator: FileOperator) -> None:
        """Lower CONV_2D or DEPTHWISE_CONV_2D, both as a convolution in groups."""
        weights = _get_int8_weights(operator, 4)
        source = operator.input()
        if operator.name == "DEPTHWISE_CONV_2D":
            weights = weights.transpose(3, 1, 2, 0)
        channels, height, width, depth = weights.shape
        groups, rest = divmod(source.shape[-1], depth)
        if rest or not groups or channels % groups or channels != operator.output.shape[-1]:
            raise EngineRefusal(f"weights {operator.input(1).shape} do not match its channels")
        # In a plain depthwise convolution, each lane can compute one channel.
        lanewise = depth == 1 and groups == channels > 1
        layer = self._window_layer(operator, (height, width), lanewise=lanewise, fill=source.zero)
        if groups > 1 and not lanewise:  # each filter has zeros for the other groups' channels
            is_in_group = np.arange(channels)[:, None] // (channels // groups) == np.arange(groups)
            weights = np.tile(weights, groups) * is_in_group.repeat(depth, axis=1)[:, None, None, :]
        self._append_layer(operator, _attach_weights(layer, operator, weights))

    def dense(self, operator: FileOperator) -> None:
        """Lower FULLY_CONNECTED as a 1×1 convolution, with one pixel for each input row."""
        weights = _get_int8_weights(operator, 2)
        source = operator.input()
        view = self._view_of(source)
        (channels, depth) = weights.shape
        rows, rest = divmod(view.index.size, depth)
        if rest or operator.options.weightsFormat:
            raise EngineRefusal(f"weights {weights.shape} do not match its input {source.shape}")
        limits = scaling.clamp_range(operator.options.fusedActivationFunction, operator.output)
        layer = EngineLayer(
            "", EngineOperation.ACROSS, view, None, (1, rows, channels), limits=limits
        )
        if rows == 1:  # the weights are put in the order of the buffer
            index = view.index.ravel()
            original_weights = weights
            weights = np.zeros((channels, view.buffer.size), np.int8)
            weights[:, index[index != PADDING]] = original_weights[:, index != PADDING]
            layer = replace(layer, flat=True)
        else:
            view = view if view.in_order else self._copy_view(view, source.zero)
            image = self._ensure_strided(View(view.buffer, view.index.reshape(1, rows, depth)))
            layer = replace(layer, source=image)
        self._append_layer(operator, _attach_weights(layer, operator, weights[:, None, None, :]))

    def pool(self, operator: FileOperator) -> None:
        """Lower a max or average pool, as a window whose weights are all 1."""
        size = operator.options.filterHeight, operator.options.filterWidth
        ones = np.ones((1, *size, 1), np.int8)
        if operator.name == "MAX_POOL_2D":
            layer = self._window_layer(operator, size, lanewise=True, fill=-128)
            self._append_layer(operator, replace(layer, kind=EngineOperation.MAXIMUM, weights=ones))
            return
        source = operator.input()
        # An average leaves out its own padding, but counts that of an earlier PAD. So the latter
        # is written into memory.
        padded_view = self._fill_padding(self._view_of(source), source.zero)
        self.views[source] = View(padded_view.buffer, padded_view.index.reshape(source.shape))
        layer = replace(self._window_layer(operator, size, lanewise=True, fill=0), weights=ones)
        scales = [scaling.average_params(ones.size)]
        if operator.options.padding != _VALID:
            # One divisor for each number of elements that a window may have inside the image.
            scales = [scaling.average_params(max(count, 1)) for count in range(ones.size + 1)]
            layer = replace(layer, pick=ScaleMode.COUNT)
        self._append_layer(operator, replace(layer, scales=scales))

    def mean(self, operator: FileOperator) -> None:
        """Lower MEAN as a sum over a window that spans the reduced axes."""
        source = operator.input()
        output = operator.output
        rank = len(source.shape)
        # Counted from the last axis: 0 is the channels, 1 the columns and 2 the rows.
        axes = {rank - 1 - int(axis) % rank for axis in operator.input(1).constant_values.flat}
        layer = self._identity_layer(source)
        height, width, channels = layer.output
        if rank > 4 or prod(source.shape[:-3]) > 1 or (0 in axes and channels > 1):
            raise EngineRefusal(
                "a mean on the FPGA must be over rows or columns, not over channels or a batch"
            )
        size = height if 2 in axes else 1, width if 1 in axes else 1
        layer = replace(
            layer,
            output=(height // size[0], width // size[1], channels),
            weights=np.ones((1, *size, 1), np.int8),
            scales=[scaling.mean_params(prod(size), source, output)],
            zero=output.zero,
        )
        self._append_layer(operator, layer)

    def add(self, operator: FileOperator) -> None:
        """Lower ADD as a window over both inputs, whose sum is finer + 256 × coarser.

        The finer input has the smaller scale. It is the sum's low byte, and so selects one of 256
        biases that hold its rescaled value: see `scaling.addition_params`.
        """
        finer, coarser = sorted(map(operator.input, (0, 1)), key=lambda tensor: tensor.scale)
        if finer.shape != coarser.shape:
            raise EngineRefusal("its inputs must have the same shape: the FPGA does not broadcast")
        layer = replace(
            self._identity_layer(finer),
            other=self._identity_layer(coarser).source,
            weights=np.array(scaling.ADD_WEIGHTS, np.int8)[None, :, :, None],
            scales=scaling.addition_params(coarser, finer, operator.output),
            pick=ScaleMode.LOW_BYTE,
            zero=operator.output.zero,
            limits=scaling.clamp_range(operator.options.fusedActivationFunction, operator.output),
        )
        self._append_layer(operator, layer)

    def rescale(self, operator: FileOperator) -> None:
        """Lower RELU, or QUANTIZE from int8: convert to the output's scale, and clamp."""
        source = operator.input()
        output = operator.output
        if source in self._steps and operator.name == "QUANTIZE":
            self.lower_to_driver_step(operator)
            return
        ratio = source.scale / output.scale
        layer = replace(
            self._identity_layer(source),
            scales=[scaling.make_scale(-source.zero, *scaling.to_fixed_point(ratio))],
            zero=output.zero,
            limits=scaling.clamp_range(scaling.RELU if operator.name == "RELU" else 0, output),
        )
        self._append_layer(operator, layer)

    def relu6(self, operator: FileOperator) -> None:
        limits = scaling.clamp_range(scaling.RELU6, operator.input())  # TFLM does not rescale here
        self._append_layer(operator, replace(self._identity_layer(operator.input()), limits=limits))

    def minimum_or_maximum(self, operator: FileOperator) -> None:
        """Lower MINIMUM or MAXIMUM with one number, if possible into the layer before it."""
        source = operator.input(0)
        other = operator.input(1)
        if other.constant_values.size != 1 or source.shape != operator.output.shape:
            raise EngineRefusal("on the FPGA, its second input must be one constant number")
        bound = int(other.constant_values.flat[0])
        limits = (-128, bound) if operator.name == "MINIMUM" else (bound, 127)
        has_no_other_reader = (
            len(self._consumers_of(source)) == 1 and source not in self._graph.outputs
        )
        if has_no_other_reader and self._last == (source, len(self.layers)):
            low, high = np.clip(self.layers[-1].limits, *limits).tolist()
            self.layers[-1] = replace(self.layers[-1], limits=(low, high))
            self.views[operator.output] = self.views[source]
            self._last = operator.output, len(self.layers)
        else:
            self._append_layer(operator, replace(self._identity_layer(source), limits=limits))

    def reshape(self, operator: FileOperator) -> None:
        """Lower a change of shape to a new view, copying only if it may lose constant strides."""
        source = operator.input()
        output = operator.output
        if source in self._steps:
            self.views[output], self._steps[output] = self.views[source], self._steps[source]
            return
        view = self._view_of(source)
        only_unit_axes_change = [n for n in source.shape if n > 1] == [
            n for n in output.shape if n > 1
        ]
        # `dense` copes with any order of its input.
        readers = [reader.name for reader in self._consumers_of(output)]
        if not (view.in_order or only_unit_axes_change or readers == ["FULLY_CONNECTED"]):
            view = self._copy_view(view, source.zero)
        self.views[output] = View(view.buffer, view.index.reshape(output.shape))

    def transpose(self, operator: FileOperator) -> None:
        view = self._view_of(operator.input())
        order = operator.input(1).constant_values.tolist()
        if PADDING in view.index:
            view = self._copy_view(view, operator.input().zero)
        self.views[operator.output] = View(view.buffer, view.index.transpose(order))

    def pad(self, operator: FileOperator) -> None:
        view = self._view_of(operator.input())
        amounts = operator.input(1).constant_values
        if amounts.min() < 0 or amounts[-1].any() or amounts[:-3].any():
            raise EngineRefusal("on the FPGA, it may pad only rows and columns")
        index = np.pad(view.index, amounts, constant_values=PADDING)
        self.views[operator.output] = View(view.buffer, index)

    def lower_to_driver_step(self, operator: FileOperator) -> None:
        """Leave `operator` to the driver, which applies it to the bytes that the FPGA sends."""
        source = operator.input()
        if source not in self.views:
            raise EngineRefusal("for the FPGA's driver, its input must be int8, and no constant")
        self.views[operator.output] = self.views[source]
        self._steps[operator.output] = (*self._steps.get(source, ()), make_driver_step(operator))


def _reshape_to_hwc(view: View) -> View:
    """Reshape a tensor view to three axes: rows, columns and channels."""
    shape = (1, 1, 1, *view.index.shape)
    if prod(shape[:-3]) > 1:
        sizes_above_one = [size for size in shape if size > 1]
        shape = (1, 1, 1, *sizes_above_one)
    return View(view.buffer, view.index.reshape(-1, *shape[-2:]))


def _unpad(image: View) -> tuple[View, Pair]:
    """Strip an image view's padding; also return the padding rows above and columns left."""
    inside = image.index != PADDING
    rows, columns = (np.flatnonzero(inside.any(axis=(other, 2))) for other in (1, 0))
    index = image.index[rows[0] : rows[-1] + 1, columns[0] : columns[-1] + 1]
    if PADDING in index:
        raise EngineRefusal("its input may be padded only in rows and columns")
    return View(image.buffer, index), (int(rows[0]), int(columns[0]))


def _get_int8_weights(operator: FileOperator, rank: int) -> Array:
    weights = operator.input(1)
    if weights.dtype != "int8" or weights.zero_points.any() or len(weights.shape) != rank:
        raise EngineRefusal("its weights must be int8 with a zero point of 0")
    return weights.constant_values.astype(np.int8)


def _attach_weights(layer: EngineLayer, operator: FileOperator, weights: Array) -> EngineLayer:
    """Attach weights and scales to an FPGA layer, folding the input zero point into the bias."""
    source = operator.input()
    output = operator.output
    channels = len(weights)
    bias_tensor = operator.inputs[2] if len(operator.inputs) > 2 else None
    bias = np.zeros(channels, np.int64) if bias_tensor is None else bias_tensor.constant_values
    weight_scales = operator.input(1).scales
    if bias.size != channels or len(weight_scales) not in (1, channels):
        raise EngineRefusal("its bias or scales do not match its channels")
    bias = bias.ravel() - source.zero * weights.sum(axis=(1, 2, 3), dtype=np.int64)
    scales = [
        scaling.make_scale(
            int(channel_bias), *scaling.to_fixed_point(source.scale * weight_scale / output.scale)
        )
        for channel_bias, weight_scale in zip(
            bias, np.broadcast_to(weight_scales, channels), strict=True
        )
    ]
    return replace(layer, weights=weights, scales=scales, pick=ScaleMode.CHANNEL, zero=output.zero)


LOWERINGS: dict[str, Callable[[Any, FileOperator], None]] = {
    "ADD": _Lowering.add,
    "AVERAGE_POOL_2D": _Lowering.pool,
    "CONV_2D": _Lowering.convolution,
    "DEPTHWISE_CONV_2D": _Lowering.convolution,
    "DEQUANTIZE": _Lowering.lower_to_driver_step,
    "EXPAND_DIMS": _Lowering.reshape,
    "FULLY_CONNECTED": _Lowering.dense,
    "LOGISTIC": _Lowering.lower_to_driver_step,
    "MAXIMUM": _Lowering.minimum_or_maximum,
    "MAX_POOL_2D": _Lowering.pool,
    "MEAN": _Lowering.mean,
    "MINIMUM": _Lowering.minimum_or_maximum,
    "PAD": _Lowering.pad,
    "QUANTIZE": _Lowering.rescale,
    "RELU": _Lowering.rescale,
    "RELU6": _Lowering.relu6,
    "RESHAPE": _Lowering.reshape,
    "SOFTMAX": _Lowering.lower_to_driver_step,
    "SQUEEZE": _Lowering.reshape,
    "TRANSPOSE": _Lowering.transpose,
}
