"""Defines what a detector's file says about the columns of its outputs, whatever their values.

A detector proposes *candidates*. The numbers of one candidate are its *columns*, also where an
output stores them along its first axis.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.models.box_words import ChannelPlace


class ColumnKind(StrEnum):
    """What has computed a column, apart from operators that only move or select numbers.

    sigmoid, softmax: that operator, or a product of such results. class: the number of a class, as
    from ArgMax. index: another position, as from TopK. count: the number of valid boxes. ones: the
    constant 1. linear: a layer with weights and no activation. other: anything else.
    """

    SIGMOID = "sigmoid"
    SOFTMAX = "softmax"
    CLASS = "class"
    INDEX = "index"
    COUNT = "count"
    ONES = "ones"
    LINEAR = "linear"
    OTHER = "other"

    @property
    def is_score(self) -> bool:
        """Whether such a column lies between 0 and 1 by its construction."""
        return self in (ColumnKind.SIGMOID, ColumnKind.SOFTMAX)


class ColumnRun(Model):
    """Adjacent columns of one kind. Scores from different layers are different runs."""

    kind: ColumnKind
    count: int
    # Whether the layer that computes them also computes one of the output's first four columns.
    shares_box_layer: bool = omittable(False)
    # For class numbers and a softmax: how many classes there are, or 0 if that is not shown.
    class_count: int = omittable(0)
    # The coarsest quantisation step that they have passed through since they were computed.
    step: float = omittable(0.0)
    # Whether they are scores that the graph has multiplied by 100.
    in_percent: bool = omittable(False)

    @property
    def is_whole_softmax(self) -> bool:
        """Whether these are all results of a softmax; an export may have cut its background off."""
        return self.kind is ColumnKind.SOFTMAX and self.class_count <= self.count


class GraphFacts(Model):
    """The facts that a model's file gives about its outputs. Without any, the file is unknown."""

    # For each output, its columns if its first or its last axis counts them.
    outputs: tuple[dict[ChannelPlace, tuple[ColumnRun, ...]], ...] = omittable(())
    # The width and height of the network's input, if that is an image.
    image: tuple[int, int] | None = omittable(None)
    # Whether the model picks its best boxes itself, as with TopK.
    selects: bool = omittable(False)
    has_detection_operator: bool = omittable(False)
    # Whether that operator gets a score for the background, which its class numbers do not count.
    skips_background: bool = omittable(False)
    # The number of class names in the file's metadata.
    class_count: int = omittable(0)
    # Whether the metadata is that of YOLOv8 or a successor, which have no objectness.
    lacks_objectness: bool = omittable(False)

    def list_runs(self, output: int, axis: ChannelPlace) -> tuple[ColumnRun, ...]:
        """Return the columns of the output with this number, or nothing if they are unknown."""
        return self.outputs[output].get(axis, ()) if output < len(self.outputs) else ()


def slice_runs(runs: Sequence[ColumnRun], first: int, count: int) -> list[ColumnRun]:
    """Return the runs of only `count` columns, from the column `first` on."""
    parts = []
    start = 0
    for run in runs:
        overlap = min(start + run.count, first + count) - max(start, first)
        if overlap > 0:
            parts.append(run.model_copy(update={"count": overlap}))
        start += run.count
    return parts
