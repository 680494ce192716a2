"""Works out which input rows a layer needs for each output row, so that it can run in strips.

The rows of a tensor are its first dimension that is not 1: those of an image, or a signal's times.
A *strip* is a few rows. An *updatable* module can take retrained weights, so its code must not hold
trained numbers such as the zero point that a convolution pads with.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from math import prod
from typing import Any

from tinymlaas.compiler import layers
from tinymlaas.compiler.layers import float32 as f32
from tinymlaas.compiler.layers.element_chains import ElementChainLayer
from tinymlaas.compiler.layers.steps import Program, Step, Value
from tinymlaas.compiler.layers.tiers import Tier
from tinymlaas.compiler.layers.value_range import lower_bound
from tinymlaas.compiler.strides import merge
from tinymlaas.contract.tensors import DType

PER_ELEMENT = (
    layers.AddLayer,
    layers.DequantizeLayer,
    layers.LutLayer,
    layers.QuantizeLayer,
    layers.RequantizeLayer,
    layers.SigmoidS16Layer,
    layers.ReluS16Layer,
    f32.ActivationF32Layer,
)
"""These compute each of their `size` elements from the same element of each input."""
VIEWS = (layers.ReshapeLayer, layers.MoveLayer)
"""In strips these need no code: their readers read their input."""
_STRIDED_LAYERS = (layers.ElementwiseLayer, f32.BinaryF32Layer, ElementChainLayer)
_POOLS = (layers.PoolLayer, f32.PoolF32Layer)
_CONVOLUTIONS = (
    layers.ConvLayer,
    layers.DepthwiseLayer,
    layers.ConvS16Layer,
    layers.DepthwiseS16Layer,
    f32.ConvF32Layer,
    f32.GroupedConvF32Layer,
    f32.DepthwiseF32Layer,
)


@dataclass(frozen=True, eq=False)
class StripsLayer(layers.Layer):
    """A fused cascade of `steps` that run alternately, each on a strip of `rows` rows, to save RAM.

    `functions` are their C functions. The cascade may write `room` bytes from its result's start
    on. `tiers` are those of their kernels; None for a step without a kernel of its own.
    `vectorised` are the functions that use Helium or the ESP32-S3's vector unit.
    """

    steps: tuple[Step, ...]
    functions: tuple[str, ...]
    rows: int
    room: int
    tiers: tuple[Tier | None, ...] = ()
    vectorised: frozenset[str] = frozenset()


@dataclass(frozen=True)
class TrainedFill:
    """A padding byte that only the constants of an updatable module have: at `path` of a layer.

    Two are equal if they belong to the same `tensor`.
    """

    tensor: int
    step: Step = field(compare=False)
    path: str = field(compare=False)


Fill = int | TrainedFill | None


@dataclass(frozen=True)
class Window:
    """The input rows that a layer reads: output row y needs `span` rows from y × `stride` − `top`
    on.

    If any lie outside of the tensor, they consist of the byte `fill`.
    """

    span: int = 1
    stride: int = 1
    top: int = 0
    fill: Fill = None


def all_layers(program: Program) -> Iterator[layers.Layer]:
    """Yield the layers of `program`, also those that run in strips."""
    for step in program.steps:
        inner = step.layer.steps if isinstance(step.layer, StripsLayer) else (step,)
        yield from (inner_step.layer for inner_step in inner)


def num_rows(value: Value) -> int:
    """Return a tensor's number of rows: its first dimension above 1, ignoring the channels."""
    return next((size for size in value.shape[:-1] if size != 1), 1)


def is_channel_sum(program: Program, step: Step) -> bool:
    """Return whether `step` adds up each channel of an int8 tensor, which it can do row by row."""
    layer = step.layer
    source = program.values[step.inputs[0]]
    if source.dtype is not DType.INT8 or program.values[step.outputs[0]].nbytes != source.depth:
        return False
    if isinstance(layer, layers.ReduceLayer):
        count = prod(size for size, _ in layer.reduced)
        return layer.kept[-1:] == ((source.depth, 1),) and count * source.depth == source.nbytes
    return (
        isinstance(layer, layers.PoolLayer)
        and (layer.kind, layer.window) == ("average", layer.input_shape[1:3])
        and not any(layer.padding)
    )


def row_windows(
    program: Program, step: Step, *, updatable: bool = False
) -> tuple[Window, ...] | None:
    """Return which rows of each input `step` reads per output row; None if it cannot run
    in strips.
    """
    values = [program.values[number] for number in (*step.inputs, *step.outputs)]
    if not step.inputs or len(step.outputs) != 1 or num_rows(values[0]) < 2:
        return None
    if any(value.data is not None or value.persistent or not value.nbytes for value in values):
        return None
    if is_channel_sum(program, step):
        return (Window(),)
    layer = step.layer
    # The other heights are those of any further inputs, and last that of the result.
    (input_rows, *other_heights) = map(num_rows, values)
    layer = layer.pool if isinstance(layer, layers.PoolS16Layer) else layer
    if type(layer) in (*_CONVOLUTIONS, *_POOLS):
        fill: Fill = _padding_byte(program, step, layer)
        if updatable and isinstance(layer, layers.Convolution):
            fill = TrainedFill(step.inputs[0], step, "quant.input_zero_point")
        elif updatable and isinstance(step.layer, layers.PoolS16Layer):
            fill = None  # it depends on clamps, which may change
        window = _row_window(layer, input_rows, other_heights[-1], fill)
        residual_windows = [Window()] * (len(other_heights) - 1)  # a residual
        return (window, *residual_windows) if window and len(set(other_heights)) == 1 else None
    if isinstance(layer, layers.MoveLayer):
        pad_windows = _pad_row_window(layer, values[0], values[-1])
        if pad_windows and updatable and layer.itemsize == 1:
            pad_windows = (
                replace(pad_windows[0], fill=TrainedFill(step.outputs[0], step, "fill")),
            )
        return pad_windows
    maps_row_to_row = set(other_heights) == {input_rows} and _is_row_wise(layer, input_rows)
    return (Window(),) * len(step.inputs) if maps_row_to_row else None


def _pad_row_window(layer: layers.MoveLayer, source: Value, result: Value) -> tuple[Window] | None:
    """Return the row window of a PAD that only adds constant rows above and below; else None."""
    region = layer.regions[0]
    # The bytes of a row.
    line = source.nbytes // num_rows(source)
    top, rest = divmod(region.target_offset * layer.itemsize, line)
    counts, strides = merge(region.counts, region.source_strides, region.target_strides)
    copies_all = strides == [(1,), (1,)] and counts[0] * layer.itemsize == source.nbytes
    if layer.fill is None or (layer.fill and layer.itemsize > 1) or rest or not copies_all:
        return None
    return (Window(top=top, fill=layer.fill),) if result.nbytes == num_rows(result) * line else None


def _is_row_wise(layer: layers.Layer, rows: int) -> bool:
    """Return whether each row of the result depends only on the same row of each input."""
    if isinstance(layer, _STRIDED_LAYERS):
        return set(merge(layer.shape, *layer.strides)[1]) == {(1,)}
    if type(layer) is layers.DenseLayer:
        return layer.batch % rows == 0
    return type(layer) in PER_ELEMENT or (
        isinstance(layer, layers.ReshapeLayer) and not layer.apart
    )


def _row_axis(layer: Any) -> int:
    """Return the window's axis along the rows: 0, or 1 if the image is a signal of height 1."""
    return 0 if layer.input_shape[1] > 1 else 1


def _row_span(layer: Any) -> int:
    axis = _row_axis(layer)
    if isinstance(layer, _POOLS):
        return layer.window[axis]
    return int((layer.weights.shape[1 + axis] - 1) * layer.dilation[axis] + 1)


def _padding_byte(program: Program, step: Step, layer: Any) -> int | None:
    """Return the byte to fill rows with so that they act like the padding of `layer`.

    Returns None if no byte does, as for an average pool.
    """
    if not isinstance(layer, _POOLS):
        return layer.quant.input_zero_point % 256 if isinstance(layer, layers.Convolution) else 0
    if layer.kind != "max":
        return None
    if program.values[step.inputs[0]].dtype is DType.INT8:
        return 0x80  # −128, which never exceeds a real input
    # The ReLU may come before the pool, or `move_clamps` may have made it the pool's own.
    own_bound = layer.bounds[0] if isinstance(layer, f32.PoolF32Layer) else layer.activation_min
    return 0 if max(own_bound, lower_bound(program, step.inputs[0])) >= 0 else None


def _row_window(layer: Any, rows: int, results: int, fill: Fill) -> Window | None:
    """Return the window of a convolution or pool from `rows` input rows to `results` rows.

    It is None for a batch of images, and if padding is needed but no byte `fill` acts like it.
    """
    axis = _row_axis(layer)
    shapes = (layer.input_shape[: 2 + axis], layer.output_shape[: 2 + axis])
    if shapes != ((*[1] * (1 + axis), rows), (*[1] * (1 + axis), results)):
        return None
    if getattr(layer, "scales", None) is not None:  # its input has one scale for all rows
        return None
    window = Window(_row_span(layer), layer.stride[axis], layer.padding[axis])
    if not window.top and (results - 1) * window.stride + window.span <= rows:
        return window
    return None if fill is None else replace(window, fill=fill)


def to_strip(layer: Any, rows: int, of: int) -> layers.Layer:
    """Return `layer` resized to compute `rows` of its `of` output rows, from an already padded
    input.
    """
    if isinstance(layer, layers.PoolS16Layer):
        return replace(layer, pool=to_strip(layer.pool, rows, of))  # type: ignore[arg-type]
    changes: dict[str, object]
    if isinstance(layer, _STRIDED_LAYERS):
        shape = (prod(layer.shape) // of * rows,)
        changes = {"shape": shape, "strides": ((1,),) * len(layer.strides)}
    elif isinstance(layer, layers.DenseLayer):
        changes = {"batch": layer.batch // of * rows}
    elif isinstance(layer, PER_ELEMENT):
        changes = {"size": layer.size // of * rows}
    else:
        axis = _row_axis(layer)
        source = list(layer.input_shape)
        target = list(layer.output_shape)
        source[1 + axis] = (rows - 1) * layer.stride[axis] + _row_span(layer)
        target[1 + axis] = rows
        # Drop the padding along the rows. The sides are top, left, bottom and right.
        padding = tuple(0 if side % 2 == axis else n for side, n in enumerate(layer.padding))
        changes = {"input_shape": tuple(source), "output_shape": tuple(target), "padding": padding}
    strip: Any = layer
    return replace(strip, **changes)  # type: ignore[no-any-return]
