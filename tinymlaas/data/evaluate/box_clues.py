"""Defines what the search for a detector's layout starts from, and the doubts that it may leave.

A *candidate* is one of the boxes that a detector proposes, and its *channels* or *columns* are its
numbers: four coordinates, the scores, and perhaps more. A *cell* is one place of the grid into
which a detector divides its input.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from math import ceil
from typing import NamedTuple

from tinymlaas.contract.models.box_layout import OutputChannels
from tinymlaas.contract.models.box_words import ChannelPlace, StatedLayout
from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.contract.models.graph_facts import ColumnKind, ColumnRun, GraphFacts, slice_runs

ANCHORS_PER_CELL = 3
"""The candidates of each cell in YOLOv3 to YOLOv7, which all have an objectness."""
LOW_SCORE = 0.1
"""Below this, a score is that of a candidate without an object."""
# With these strides, the heads of YOLO and its relatives divide the input into cells.
_PYRAMIDS = ((8, 16, 32), (16, 32), (8, 16), (8, 16, 32, 64), (4, 8, 16, 32))


class Doubt(NamedTuple):
    """Why a layout cannot be relied on.

    If it is only open, one of the `words` of ``--box-layout`` settles it, or another `option`.
    With `refuses_names`, the layout is certain, and the class names do not suit it.
    """

    reason: str
    words: tuple[str, ...] = ()
    option: str = ""
    refuses_names: bool = False

    @property
    def is_open(self) -> bool:
        """Whether the user can settle it."""
        return bool(self.words or self.option or self.refuses_names)


@dataclass(frozen=True)
class LayoutClues:
    """What is known of a detector besides its outputs' values.

    Attributes:
        class_names: The names of its classes, if it has any.
        graph: What its file says.
        stated: The words of ``--box-layout``.
        meanings: The meanings that the user has stated, by the output's number.
        steps: The scale of each quantised output, by its number.
    """

    class_names: tuple[str, ...] = ()
    graph: GraphFacts = field(default_factory=GraphFacts)
    stated: StatedLayout = field(default_factory=StatedLayout)
    meanings: Mapping[int, Meaning] = field(default_factory=dict)
    steps: Mapping[int, float] = field(default_factory=dict)

    def list_runs(self, channels: OutputChannels) -> list[ColumnRun]:
        """Return what the graph says of these `channels`; what it does not describe is `OTHER`."""
        axis = ChannelPlace.LAST if channels.channel_step == 1 else ChannelPlace.FIRST
        all_runs = self.graph.list_runs(channels.output, axis)
        runs = slice_runs(all_runs, channels.first, channels.count)
        unknown_count = channels.count - sum(run.count for run in runs)
        return runs + [ColumnRun(kind=ColumnKind.OTHER, count=unknown_count)] * (unknown_count > 0)

    def find_step(self, channels: OutputChannels) -> float:
        """Return the quantisation step of these `channels`, even if their output is of floats."""
        steps = (run.step for run in self.list_runs(channels))
        return max([self.steps.get(channels.output, 0.0), *steps])

    def count_anchors(self, candidates: int) -> int:
        """Return the candidates of each cell in YOLO's usual grids; 0 for any other number."""
        width, height = self.graph.image or (0, 0)
        for strides in _PYRAMIDS:
            cells = sum(ceil(width / stride) * ceil(height / stride) for stride in strides)
            if candidates in (cells, cells * ANCHORS_PER_CELL):
                return candidates // cells
        return 0
