"""Runs a cascade of int8 layers row by row, so that no intermediate image is stored whole.

Each layer keeps only the rows that its window spans, in a ring. Nothing is computed twice.

A *ring* is a circular buffer of rows. `g` is a layer's geometry: the sizes of its images and of its
window.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import accumulate

from tinymlaas.compiler.kernels.common.code import Constant, KernelCode
from tinymlaas.compiler.kernels.common.geometry import Geometry, geometry_of, window_geometry
from tinymlaas.compiler.kernels.common.templates import render_body
from tinymlaas.compiler.kernels.convolution.small_cores import MAX_OBJECT_BYTES
from tinymlaas.compiler.layers import (
    ConvLayer,
    DepthwiseLayer,
    Layer,
    PoolLayer,
    ReduceLayer,
    RowFusedLayer,
)
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.compiler.packers.small_cores import encode_filters
from tinymlaas.contract.tensors import DType

_MAX_CASCADE_LAYERS = 32  # layers in a cascade
# A program's steps, each with its kernel.
Pairs = list[tuple[Step, KernelCode]]


@dataclass(frozen=True)
class _Stage:
    """One layer of a row-by-row cascade. The `kind` ``total`` is a global sum, which ends
    the cascade.
    """

    # "conv", "depthwise", the kind of a pool, or "total".
    kind: str
    layer: Layer
    g: Geometry
    # Whether the layer reads the cascade's own input.
    first: bool = False

    @property
    def span(self) -> int:
        """The input rows from the window's first tap to its last."""
        return (self.g.window_height - 1) * self.g.dilation_y + 1

    @property
    def held(self) -> int:
        """The input rows that are in RAM at a time. The cascade's own input is there whole."""
        return self.g.height if self.first else min(self.span, self.g.height)


def fuse_into_row_cascades(program: Program, pairs: Pairs, *, in_far_flash: bool) -> Pairs:
    """Fuse consecutive steps into row-by-row cascades, chosen to minimise the peak RAM."""
    stages = [_make_stage(program, step) for step, _ in pairs]
    # Dynamic programming: for each `end`, `needs` maps the start of a possible last cascade
    # to the bytes of RAM that this cascade takes. A single step counts as a cascade here.
    single_reader_values = program.read_once()
    # For the first n steps: the bytes of the largest, and the cascades or steps as (start, end).
    best: list[tuple[int, list[tuple[int, int]]]] = [(0, [])]
    for end, (last, code) in enumerate(pairs, 1):
        sizes = [program.values[n].nbytes for n in (*last.inputs[:1], last.outputs[0])]
        needs = {end - 1: (max if code.in_place else sum)(sizes) + code.scratch_bytes}
        # Extend the cascade backwards while each step's output is read by the next step alone.
        for start in reversed(range(max(0, end - _MAX_CASCADE_LAYERS), end - 1)):
            step = pairs[start][0]
            next_step = pairs[start + 1][0]
            stage = stages[start]
            linked = step.outputs == next_step.inputs and step.outputs[0] in single_reader_values
            if not (linked and stage and stage.kind != "total" and stages[end - 1]):
                break
            if step.inputs[0] == last.outputs[0]:
                continue  # a state that is updated in place must be read whole before it is written
            scratch = _scratch_offsets([*filter(None, stages[start:end])])[-1]
            needs[start] = program.values[step.inputs[0]].nbytes + scratch + sizes[-1]
        # Of cascades that give the same peak, the shortest wins.
        peak, length = min(
            (max(best[first][0], need), end - first) for first, need in needs.items()
        )
        best.append((peak, [*best[end - length][1], (end - length, end)]))
    return [
        _fuse_cascade(pairs[a:b], [*filter(None, stages[a:b])], in_far_flash=in_far_flash)
        if b - a > 1
        else pairs[a]
        for a, b in best[-1][1]
    ]


def _make_stage(program: Program, step: Step) -> _Stage | None:
    """Return `step` as a stage of a cascade, or None if it cannot run row by row.

    It must read one int8 image. Convolutions in groups, and those whose filters exceed the largest
    C array of a 16-bit core, are left out.
    """
    layer = step.layer
    source = program.values[step.inputs[0]] if step.inputs else None
    if source is None or source.dtype is not DType.INT8 or source.shape[:-3] != (1,):
        return None
    _, height, width, depth = source.shape
    # A global sum takes the image row by row: a 1×1 window, with strides of 1 and no padding.
    total = _Stage(
        "total",
        layer,
        Geometry(
            batch=1,
            height=height,
            width=width,
            channels=depth,
            out_height=height,
            out_width=1,
            out_channels=depth,
            window_height=1,
            window_width=1,
            step_y=1,
            step_x=1,
            dilation_y=1,
            dilation_x=1,
            top=0,
            left=0,
        ),
    )
    if isinstance(layer, ReduceLayer):
        # `reduced` has a count and a stride for each axis: here, all rows and all columns.
        return total if layer.reduced == ((height, width * depth), (width, depth)) else None
    if isinstance(layer, PoolLayer):
        g = window_geometry(layer, layer.window)
        # An average whose single window covers the whole image is a global sum too.
        return total if g.whole and layer.kind == "average" else _Stage(layer.kind, layer, g)
    depthwise = isinstance(layer, DepthwiseLayer)
    if isinstance(layer, ConvLayer | DepthwiseLayer) and (
        depthwise or layer.weights.shape[3] == layer.input_shape[3]
    ):
        stage = _Stage("depthwise" if depthwise else "conv", layer, geometry_of(layer))
        return stage if encode_filters(layer).size <= MAX_OBJECT_BYTES else None
    return None


def _scratch_offsets(stages: Sequence[_Stage]) -> list[int]:
    """Return a cascade's scratch offsets: each row ring buffer, the window buffer, and the end."""
    # The scratch begins with an int32 sum for each channel, if the cascade ends in a global sum.
    sums = 4 * stages[-1].g.channels if stages[-1].kind == "total" else 0
    rings = (s.held * s.g.width * s.g.channels for s in stages[1:])
    taps = (
        s.g.window_height * s.g.window_width * (s.g.channels if s.kind == "conv" else 1)
        for s in stages
    )
    return list(accumulate((sums, *rings, max(taps))))


def _fuse_cascade(
    pairs: Pairs, stages: list[_Stage], *, in_far_flash: bool
) -> tuple[Step, KernelCode]:
    """Return the one step, and its kernel, that replace the steps `pairs` with these `stages`."""
    (first, code) = pairs[0]
    (last, _) = pairs[-1]
    name = code.function
    layers = tuple(s.layer for s in stages)
    (*rings, size) = _scratch_offsets(stages)
    stages = [replace(stages[0], first=True), *stages[1:]]
    constants = tuple(
        Constant(f"{name}_filters{n}", encode_filters(layer), in_far_flash)
        for n, layer in enumerate(layers)
        if isinstance(layer, ConvLayer | DepthwiseLayer)
    )
    source = render_body("chain/rows_s8.c.j2", name=name, stages=stages, rings=rings)
    library = ("nn_support.h", *(["nn_filters_s8.c"] if constants else []))
    step = Step(
        RowFusedLayer(layers), first.inputs, last.outputs, f"{first.origin} to {last.origin}"
    )
    return step, KernelCode(name, source, constants, size, library=library)
