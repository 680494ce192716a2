"""Finds the outputs and columns in which a detector has its scores and its class numbers.

Facts make the choice; see `score_columns`. The values only contradict it, which adds a doubt.
The thresholds of those contradictions are heuristics.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import prod

import numpy as np

from tinymlaas.contract.models.box_layout import (
    MAX_CLASS_NUMBER,
    PERCENT,
    BoxLayout,
    OutputChannels,
)
from tinymlaas.contract.models.box_words import ChannelPlace, ScoreKind, ScoreUnit
from tinymlaas.contract.models.detectors import COORDINATES, begins_with_background
from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.contract.models.graph_facts import ColumnKind
from tinymlaas.data.evaluate.box_clues import ANCHORS_PER_CELL, LOW_SCORE, Doubt, LayoutClues
from tinymlaas.data.evaluate.meanings import Array, class_axis
from tinymlaas.data.evaluate.objects import read_channels
from tinymlaas.data.evaluate.score_columns import (
    Reading,
    ScoreColumnChooser,
    question_first_name,
    question_first_score,
    refuse_names,
)

_SCORE_MARGIN = 0.05  # by which a quantised score may leave the range from 0 to 1
_LOGITS = Doubt(
    "its scores do not lie between 0 and 1: export the model with its sigmoid or softmax"
)
RAW_HEAD = Doubt("its scores do not lie between 0 and 1, so they may still need a sigmoid")
_PERCENT_OPEN = Doubt("whether its scores, which exceed 1, run to 100", (ScoreUnit.PERCENT,))
_NO_CLASS_NUMBERS = Doubt("no class numbers belong to its boxes")
_OTHER_ORDER = Doubt(
    "its rows do not begin with four coordinates that the scores follow: export the model with "
    "its columns in that order"
)
_SCORES_OPEN = Doubt("which output has the scores", option="--meaning OUTPUT=score")
_NUMBERED_OPEN = Doubt(
    "whether a class number follows its score", (ScoreKind.NUMBERED, ScoreKind.CLASSES)
)
_POSITIONS = (ColumnKind.CLASS, ColumnKind.INDEX)

Scores = tuple[BoxLayout, tuple[Doubt, ...]]
"""A layout that lacks its coordinates or its grid, and the doubts about it."""


def list_channel_axes(
    position: int, shape: Sequence[int], stated_axis: ChannelPlace | None = None
) -> dict[ChannelPlace, OutputChannels]:
    """Return all channels of an output, for each of its outer axes that may count them."""
    if len(shape) < 2:
        return {}
    axes = {
        ChannelPlace.LAST: OutputChannels(
            output=position, count=shape[-1], candidate_step=shape[-1]
        ),
        ChannelPlace.FIRST: OutputChannels(
            output=position, count=shape[0], channel_step=prod(shape[1:])
        ),
    }
    return {axis: axes[axis] for axis in axes if stated_axis in (None, axis)}


class ScoreFinder:
    """Finds the scores of one choice of the output and the axis that have the boxes."""

    def __init__(self, outputs: Sequence[Array], candidates: int, clues: LayoutClues) -> None:
        """Each of `outputs` has real numbers and no axis of length 1, with the samples first."""
        self._outputs = outputs
        self._candidates = candidates
        self._clues = clues
        self._doubts: list[Doubt] = []
        self._in_percent = clues.stated.score_unit is ScoreUnit.PERCENT

    def read_rows(self, row: OutputChannels) -> Scores | None:
        """Return the scores of the boxes with which each `row` begins; None if there are none."""
        layout = self._find_other_outputs(row) if row.count == COORDINATES else self._split_row(row)
        if layout is None:
            return None
        # The detection operator gives its scores as it gets them, and only those of objects.
        is_plausible = self._clues.graph.has_detection_operator or self._are_scores(layout.scores)
        is_shown_in_percent = self._clues.list_runs(layout.scores)[0].in_percent
        if not self._in_percent and (is_shown_in_percent or not is_plausible):
            self._in_percent = True
            if not self._are_scores(layout.scores):
                return layout, (RAW_HEAD, *self._doubts)
            self._doubts = [] if is_shown_in_percent else [_PERCENT_OPEN]
            return self.read_rows(row)
        if self._in_percent:
            layout = layout.model_copy(
                update={"in_percent": True, "must_understand": ("in_percent",)}
            )
        return layout, (*([] if is_plausible else [RAW_HEAD]), *self._doubts)

    def read_grid(self, channels: OutputChannels) -> Scores:
        """Return the scores of a map, whose cells have these `channels` and no others."""
        self._in_percent = False  # the decoder of grids has no such factor
        stated_kind = self._clues.stated.scores
        names = self._clues.class_names
        is_softmax = self._clues.list_runs(channels)[0].is_whole_softmax
        has_background = channels.count > 1 and (
            stated_kind is ScoreKind.BACKGROUND
            if stated_kind
            else is_softmax or len(names) == channels.count - 1 or begins_with_background(names)
        )
        scores = channels.part(has_background, channels.count - has_background)
        doubts = [] if self._are_scores(channels) else [_LOGITS]
        if len(names) not in (0, channels.count, scores.count):
            doubts.append(refuse_names(names, scores.count))
        if not (has_background or stated_kind) and self._is_hidden_softmax(channels):
            doubts.append(question_first_score(ScoreKind.BACKGROUND))
        first_class = int(has_background and len(names) == channels.count)
        layout = self._layout(scores, has_background=has_background, first_class=first_class)
        return layout, tuple(doubts)

    def _layout(self, scores: OutputChannels, **fields: object) -> BoxLayout:
        return BoxLayout.model_validate({"candidates": self._candidates, "scores": scores} | fields)

    def _find_kind(self, channels: OutputChannels) -> ColumnKind:
        """Return what has computed the first of `channels`."""
        return self._clues.list_runs(channels)[0].kind

    # One output has everything

    def _split_row(self, row: OutputChannels) -> BoxLayout:
        """Return the layout of rows that have their scores after the coordinates."""
        words = self._clues.stated
        rest = row.part(COORDINATES, row.count - COORDINATES)
        first = rest.part(0, 1)
        second = rest.part(1, 1)
        box_kinds = {run.kind for run in self._clues.list_runs(row.part(0, COORDINATES))}
        # CenterNet computes all four coordinates from the index of a peak.
        is_from_index = box_kinds == {ColumnKind.INDEX}
        if not (is_from_index or box_kinds.isdisjoint((*_POSITIONS, ColumnKind.SOFTMAX))):
            self._doubts.append(_OTHER_ORDER)
        if rest.count > 1 and words.scores in (None, ScoreKind.NUMBERED):
            if self._find_kind(first) is ColumnKind.CLASS:
                return self._pair_with_classes(second, first)
            if words.scores or self._find_kind(second) is ColumnKind.CLASS:
                return self._pair_with_classes(first, second)
        kinds = {run.kind for run in self._clues.list_runs(rest)}
        first_kind = self._find_kind(first)
        has_later_scores = any(kind.is_score for kind in (*kinds, *box_kinds))
        is_misplaced = has_later_scores and not (
            first_kind.is_score or first_kind is ColumnKind.ONES
        )
        if (is_misplaced or ColumnKind.CLASS in kinds) and words.extras is None:
            self._doubts.append(_OTHER_ORDER)
        if rest.count > 1 and words.scores is None and self._may_be_class_number(second):
            self._doubts.append(_NUMBERED_OPEN)
            return self._layout(first, class_numbers=second)
        return self._split_scores(rest, in_row=True)

    def _may_be_class_number(self, channel: OutputChannels) -> bool:
        """Return whether the column after a score may be a class that the graph does not show."""
        graph = self._clues.graph
        kind = self._find_kind(channel)
        if kind.is_score or 1 in (len(self._clues.class_names), graph.class_count):
            return False
        is_counting = self._are_class_numbers(channel) and self._read(channel).max() > 1.5
        return graph.selects or kind is ColumnKind.INDEX or is_counting

    def _split_scores(self, channels: OutputChannels, *, in_row: bool) -> BoxLayout:
        """Return the layout of `channels` that begin with scores. Others may follow them."""
        if self._clues.stated.scores is ScoreKind.NUMBERED:
            self._doubts.append(_NO_CLASS_NUMBERS)
            return self._layout(channels)
        runs = self._clues.list_runs(channels)
        has_anchors = self._clues.count_anchors(self._candidates) == ANCHORS_PER_CELL
        chooser = ScoreColumnChooser(runs, self._clues, in_row=in_row, has_anchors=has_anchors)
        reading, doubt = chooser.choose()
        scores = channels.part(reading.skipped, reading.class_count)
        if doubt is not None and not self._are_scores(scores):
            scores = scores.part(0, 1)  # other numbers in a guess must not suggest a raw head
        if doubt := doubt or self._contradict(channels, reading, in_row=in_row):
            self._doubts.append(doubt)
        return self._layout(
            scores,
            objectness=channels.part(0, 1) if reading.kind is ScoreKind.OBJECTNESS else None,
            has_background=reading.kind is ScoreKind.BACKGROUND,
            first_class=reading.first_class,
        )

    # The scores are an output of their own

    def _find_other_outputs(self, boxes: OutputChannels) -> BoxLayout | None:
        """Return the layout in which other outputs have the scores, and perhaps class numbers."""
        parts = [
            channels
            for position in range(len(self._outputs))
            if position != boxes.output and (channels := self._find_channels(position, boxes))
        ]
        singles = [part for part in parts if part.count == 1]
        class_parts = [part for part in singles if self._find_meaning(part) is Meaning.CLASS]
        classes = class_parts[0] if len(class_parts) == 1 else None
        candidates = [part for part in (singles if classes else parts) if part not in class_parts]
        if not candidates:
            return self._split_scores(parts[0], in_row=False) if parts and not classes else None
        scores, *runners_up = (
            [part for part in candidates if self._clues.meanings.get(part.output) is Meaning.SCORE]
            or [part for part in candidates if self._find_meaning(part) is Meaning.SCORE]
            or candidates
        )
        if runners_up:
            self._doubts.append(_SCORES_OPEN)
        # Beside a single score, another list may be its class.
        lists = [x for x in singles if x != scores and self._find_meaning(x) is not Meaning.SCORE]
        lists = [part for part in lists if self._clues.meanings.get(part.output) is None]
        if self._clues.stated.scores is not ScoreKind.NUMBERED:
            lists = list(filter(self._are_class_numbers, lists))  # an angle cannot be a class
        if classes is None and scores.count == 1 and lists and not runners_up:
            classes = lists[0]
            if self._clues.stated.scores is ScoreKind.CLASSES:
                classes = None
            elif len(lists) > 1 or self._clues.stated.scores is not ScoreKind.NUMBERED:
                question = "whether another output has class numbers"
                self._doubts.append(Doubt(question, (ScoreKind.CLASSES,), "--meaning OUTPUT=class"))
        if classes is None:
            return self._split_scores(scores, in_row=False)
        return self._pair_with_classes(scores, classes)

    def _find_meaning(self, channels: OutputChannels) -> Meaning | None:
        """Return what the user or else the graph says that another output is."""
        kinds = {run.kind for run in self._clues.list_runs(channels)}
        by_graph = Meaning.SCORE if all(kind.is_score for kind in kinds) else None
        by_graph = Meaning.CLASS if kinds == {ColumnKind.CLASS} else by_graph
        return self._clues.meanings.get(channels.output, by_graph)

    def _find_channels(self, position: int, boxes: OutputChannels) -> OutputChannels | None:
        """Return all channels of another output, if it has an axis for the candidates."""
        shape = self._outputs[position].shape[1:]
        if shape == (self._candidates,):
            return OutputChannels(output=position)
        if len(shape) != 2 or self._candidates not in shape:
            return None
        # In a square output, the channels are assumed to lie as those of the coordinates do.
        is_last = boxes.channel_step == 1 if shape[0] == shape[1] else shape[0] == self._candidates
        axes = list_channel_axes(position, shape)
        return axes[ChannelPlace.LAST if is_last else ChannelPlace.FIRST]

    # Class numbers

    def _pair_with_classes(self, scores: OutputChannels, classes: OutputChannels) -> BoxLayout:
        """Return the layout with one score and a class number, and compare the class names."""
        if not self._are_class_numbers(classes):
            self._doubts.append(_NO_CLASS_NUMBERS)
        # TFLite's detection operator also gives the number of valid boxes.
        counts = (
            position
            for position, values in enumerate(self._outputs)
            if values.ndim == 1
            and self._find_kind(OutputChannels(output=position)) is ColumnKind.COUNT
        )
        return self._layout(
            scores,
            class_numbers=classes,
            count_output=next(counts, None),
            first_class=self._find_first_class(classes),
        )

    def _find_first_class(self, classes: OutputChannels) -> int:
        """Return the position among the names of the class with the number 0."""
        names = self._clues.class_names
        graph = self._clues.graph
        class_count = self._clues.list_runs(classes)[0].class_count or graph.class_count
        is_stated = self._clues.stated.scores is ScoreKind.NUMBERED
        names_background = begins_with_background(names)
        if not names:
            return 0
        if names_background and len(names) == class_count + 1:
            return 1
        if class_count and len(names) != class_count:
            self._doubts.append(refuse_names(names, class_count))
        elif (highest := round(float(self._read(classes).max()))) >= len(names):
            reason = f"--labels has too few names, since the detector gives the class {highest:,}"
            self._doubts.append(Doubt(reason, refuses_names=True))
        elif names_background and not is_stated and (graph.skips_background or not class_count):
            self._doubts.append(question_first_name(names, ScoreKind.NUMBERED))
        return 0

    # Values, which may contradict the facts

    def _read(self, channels: OutputChannels) -> Array:
        return read_channels(self._outputs[channels.output], channels, self._candidates)

    @property
    def _score_factor(self) -> float:
        return PERCENT if self._in_percent else 1

    def _read_scores(self, channels: OutputChannels) -> Array:
        return self._read(channels) * self._score_factor

    def _are_scores(self, channels: OutputChannels) -> bool:
        """Return whether the scores in `channels` lie roughly from 0 to 1."""
        values = self._read_scores(channels)
        half_step = self._clues.find_step(channels) * self._score_factor / 2
        if values.min() < -max(_SCORE_MARGIN * self._score_factor, half_step):
            return False
        margin = max(_SCORE_MARGIN, half_step)
        return bool(values.max() <= 1 + margin)

    def _is_hidden_softmax(self, channels: OutputChannels) -> bool:
        """Return whether `channels` add up to 1, although the graph shows no score in them."""
        if channels.count == 1 or self._find_kind(channels).is_score:
            return False
        return class_axis(self._read_scores(channels)) == 2  # the channels are axis 2

    def _are_class_numbers(self, channel: OutputChannels) -> bool:
        """Return whether `channel` has only whole numbers, from -1 to the highest class number."""
        values = self._read(channel)
        tolerance = 0.01 + self._clues.find_step(channel) / 2
        is_whole = np.abs(values - np.rint(values)).max() < tolerance
        return bool(is_whole and values.min() > -1.5 and values.max() <= MAX_CLASS_NUMBER)

    def _contradict(
        self, channels: OutputChannels, reading: Reading, *, in_row: bool
    ) -> Doubt | None:
        """Return a doubt if the first score behaves otherwise than the graph alone suggests."""
        count = reading.skipped + reading.class_count
        if count == 1 or self._clues.stated.scores is not None:
            return None
        names = self._clues.class_names
        # Nearly all candidates are empty, so the medians describe an empty one.
        scores = self._read_scores(channels.part(0, count))
        first = float(np.median(scores[..., 0]))
        rest_sum = float(np.median(scores[..., 1:].sum(axis=-1)))
        rest_max = float(np.median(scores[..., 1:].max(axis=-1)))
        other_kind = ScoreKind.OBJECTNESS if in_row else ScoreKind.BACKGROUND
        if reading.kind is ScoreKind.BACKGROUND:
            other_kind = ScoreKind.BACKGROUND
            is_named = len(names) == reading.class_count or begins_with_background(names)
            is_last = np.median(scores[..., -1]) > 0.5  # as in DETR
            is_plausible = first > 0.5 or (is_named and not is_last)
        elif reading.kind is ScoreKind.CLASSES and self._is_hidden_softmax(channels.part(0, count)):
            return question_first_score(ScoreKind.BACKGROUND)
        elif reading.kind is ScoreKind.CLASSES:
            # Behind an objectness, an empty candidate has a class too, since nothing trains it.
            is_like_rest = rest_sum < LOW_SCORE or 3 * first > rest_sum / (count - 1)
            is_counted = bool(names) or self._clues.graph.class_count == count
            is_plausible = max(first, rest_max) < LOW_SCORE and is_like_rest
            # With one name too many, an objectness would pass for the first class. It cannot if
            # the classes have a layer of their own.
            if is_counted:
                first_run = self._clues.list_runs(channels)[0]
                has_own_layer = first_run.kind.is_score and not first_run.shares_box_layer
                has_class = first < LOW_SCORE and rest_max > 2 * LOW_SCORE
                is_plausible = has_own_layer or not (in_row and has_class)
        else:
            is_plausible = True
        return None if is_plausible else question_first_score(other_kind)
