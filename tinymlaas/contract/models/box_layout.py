"""Defines where an object detector's outputs have their boxes, scores and classes."""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from itertools import accumulate
from math import factorial, log
from typing import Annotated

from pydantic import Field

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.models.box_words import BoxOrder
from tinymlaas.contract.models.head_description import Activation, HeadKind, unpack_anchors

DEFAULT_MIN_SCORE = 0.25
DEFAULT_MAX_IOU = 0.45
DEFAULT_MAX_BOXES = 100
"""The settings of Python's decoder and of the examples. The first two are YOLOv5's."""
MAX_COORDINATE = 2.0**30
"""A box is dropped if a coordinate is this large, so that no area overflows a float."""
MAX_CLASS_NUMBER = 32767
PERCENT = 0.01
"""The factor of a score that a model gives from 0 to 100."""
MAX_EXPONENT = 30.0
"""The decoder of raw heads limits its exponents to this, so that no product of two underflows."""
EXP_COEFFICIENTS = tuple(log(2) ** power / factorial(power) for power in range(6, -1, -1))
"""Taylor's series of 2 to the power of x, for Horner's method."""

_Index = Annotated[int, Field(ge=0, lt=1 << 31)]
_Size = Annotated[int, Field(gt=0, lt=1 << 31)]
_ORDER_TEXTS = {
    BoxOrder.CENTRE_AND_SIZE: "a centre and a size",
    BoxOrder.CORNERS: "corners (x first)",
    BoxOrder.CORNERS_Y_FIRST: "corners (y first)",
}
_MAX_NAME_CHARS = 60


class BoxUnit(StrEnum):
    """The unit of the corners that a decoder returns."""

    INPUT_PIXELS = "the input's pixels"
    FRAME_PIXELS = "the frame's pixels"
    OWN = "the model's own unit"


class OutputChannels(Model):
    """Some adjacent channels of an output, which has each of them for every candidate.

    Channel c of candidate i is the element ``i * candidate_step + (first + c) * channel_step``.
    """

    # The output's number.
    output: _Index
    # The first of these channels.
    first: _Index = 0
    # How many they are.
    count: _Size = 1
    # The elements from one candidate to the next.
    candidate_step: _Size = 1
    # The elements from one channel to the next.
    channel_step: _Size = 1

    def part(self, skipped: int, count: int) -> OutputChannels:
        """Return `count` of these channels, after the first `skipped` ones."""
        return self.model_copy(update={"first": self.first + skipped, "count": count})


class HeadColumns(Model):
    """Some adjacent columns of a raw head.

    Column c of candidate i is the element ``start + i * candidate_step + c * channel_step``.
    """

    # The output's number.
    output: _Index
    start: _Index
    candidate_step: _Size
    channel_step: _Size


class HeadPart(Model):
    """The candidates of a raw head that share their outputs, their grid and their anchor."""

    candidates: _Size
    boxes: HeadColumns
    # The scores of the classes. A background's score is the column before them.
    scores: HeadColumns
    objectness: HeadColumns | None = omittable(None)
    # The columns of its output that come before `boxes`.
    first_column: _Index = omittable(0)
    # In a YOLO: the input's pixels along a cell's side, and the cells in a row of the grid.
    stride: _Size = omittable(1)
    grid_width: _Size = omittable(1)
    # In YOLOv5: the anchor's width and height in pixels.
    anchor: tuple[float, float] = omittable((0, 0))


class RawHeads(Model):
    """How to decode boxes that are relative to cells or anchors; see `HeadDescription`."""

    kind: HeadKind
    # In the order in which a box's `row` counts their candidates.
    parts: Annotated[tuple[HeadPart, ...], Field(min_length=1)]
    # What the scores and the objectness still need.
    activation: Activation
    # The numbers for each side of a box.
    bins: _Size = omittable(1)
    boxes_need_sigmoid: bool = omittable(False)
    # In an SSD: its table, its variances, and whether both have y before x.
    packed_anchors: str = omittable("")
    variances: tuple[float, float, float, float] | None = omittable(None)
    y_first: bool = omittable(False)

    @property
    def first_rows(self) -> list[int]:
        """The row of the first candidate of each part."""
        return [0, *accumulate(part.candidates for part in self.parts[:-1])]

    @property
    def anchor_values(self) -> list[float]:
        """The distinct numbers in the table of anchors. The C function stores each of them once."""
        return sorted({number for row in unpack_anchors(self.packed_anchors) for number in row})

    @property
    def index_bytes(self) -> int:
        """The size of an index into `anchor_values`."""
        value_count = len(self.anchor_values)
        return next(size for size in (1, 2, 4) if value_count <= 1 << 8 * size)

    @property
    def table_bytes(self) -> int:
        """The flash that the C function takes for an SSD's anchors."""
        row_count = len(unpack_anchors(self.packed_anchors))
        return 4 * (len(self.anchor_values) + row_count * self.index_bytes)

    def describe(self) -> str:
        """Return what each candidate has besides the scores of its classes."""
        if self.kind is HeadKind.SSD:
            return f"offsets from an anchor (their table takes {self.table_bytes:,} B of the flash)"
        strides = ", ".join(map(str, dict.fromkeys(part.stride for part in self.parts)))
        place = f"a cell of {strides} pixels"
        if self.kind is HeadKind.YOLOV5:
            return f"offsets from an anchor in {place}, an objectness"
        sides = "distances" if self.bins == 1 else f"distributions of {self.bins} bins"
        return f"four {sides} from {place}"


class BoxLayout(Model):
    """How to read objects from a detector's outputs. It has `coordinates`, a `grid` or `heads`."""

    # The number of boxes before any is dropped, or of a grid's cells.
    candidates: _Size
    # A score for each class, or a single one beside `class_numbers`. `heads` have their own places.
    scores: OutputChannels
    # The four numbers of each box.
    coordinates: OutputChannels | None = omittable(None)
    # What these four are.
    order: BoxOrder = BoxOrder.CORNERS
    # Whether they are shares of the input, from 0 to 1, and not pixels.
    in_shares: bool = omittable(False)
    # The rows and columns of a map whose peaks are objects.
    grid: tuple[_Size, _Size] | None = omittable(None)
    # A score that multiplies those of the classes, as in YOLOv5.
    objectness: OutputChannels | None = omittable(None)
    # The number of each candidate's class.
    class_numbers: OutputChannels | None = omittable(None)
    # The output that says how many of the candidates are valid.
    count_output: _Index | None = omittable(None)
    # Whether the channel before `scores` is the background's.
    has_background: bool = omittable(False)
    # The class of the first of `scores`, or of the class number 0. It is 1 if the class names begin
    # with the background.
    first_class: _Index = omittable(0)
    # For x and y: a corner is a coordinate, or a number of cells, times `scale` plus `offset`.
    scale: tuple[float, float] = (1.0, 1.0)
    offset: tuple[float, float] = (0.0, 0.0)
    # The unit of those corners.
    unit: BoxUnit = BoxUnit.OWN
    # Whether the scores and the objectness run from 0 to 100.
    in_percent: bool = omittable(False)
    heads: RawHeads | None = omittable(None)
    # Those of the fields above that earlier releases do not know, if they are set.
    must_understand: tuple[str, ...] = omittable(())

    @property
    def main_output(self) -> int:
        """The number of the output that has the coordinates, or the grid."""
        if self.heads is not None:
            return self.heads.parts[0].boxes.output
        return (self.coordinates or self.scores).output

    @property
    def outputs(self) -> tuple[int, ...]:
        """The numbers of all outputs that are read, in ascending order."""
        parts = (self.coordinates, self.scores, self.objectness, self.class_numbers)
        numbers = {part.output for part in parts if part is not None}
        for head_part in self.heads.parts if self.heads else ():
            numbers |= {head_part.boxes.output, head_part.scores.output}
        if self.count_output is not None:
            numbers.add(self.count_output)
        return tuple(sorted(numbers))

    def describe(self, output_names: Sequence[str]) -> str:
        """Return the layout in a sentence, such as "output 'y' has 756 boxes, each with …"."""

        def name(number: int) -> str:
            return f"output {output_names[number][:_MAX_NAME_CHARS]!r}"

        def describe_source(part: OutputChannels) -> str:
            return "" if part.output == self.main_output else f" in {name(part.output)}"

        class_count = self.scores.count
        scores = "one score" if class_count == 1 else f"scores of {class_count:,} classes"
        scores += " after the background's" if self.has_background else ""
        scores += " in percent" if self.in_percent else ""
        if self.heads is not None:
            contents = f"{self.heads.describe()}, and {scores}"
            if self.heads.activation is not Activation.NONE:
                contents += f", which get a {self.heads.activation}"
            return f"the raw heads have {self.candidates:,} boxes, each with {contents}"
        if self.grid is not None:
            rows, columns = self.grid
            grid = f"a grid of {columns}×{rows} cells with {scores}"
            return f"{name(self.main_output)} is {grid}, and an object is the cell of a peak"
        parts = [f"{_ORDER_TEXTS[self.order]} in {'shares of 1' if self.in_shares else 'pixels'}"]
        if self.objectness is not None:
            parts.append("an objectness")
        parts.append(scores + describe_source(self.scores))
        if self.class_numbers is not None:
            parts.append(f"a class number{describe_source(self.class_numbers)}")
        contents = f"{', '.join(parts[:-1])}, and {parts[-1]}"
        return f"{name(self.main_output)} has {self.candidates:,} boxes, each with {contents}"


class DetectedBox(Model):
    """An object that a detector has found, as ``NAME_boxes`` gives it in C."""

    # The corners, in pixels of the camera's frame, or else of the model's input.
    left: float
    top: float
    right: float
    bottom: float
    # From 0 to 1.
    score: float
    class_id: int
    # The name of that class; empty if the module has none.
    name: str = omittable("")
    # The candidate that it came from: its row in the output, or its cell in a grid, from 0.
    # It is None in what earlier releases have stored.
    row: int | None = omittable(None)

    @property
    def label(self) -> str:
        """The name of its class, or else the number."""
        return self.name or f"class {self.class_id}"
