"""Defines where an object detector's outputs have their boxes, scores and classes."""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from typing import Annotated

from pydantic import Field

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.models.box_words import BoxOrder

DEFAULT_MIN_SCORE = 0.25
DEFAULT_MAX_IOU = 0.45
DEFAULT_MAX_BOXES = 100
"""The settings of Python's decoder and of the examples. The first two are YOLOv5's."""
MAX_COORDINATE = 2.0**30
"""A box is dropped if a coordinate is this large, so that no area overflows a float."""
MAX_CLASS_NUMBER = 32767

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


class BoxLayout(Model):
    """How to read objects from a detector's outputs. It has either `coordinates` or a `grid`."""

    # The number of boxes before any is dropped, or of a grid's cells.
    candidates: _Size
    # A score for each class, or a single one beside `class_numbers`.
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

    @property
    def main_output(self) -> int:
        """The number of the output that has the coordinates, or the grid."""
        return (self.coordinates or self.scores).output

    @property
    def outputs(self) -> tuple[int, ...]:
        """The numbers of all outputs that are read, in ascending order."""
        parts = (self.coordinates, self.scores, self.objectness, self.class_numbers)
        numbers = {part.output for part in parts if part is not None}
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
