"""The streaming rule for each kind of layer: how to compute only the newest part of its result.

A tensor's `line` is its `Timeline`: rows of `span` elements that slide by `shift` in each call. The
first `stale` elements of a row depend on padding. Each rule has a function `cut(fresh)`. It returns
the layer for the last `fresh` elements of each row, and how much of each input that layer needs.

A rule is built as `StreamRule(the result's timeline, unit, cut)`, where `fresh` is a multiple of
`unit`. In all rules, `read` and `written` count the elements of one block or one step of time.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from math import lcm, prod
from typing import Any

from tinymlaas.compiler import layers
from tinymlaas.compiler.layers import Layer, Region
from tinymlaas.compiler.layers import float32 as f32
from tinymlaas.compiler.layers.features import FilterBankLayer, FourierLayer
from tinymlaas.compiler.layers.steps import Value
from tinymlaas.compiler.stream.loops import LoopNest, Operand
from tinymlaas.compiler.stream.timeline import (
    CannotStream,
    Needs,
    Obstacle,
    StreamRule,
    Timeline,
    ceil_div,
    groups_shifted_per_hop,
)
from tinymlaas.compiler.strides import Shape, contiguous

Lines = Sequence[Timeline | None]
"""The timelines of a step's inputs; None for a constant."""


def streaming_rule(layer: Layer, lines: Lines, result: Value) -> StreamRule:
    """Return how to compute only the newest time steps of `layer` when its input window slides.

    Raises:
        CannotStream: the layer needs the whole window, or there is no rule for its kind.
    """
    if (rule := STREAM_RULES.get(type(layer))) is None:
        raise CannotStream(Obstacle.NO_RULE)
    return rule(layer, lines, result)


def _common_timeline(lines: Lines) -> Timeline:
    """Return the time layout shared by an element-wise layer's inputs, or raise `CannotStream`."""
    timelines = [line for line in lines if line is not None]
    if len(timelines) < len(lines) or len({(n.rows, n.span, n.shift) for n in timelines}) != 1:
        raise CannotStream
    return max(timelines, key=lambda line: line.stale)


def _block_rule(lines: Lines, read: int, written: int, sized: Callable[[int], Layer]) -> StreamRule:
    """Return the streaming rule of a layer that maps each `read` elements to `written` elements.

    `sized` gives the layer for a number of such blocks.
    """
    line = _common_timeline(lines)
    if line.span % read or (line.span == read and line.shift % read):
        raise CannotStream
    # The timeline's span, shift and stale part, counted in blocks.
    in_blocks = (line.span // read, groups_shifted_per_hop(line, read), ceil_div(line.stale, read))

    def cut(fresh: int) -> tuple[Layer, Needs]:
        return sized(line.rows * fresh // written), [fresh // written * read] * len(lines)

    return StreamRule(Timeline(line.rows, *(count * written for count in in_blocks)), written, cut)


def _elementwise_rule(layer: Any, lines: Lines, _: Value) -> StreamRule:
    return _block_rule(lines, 1, 1, lambda count: replace(layer, size=count))


def _reshape(layer: layers.ReshapeLayer, lines: Lines, result: Value) -> StreamRule:
    line = _common_timeline(lines)
    if line.rows * line.span != prod(result.shape):  # the bytes are read as another type
        raise CannotStream
    return _block_rule(lines, 1, 1, lambda n: replace(layer, nbytes=n * result.dtype.itemsize))


def _softmax(layer: Any, lines: Lines, _: Value) -> StreamRule:
    return _block_rule(lines, layer.size, layer.size, lambda count: replace(layer, rows=count))


def _dense(layer: layers.DenseLayer, lines: Lines, _: Value) -> StreamRule:
    written, read = layer.weights.shape
    return _block_rule(lines, read, written, lambda count: replace(layer, batch=count))


def _conv_or_pool_rule(layer: Any, lines: Lines, _: Value) -> StreamRule:
    """Return the streaming rule of a convolution or pool; time may be its batch, height
    or width.
    """
    line = _common_timeline(lines[:1])
    source = layer.input_shape
    target = layer.output_shape
    # A layer with `scales` has inputs that are quantised at run time.
    if getattr(layer, "scales", None) is not None:
        raise CannotStream
    window = layer.weights.shape[1:3] if hasattr(layer, "weights") else layer.window
    # Time is the axis whose preceding axes make up the timeline's rows. Without such an axis, only
    # a pointwise layer can stream, pixel by pixel.
    axis = next((n for n in range(3) if prod(source[:n]) == line.rows and source[n] > 1), None)
    if axis is not None:
        rule = _window_rule_along_axis(layer, line, axis, window)
    elif window == (1, 1) and source[:3] == target[:3] and not any(layer.padding):

        def pixels(count: int) -> Layer:
            shapes = {"input_shape": source[3], "output_shape": target[3]}
            resized: Layer = replace(layer, **{k: (count, 1, 1, n) for k, n in shapes.items()})
            return resized

        rule = _block_rule([line], source[3], target[3], pixels)
    else:
        raise CannotStream

    def cut(fresh: int) -> tuple[Layer, Needs]:
        part, needs = rule.cut(fresh)
        return part, [*needs, *[fresh] * len(lines[1:])]

    # A further input is a residual, which is added to the result.
    return replace(rule, line=_common_timeline([rule.line, *lines[1:]]), cut=cut)


def _window_rule_along_axis(layer: Any, line: Timeline, axis: int, window: Shape) -> StreamRule:
    """Return the streaming rule of a convolution or pool whose time is the NHWC `axis`.

    The batch (axis 0) is treated as having a window, stride and dilation of 1, and no padding.
    """
    source = layer.input_shape
    target = layer.output_shape
    stride = (1, *layer.stride)[axis]
    before = (0, *layer.padding)[axis]
    extent = ((1, *window)[axis] - 1) * (1, *getattr(layer, "dilation", (1, 1)))[axis] + 1
    read = prod(source[axis + 1 :])
    written = prod(target[axis + 1 :])
    # The newest window must not reach into the padding behind the input.
    if (target[axis] - 1) * stride - before + extent > source[axis]:
        raise CannotStream(Obstacle.PADDING)
    if target[axis] == 1:
        raise CannotStream
    # The result's span, shift and stale part, in steps of time.
    steps = (target[axis], groups_shifted_per_hop(line, read * stride))
    stale = ceil_div(ceil_div(line.stale, read) + before, stride)
    # The newest part needs no padding in time. The order is top, left, bottom, right.
    padding = tuple(
        0 if axis and side % 2 == axis - 1 else n for side, n in enumerate(layer.padding)
    )

    def cut(fresh: int) -> tuple[Layer, Needs]:
        count = fresh // written
        length = source[axis] + before - (target[axis] - count) * stride
        shapes = {
            "input_shape": (*source[:axis], length, *source[axis + 1 :]),
            "output_shape": (*target[:axis], count, *target[axis + 1 :]),
        }
        return _conv_to_dense(replace(layer, padding=padding, **shapes)), [length * read]

    result = Timeline(prod(target[:axis]), *(n * written for n in (*steps, stale)))
    return StreamRule(result, written, cut, windowed=extent > 1)


def _conv_to_dense(layer: Layer) -> Layer:
    """Replace a convolution whose window covers its whole input by the equivalent dense layer."""
    if not isinstance(layer, layers.ConvLayer) or any(layer.padding):
        return layer
    if layer.input_shape != (1, *layer.weights.shape[1:]) or layer.dilation != (1, 1):
        return layer
    rows = layer.weights.reshape(len(layer.weights), -1)
    return layers.DenseLayer(1, rows, layer.bias, layer.quant)


def _filter_bank_rule(layer: FilterBankLayer, lines: Lines, _: Value) -> StreamRule:
    (_rows, read) = layer.input_shape
    (_rows, written) = layer.output_shape
    return _block_rule(
        lines,
        read,
        written,
        lambda n: replace(layer, input_shape=(n, read), output_shape=(n, written)),
    )


def _fourier(layer: FourierLayer, lines: Lines, _: Value) -> StreamRule:
    """Return the streaming rule of a Fourier transform: an STFT by frames, and a DFT by rows."""
    # `parts` is 1 for real and 2 for complex samples. Each bin of the result is a complex pair.
    (rows, length, parts) = layer.input_shape
    (_rows, frames, bins, _pair) = layer.output_shape
    line = _common_timeline(lines)
    written = 2 * bins

    def sized(rows: int, length: int, frames: int) -> Layer:
        return replace(
            layer, input_shape=(rows, length, parts), output_shape=(rows, frames, bins, 2)
        )

    if frames == 1 or line.rows != rows:
        return _block_rule(
            lines, length * parts, frames * written, lambda n: sized(n, length, frames)
        )

    def cut(fresh: int) -> tuple[Layer, Needs]:
        needed = length - (frames - fresh // written) * layer.step
        return sized(rows, needed, fresh // written), [needed * parts]

    step = layer.step * parts
    counts = (frames, groups_shifted_per_hop(line, step), ceil_div(line.stale, step))
    return StreamRule(Timeline(rows, *(n * written for n in counts)), written, cut, windowed=True)


def _pool_s16(layer: layers.PoolS16Layer, lines: Lines, result: Value) -> StreamRule:
    rule = _conv_or_pool_rule(layer.pool, lines, result)

    def cut(fresh: int) -> tuple[Layer, Needs]:
        pool, needs = rule.cut(fresh)
        assert isinstance(pool, layers.PoolLayer)  # noqa: S101 - for the type checker
        return layers.PoolS16Layer(pool), needs

    return replace(rule, cut=cut)


def _binary(layer: Any, lines: Lines, result: Value) -> StreamRule:
    operands = [
        Operand(*line_and_strides) for line_and_strides in zip(lines, layer.strides, strict=True)
    ]
    loops = LoopNest(layer.shape, operands, Operand(None, contiguous(layer.shape)), result.shape)

    def cut(fresh: int) -> tuple[Layer, Needs]:
        part = loops.restrict_to_newest(fresh)
        strides = tuple(operand.strides for operand in part.operands)
        return replace(layer, shape=part.counts, strides=strides), part.needs

    return StreamRule(loops.line, loops.unit, cut)


def _reduce(layer: Any, lines: Lines, result: Value) -> StreamRule:
    """Return the rule of a reduction, whose `kept` and `reduced` axes are (count, stride)."""
    counts, strides = zip(*layer.kept, *layer.reduced, strict=True)
    written = contiguous(counts[: len(layer.kept)]) + (0,) * len(layer.reduced)
    loops = LoopNest(counts, [Operand(lines[0], strides)], Operand(None, written), result.shape)

    def cut(fresh: int) -> tuple[Layer, Needs]:
        part = loops.restrict_to_newest(fresh)
        dims = list(zip(part.counts, part.operands[0].strides, part.target.strides, strict=True))
        kept_axes = tuple((count, stride) for count, stride, writes in dims if writes)
        reduced = tuple((count, stride) for count, stride, writes in dims if not writes)
        return replace(layer, kept=kept_axes, reduced=reduced), part.needs

    return StreamRule(loops.line, loops.unit, cut)


def _data_movement_rule(layer: layers.MoveLayer, lines: Lines, result: Value) -> StreamRule:
    """Return the rule of a layer of strided copies (regions), which must all slide alike."""
    if layer.itemsize != result.dtype.itemsize or not layer.regions:
        raise CannotStream
    try:
        copies = [
            LoopNest(
                r.counts,
                [Operand(lines[r.source], r.source_strides, r.source_offset)],
                Operand(None, r.target_strides, r.target_offset),
                result.shape,
            )
            for r in layer.regions
        ]
    except CannotStream as blocked:
        pads = layer.fill is not None and blocked.obstacle is Obstacle.NEEDS_WHOLE_WINDOW
        raise (CannotStream(Obstacle.PADDING) if pads else blocked) from None
    line = _common_timeline([nest.line for nest in copies])

    def cut(fresh: int) -> tuple[Layer, Needs]:
        regions = []
        needs = list[int | None]([None] * len(lines))
        for region, loops in zip(layer.regions, copies, strict=True):
            part = loops.restrict_to_newest(fresh)
            (source,) = part.operands
            target = part.target
            (needs[region.source],) = part.needs
            newest = Region(
                region.source,
                part.counts,
                source_strides=source.strides,
                target_strides=target.strides,
                source_offset=source.offset,
                target_offset=target.offset,
            )
            regions.append(newest)
        size = line.rows * fresh
        fill = layer.fill if sum(prod(new_region.counts) for new_region in regions) < size else None
        return replace(layer, size=size, regions=tuple(regions), fill=fill), needs

    return StreamRule(line, lcm(*(nest.unit for nest in copies)), cut)


_Rule = Callable[[Any, Lines, Value], StreamRule]
STREAM_RULES: dict[type, _Rule] = {
    FilterBankLayer: _filter_bank_rule,
    FourierLayer: _fourier,
    layers.AddLayer: _elementwise_rule,
    layers.ConvLayer: _conv_or_pool_rule,
    layers.ConvS16Layer: _conv_or_pool_rule,
    layers.DenseLayer: _dense,
    layers.DepthwiseLayer: _conv_or_pool_rule,
    layers.DepthwiseS16Layer: _conv_or_pool_rule,
    layers.DequantizeLayer: _elementwise_rule,
    layers.ElementwiseLayer: _binary,
    layers.LutLayer: _elementwise_rule,
    layers.MoveLayer: _data_movement_rule,
    layers.PoolLayer: _conv_or_pool_rule,
    layers.PoolS16Layer: _pool_s16,
    layers.QuantizeLayer: _elementwise_rule,
    layers.ReduceLayer: _reduce,
    layers.RequantizeLayer: _elementwise_rule,
    layers.ReshapeLayer: _reshape,
    layers.SigmoidS16Layer: _elementwise_rule,
    layers.ReluS16Layer: _elementwise_rule,
    layers.SoftmaxLayer: _softmax,
    layers.SoftmaxS16Layer: _softmax,
    f32.ActivationF32Layer: _elementwise_rule,
    f32.BinaryF32Layer: _binary,
    f32.ConvF32Layer: _conv_or_pool_rule,
    f32.GroupedConvF32Layer: _conv_or_pool_rule,
    f32.DepthwiseF32Layer: _conv_or_pool_rule,
    f32.PoolF32Layer: _conv_or_pool_rule,
    f32.ReduceF32Layer: _reduce,
    f32.SoftmaxF32Layer: _softmax,
}
