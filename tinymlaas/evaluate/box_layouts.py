"""Finds the layout of an object detector's outputs, from their shapes, class names and values.

Each function returns its best guess, with a doubt unless the evidence decides. Metrics use the
guess, since they read both models alike. A module gets a decoder only if there is no doubt.
The values need show no object: those of generated inputs are enough for trained detectors.

A *candidate* is one of the boxes that a detector proposes, and its *channels* are its numbers: four
coordinates and the scores. An *objectness* is a score for there being any object at all. A *cell*
is one place of the grid into which a detector divides its input. *Anchors* are the default boxes of
which a raw output gives only offsets. Coordinates in *shares* are fractions of the input's size.
The thresholds in this file are heuristics.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from math import ceil, prod
from typing import NamedTuple

import numpy as np

from tinymlaas.contract.models.box_layout import MAX_CLASS_NUMBER, BoxLayout, OutputChannels
from tinymlaas.contract.models.box_words import (
    AnchorState,
    BoxOrder,
    ChannelPlace,
    CoordinateUnit,
    ScoreKind,
    StatedLayout,
)
from tinymlaas.contract.models.detectors import COORDINATES, NUMBERED_CHANNELS, TRAILING_CHANNELS
from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.evaluate.meanings import Array, class_axis, squeeze_inner
from tinymlaas.evaluate.objects import MAX_SHARE, read_channels, to_corners

_MAX_ELEMENTS = 1 << 21  # of each output, in the samples that are looked at
_SCORE_MARGIN = 0.05  # by which a quantised score may leave the range from 0 to 1
_LOW_SCORE = 0.1  # below this, a score is that of a candidate without an object
# With these strides, the heads of YOLO and its relatives divide the input into cells.
_PYRAMIDS = ((8, 16, 32), (16, 32), (8, 16), (8, 16, 32, 64), (4, 8, 16, 32))
_ANCHORS_PER_CELL = 3  # of YOLOv3 to YOLOv7, which all have an objectness
_MAX_CELL_DISTANCE = 16  # YOLOv8's head predicts distances of up to so many cells
_MIN_CANDIDATES = 12  # fewer show no order
# Reasons for doubts, as the user reads them.
_LOGITS = "its scores do not lie between 0 and 1: export the model with its sigmoid or softmax"
_RAW_HEAD = f"{_LOGITS}, and with the decoding of its boxes if they still need anchors"
_NEEDS_ANCHORS = (
    "its coordinates are offsets that still need anchors: export the model with the decoding of "
    "its boxes"
)
_ANCHORS_OPEN = "that its boxes need no anchors, since they do not follow its cells"


class Doubt(NamedTuple):
    """Why a layout cannot be relied on.

    If it is only open, one of the `words` of ``--box-layout`` settles it, or else another `option`.
    """

    reason: str
    words: tuple[str, ...] = ()
    option: str = ""

    @property
    def is_open(self) -> bool:
        """Whether the user can settle it."""
        return bool(self.words or self.option)


_SCORES_OPEN = Doubt("which output has the scores", option="--meaning OUTPUT=score")


class LayoutGuess(NamedTuple):
    """The likeliest `layout` of an output, if it can have one, and the `doubts` about it.

    With `follows_cells`, the boxes keep to their own places in all samples and cover the input.
    With `assumes_order`, only a convention says that they are corners with x first.
    With `is_raw_head`, the shapes are a detector's, and the boxes may still need anchors.
    """

    layout: BoxLayout | None
    doubts: tuple[Doubt, ...] = ()
    follows_cells: bool = False
    assumes_order: bool = False
    is_raw_head: bool = False

    @property
    def is_possible(self) -> bool:
        """Whether the layout is certain, or options can make it so."""
        return self.layout is not None and all(doubt.is_open for doubt in self.doubts)


@dataclass(frozen=True)
class LayoutClues:
    """What is known of a detector besides its outputs' values.

    Attributes:
        class_count: The number of class names; 0 without names.
        image: The width and height of its input, if they are known.
        stated: The words of ``--box-layout``.
        meanings: The meanings that the user has stated, by the output's number.
        steps: The scale of each quantised output, by its number.
        selects: Whether the model picks its best boxes itself, as with TopK.
        has_detection_operator: Whether it ends in TFLite's detection operator.
    """

    class_count: int = 0
    image: tuple[int, int] | None = None
    stated: StatedLayout = field(default_factory=StatedLayout)
    meanings: Mapping[int, Meaning] = field(default_factory=dict)
    steps: Mapping[int, float] = field(default_factory=dict)
    selects: bool = False
    has_detection_operator: bool = False


def _open(question: str, *words: str) -> Doubt:
    """Return a doubt that the user can settle with one of these `words` of ``--box-layout``."""
    return Doubt(question, words)


def guess_box_layout(outputs: Sequence[Array], position: int, clues: LayoutClues) -> LayoutGuess:
    """Return the layout in which the output at `position` has the coordinates of boxes.

    Each of `outputs` has real numbers, with the samples along its first axis.
    """
    samples = _look_at(outputs)
    shape = samples[position].shape[1:]
    guesses = {
        place: _RowReader(samples, channels, prod(shape) // channels.count, clues).guess()
        for place, channels in _list_channel_axes(position, shape, clues).items()
        if channels.count >= COORDINATES
    }
    readable = {place: guess for place, guess in guesses.items() if guess.layout is not None}
    if not readable:
        return LayoutGuess(
            None, (Doubt("no output has four coordinates and a score for each box"),)
        )

    def evidence(place: ChannelPlace) -> tuple[bool, ...]:
        """Return the signs that the axis at `place` has the channels, the strongest first."""
        channel_count = shape[0 if place is ChannelPlace.FIRST else -1]
        row_lengths = (clues.class_count + COORDINATES, clues.class_count + COORDINATES + 1)
        return (
            # It has only coordinates, or also a score per class and perhaps one more.
            channel_count == COORDINATES
            or (clues.class_count > 0 and channel_count in row_lengths),
            _count_anchors(prod(shape) // channel_count, clues.image) > 0,
            # It is much shorter than the axis at the other end.
            2 * channel_count <= max(shape[0], shape[-1]),
            readable[place].is_possible,
            readable[place].follows_cells,
        )

    # The index is -1 for the last axis and 0 for the first. The shorter axis wins a tie.
    shortest_first = sorted(readable, key=lambda place: shape[-(place is ChannelPlace.LAST)])
    best, *runners_up = sorted(shortest_first, key=evidence, reverse=True)
    guess = readable[best]
    if runners_up and evidence(runners_up[0]) == evidence(best):
        doubt = _open("which axis counts the boxes", *ChannelPlace)
        return guess._replace(doubts=(doubt, *guess.doubts))
    return guess


def guess_grid_layout(outputs: Sequence[Array], position: int, clues: LayoutClues) -> LayoutGuess:
    """Return the layout in which the output at `position` is a map whose peaks are objects."""
    values = _look_at(outputs)[position]
    shape = values.shape[1:]
    if len(shape) not in (2, 3):
        return LayoutGuess(None, (Doubt("it is no map of rows and columns"),))
    doubts = [] if _are_scores(values).all() else [Doubt(_LOGITS)]
    places = _list_channel_axes(position, shape, clues)
    grids = {ChannelPlace.FIRST: shape[1:], ChannelPlace.LAST: shape[:-1]}
    if len(shape) == 2:
        places = {ChannelPlace.LAST: OutputChannels(output=position)}
        grids = {ChannelPlace.LAST: shape}

    def is_softmax(place: ChannelPlace) -> bool:
        # The channels are axis 2 of what `read_channels` returns.
        return class_axis(read_channels(values, places[place], prod(grids[place]))) == 2

    def evidence(place: ChannelPlace) -> tuple[bool, ...]:
        """Return the signs that the axis at `place` has the classes, the strongest first."""
        rows, columns = grids[place]
        width, height = clues.image or (1, 1)
        return (
            places[place].count > 1 and is_softmax(place),
            abs(rows * width - columns * height) < max(width, height),  # the input's proportions
            clues.class_count > 0 and places[place].count - clues.class_count in (0, 1),
        )

    best, *runners_up = sorted(places, key=evidence, reverse=True)
    if runners_up and evidence(runners_up[0]) == evidence(best):
        doubts.append(_open("which axis counts the classes", *ChannelPlace))
    channels = places[best]
    has_background = channels.count > 1 and (
        clues.stated.scores is ScoreKind.BACKGROUND
        if clues.stated.scores
        else is_softmax(best) or clues.class_count == channels.count - 1
    )
    # `part` takes the first channel and a count. The background is channel 0, and is skipped.
    scores = channels.part(has_background, channels.count - has_background)
    if clues.class_count not in (0, channels.count, scores.count):
        doubts.append(_wrong_names(clues, scores.count))
    rows, columns = grids[best]
    layout = BoxLayout(
        candidates=rows * columns,
        scores=scores,
        grid=(rows, columns),
        has_background=has_background,
        first_class=int(has_background and clues.class_count == channels.count),
    )
    return LayoutGuess(layout, tuple(doubts))


def _look_at(outputs: Sequence[Array]) -> list[Array]:
    """Return evenly spaced samples without axes of length 1, and with 0 for NaN and infinity."""
    step = max(ceil(max(output.size for output in outputs) / _MAX_ELEMENTS), 1)
    subsets = (squeeze_inner(output[::step]).astype(np.float32) for output in outputs)
    return [np.nan_to_num(subset, posinf=0.0, neginf=0.0) for subset in subsets]


def _list_channel_axes(
    position: int, shape: Sequence[int], clues: LayoutClues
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
    return {place: axes[place] for place in axes if clues.stated.channels in (None, place)}


def _count_anchors(candidates: int, image: tuple[int, int] | None) -> int:
    """Return the candidates for each cell of YOLO's usual grids; 0 if their number is another."""
    width, height = image or (0, 0)
    for strides in _PYRAMIDS:
        cells = sum(ceil(width / stride) * ceil(height / stride) for stride in strides)
        if candidates in (cells, cells * _ANCHORS_PER_CELL):
            return candidates // cells
    return 0


def _are_scores(values: Array, step: float = 0.0) -> Array:
    """Return which `values` lie roughly from 0 to 1; `step` is their quantisation scale."""
    margin = max(_SCORE_MARGIN, step / 2)
    return np.asarray((values >= -margin) & (values <= 1 + margin))


def _wrong_names(clues: LayoutClues, class_count: int) -> Doubt:
    return Doubt(
        f"it has scores of {class_count:,} classes, but there are {clues.class_count:,} class "
        "names: give one name for each class"
    )


class _RowReader:
    """Guesses the layout for one choice of the output and axis that have the coordinates."""

    def __init__(
        self,
        outputs: Sequence[Array],
        channels: OutputChannels,
        candidates: int,
        clues: LayoutClues,
    ) -> None:
        """`channels` are all channels of the one of `outputs` that has the coordinates."""
        self._outputs = outputs
        self._channels = channels
        self._candidates = candidates
        self._clues = clues
        self._coordinates = channels.part(0, COORDINATES)
        self._boxes = self._read(self._coordinates)  # (samples, candidates, 4)
        # A model that selects its boxes fills the unused rows with zeros.
        self._used_boxes = self._boxes[self._boxes.any(axis=-1)]
        self._anchors_per_cell = _count_anchors(candidates, clues.image)
        self._doubts: list[Doubt] = []
        self._assumes_order = False

    def guess(self) -> LayoutGuess:
        """Return the layout, or none if no scores belong to the boxes."""
        # A bare output has only coordinates, so its scores must be in another output.
        is_bare = self._channels.count == COORDINATES
        layout = self._find_other_outputs() if is_bare else self._split_row()
        if layout is None:
            return LayoutGuess(None)
        order = self._find_order(layout)
        in_shares = self._find_unit() is CoordinateUnit.SHARES
        follows_cells = self._follows_cells(order)
        if not (self._clues.has_detection_operator or self._find_scores(layout.scores).all()):
            self._doubts.insert(0, Doubt(_RAW_HEAD))
        if self._clues.stated.anchors is None and not self._clues.has_detection_operator:
            self._check_for_anchors(order, follows_cells=follows_cells)
        layout = layout.model_copy(update={"order": order, "in_shares": in_shares})
        has_detector_shape = self._candidates >= _MIN_CANDIDATES and (
            is_bare or self._anchors_per_cell > 0
        )
        reasons = {doubt.reason for doubt in self._doubts}
        may_need_anchors = not reasons.isdisjoint((_RAW_HEAD, _NEEDS_ANCHORS, _ANCHORS_OPEN))
        return LayoutGuess(
            layout,
            tuple(self._doubts),
            follows_cells=follows_cells,
            assumes_order=self._assumes_order,
            is_raw_head=has_detector_shape and may_need_anchors,
        )

    def _read(self, channels: OutputChannels) -> Array:
        return read_channels(self._outputs[channels.output], channels, self._candidates)

    def _find_scores(self, channels: OutputChannels) -> Array:
        """Return for each of `channels` whether its values can be scores."""
        step = self._clues.steps.get(channels.output, 0)
        return np.asarray(_are_scores(self._read(channels), step).all(axis=(0, 1)))

    def _layout(self, scores: OutputChannels, **fields: object) -> BoxLayout:
        facts = {"candidates": self._candidates, "coordinates": self._coordinates, "scores": scores}
        return BoxLayout.model_validate(facts | fields)

    # The scores

    def _split_row(self) -> BoxLayout:
        """Return the layout of rows that have their scores after the coordinates."""
        rest = self._channels.part(COORDINATES, self._channels.count - COORDINATES)
        # A row may be four coordinates, one score (part 0) and the number of its class (part 1).
        if rest.count >= 2 and self._ends_in_class_number(rest.part(1, 1)):
            return self._layout(rest.part(0, 1), class_numbers=rest.part(1, 1))
        return self._split_scores(rest, may_have_objectness=True)

    def _ends_in_class_number(self, channel: OutputChannels) -> bool:
        """Return whether `channel`, the second after the coordinates, is a class number.

        Otherwise it is a score. A doubt is added if the values allow both readings.
        """
        clues = self._clues
        if clues.stated.scores is not None:
            return clues.stated.scores is ScoreKind.NUMBERED
        if self._channels.count != NUMBERED_CHANNELS or not self._are_class_numbers(channel):
            return False
        numbers = np.rint(self._read(channel))
        if clues.selects or numbers.max() > 1:
            return True
        # Scores of a second class may round to 0, and those behind an objectness to 1.
        looks_like_score = self._share_of_corners() < 0.99 and numbers.min() == numbers.max()
        if clues.class_count > 2:
            if looks_like_score:
                question = (
                    f"whether {clues.class_count:,} class names are too many for its two scores, "
                    "or the second is a class number"
                )
                self._doubts.append(_open(question, ScoreKind.NUMBERED))
            return True
        if looks_like_score:
            return False
        if numbers.min() == numbers.max() and self._follows_cells(BoxOrder.CORNERS):
            question = "whether its rows end in two scores, or in a score and a class number"
            self._doubts.append(_open(question, ScoreKind.CLASSES, ScoreKind.NUMBERED))
        return True

    def _are_class_numbers(self, channel: OutputChannels) -> bool:
        """Return whether `channel` has only whole numbers, from -1 to the highest class number."""
        values = self._read(channel)
        tolerance = 0.01 + self._clues.steps.get(channel.output, 0) / 2
        is_whole = np.abs(values - np.rint(values)).max() < tolerance
        return bool(is_whole and values.min() > -1.5 and values.max() <= MAX_CLASS_NUMBER)

    def _split_scores(self, channels: OutputChannels, *, may_have_objectness: bool) -> BoxLayout:
        """Return the layout of `channels` that begin with scores. Key points may follow them."""
        values = self._read(channels)
        name_count = self._clues.class_count
        # The scores are the channels before the first one that leaves the range from 0 to 1.
        count = max(int(np.cumprod(self._find_scores(channels)).sum()), 1)
        # If a known number of other channels is left beside the named classes, the names decide.
        if name_count and channels.count - name_count in TRAILING_CHANNELS:
            count = name_count
        kind = self._clues.stated.scores
        if kind is None:
            kind = self._find_score_kind(values[..., :count], may_have_objectness)
        elif kind is ScoreKind.NUMBERED:
            self._doubts.append(Doubt("no class numbers belong to its boxes"))
        # 1 if the first score is no class's own, else 0.
        skipped = int(count > 1 and kind in (ScoreKind.OBJECTNESS, ScoreKind.BACKGROUND))
        has_background = bool(skipped) and kind is ScoreKind.BACKGROUND
        names_background = has_background and name_count == count
        if name_count not in (0, count - skipped) and not names_background:
            self._doubts.append(_wrong_names(self._clues, count - skipped))
        return self._layout(
            channels.part(skipped, count - skipped),
            objectness=channels.part(0, 1) if skipped and not has_background else None,
            has_background=has_background,
            first_class=int(names_background),
        )

    def _find_score_kind(self, scores: Array, may_have_objectness: bool) -> ScoreKind:
        """Tell whether the first of `scores` is a class's, an objectness or the background's."""
        count = scores.shape[-1]
        name_count = self._clues.class_count
        if count == 1:
            return ScoreKind.CLASSES
        # Nearly all candidates are empty, so the medians describe an empty one.
        first = float(np.median(scores[..., 0]))
        rest_sum = float(np.median(scores[..., 1:].sum(axis=-1)))
        rest_max = float(np.median(scores[..., 1:].max(axis=-1)))
        is_softmax = class_axis(scores) == 2
        # An objectness near 0 and the only class's score near 1 add up to 1 as well.
        has_anchors = self._anchors_per_cell == _ANCHORS_PER_CELL
        if may_have_objectness and first < _LOW_SCORE and (has_anchors or name_count == count - 1):
            is_softmax = False
        if is_softmax and (first > 0.5 or name_count == count - 1):
            return ScoreKind.BACKGROUND
        # Behind an objectness, an empty candidate has a class too, since nothing trains it.
        has_class = first < _LOW_SCORE and rest_max > 2 * _LOW_SCORE and rest_sum < 3
        if name_count == count and not is_softmax:
            if may_have_objectness and has_anchors and has_class:
                question = "whether its first score is that of a class, or one name is too many"
                self._doubts.append(_open(question, ScoreKind.CLASSES, ScoreKind.OBJECTNESS))
            return ScoreKind.CLASSES
        if may_have_objectness and not is_softmax and (has_class or has_anchors):
            return ScoreKind.OBJECTNESS
        # The first score looks like a class's if all are low, and it is not far below their mean.
        is_like_rest = rest_sum < _LOW_SCORE or 3 * first > rest_sum / (count - 1)
        looks_like_class = not is_softmax and max(first, rest_max) < _LOW_SCORE and is_like_rest
        other_kind = ScoreKind.OBJECTNESS
        if is_softmax or not may_have_objectness:
            other_kind = ScoreKind.BACKGROUND
        if name_count == count - 1:
            if looks_like_class:
                question = f"whether a class name is missing or its first score is the {other_kind}"
                self._doubts.append(_open(question, other_kind))
            return other_kind
        if not looks_like_class:
            question = f"whether its first score is that of a class or the {other_kind}"
            self._doubts.append(_open(question, ScoreKind.CLASSES, other_kind))
        return ScoreKind.CLASSES

    def _find_other_outputs(self) -> BoxLayout | None:
        """Return the layout in which other outputs have the scores, and perhaps class numbers."""
        parts = [
            channels
            for position in range(len(self._outputs))
            if position != self._channels.output and (channels := self._find_channels(position))
        ]
        singles = [part for part in parts if part.count == 1]
        if len(singles) == 2:
            return self._pair_scores_with_classes(*singles)
        if not parts:
            return None
        scored = [part for part in parts if self._find_scores(part).all()] or parts
        stated_parts = [part for part in scored if self._meaning(part) is Meaning.SCORE]
        scores, *runners_up = stated_parts or scored
        if runners_up:
            self._doubts.append(_SCORES_OPEN)
        return self._split_scores(scores, may_have_objectness=False)

    def _meaning(self, channels: OutputChannels) -> Meaning | None:
        return self._clues.meanings.get(channels.output)

    def _find_channels(self, position: int) -> OutputChannels | None:
        """Return all channels of another output, if it has an axis for the candidates."""
        shape = self._outputs[position].shape[1:]
        if shape == (self._candidates,):
            return OutputChannels(output=position)
        if len(shape) != 2 or self._candidates not in shape:
            return None
        # In a square output, the channels are assumed to lie as those of the coordinates do.
        is_last = self._channels.channel_step == 1 if shape[0] == shape[1] else None
        if is_last is None:
            is_last = shape[0] == self._candidates
        axes = _list_channel_axes(position, shape, LayoutClues())
        return axes[ChannelPlace.LAST if is_last else ChannelPlace.FIRST]

    def _pair_scores_with_classes(self, first: OutputChannels, second: OutputChannels) -> BoxLayout:
        """Return the layout in which one of two outputs has scores, and the other their classes."""

        def evidence_of_classes(channel: OutputChannels) -> tuple[bool, ...]:
            is_stated = self._meaning(channel) is Meaning.CLASS
            return (
                is_stated or self._meaning(first if channel is second else second) is Meaning.SCORE,
                self._are_class_numbers(channel),
                not self._find_scores(channel).all(),
            )

        scores, classes = sorted((first, second), key=evidence_of_classes)
        if evidence_of_classes(first) == evidence_of_classes(second):
            # TensorFlow 1 exports boxes, classes, scores, count; 2 scores, boxes, count, classes.
            places = (self._channels.output, first.output, second.output)
            if self._clues.has_detection_operator and places == (0, 1, 2):
                scores, classes = second, first
            elif not (self._clues.has_detection_operator and places == (1, 0, 3)):
                self._doubts.append(_SCORES_OPEN)
        elif not self._are_class_numbers(classes):
            self._doubts.append(Doubt("no class numbers belong to its boxes"))
        # TFLite's detection operator also gives the number of valid boxes, one for each sample.
        counts = [
            position
            for position, values in enumerate(self._outputs)
            if values.ndim == 1 and self._clues.has_detection_operator
        ]
        return self._layout(scores, class_numbers=classes, count_output=next(iter(counts), None))

    # The coordinates

    def _share_of_corners(self) -> float:
        """Return the share of the boxes whose last two numbers are at least their first two."""
        boxes = self._used_boxes
        return float((boxes[:, 2:] >= boxes[:, :2]).all(axis=1).mean()) if len(boxes) else 1.0

    def _find_order(self, layout: BoxLayout) -> BoxOrder:
        """Return what the four coordinates mean: corners, or a centre and a size.

        Corners ascend in nearly all boxes. A centre and a size do so only by chance.
        """
        if self._clues.stated.order is not None:
            return self._clues.stated.order
        if self._clues.has_detection_operator:
            return BoxOrder.CORNERS_Y_FIRST
        ascending_share = self._share_of_corners()
        if 0.9 < ascending_share <= 0.99 or not len(self._used_boxes):
            self._doubts.append(_open("how its boxes are written", *BoxOrder))
            return BoxOrder.CENTRE_AND_SIZE if len(self._used_boxes) else BoxOrder.CORNERS
        if ascending_share <= 0.9:
            return BoxOrder.CENTRE_AND_SIZE
        if self._follows_cells(BoxOrder.CORNERS):
            # Cells are listed row by row, so x changes more often than y.
            centres = self._centres(BoxOrder.CORNERS).mean(axis=0)
            first_travel, second_travel = np.abs(np.diff(centres, axis=0)).sum(axis=0) / np.ptp(
                centres, axis=0
            )
            if max(first_travel, second_travel) > 1.5 * min(first_travel, second_travel):
                return (
                    BoxOrder.CORNERS if first_travel > second_travel else BoxOrder.CORNERS_Y_FIRST
                )
        # Exporters that join corners and scores in a row put x first. Others differ.
        if layout.scores.output != self._channels.output:
            question = "whether its corners begin with x or y"
            self._doubts.append(_open(question, BoxOrder.CORNERS, BoxOrder.CORNERS_Y_FIRST))
        self._assumes_order = True
        return BoxOrder.CORNERS

    def _find_unit(self) -> CoordinateUnit:
        """Return whether the coordinates are shares or pixels, judged by their size."""
        if self._clues.stated.unit is not None:
            return self._clues.stated.unit
        if self._clues.has_detection_operator:
            return CoordinateUnit.SHARES
        extent = self._extent()
        is_few_pixels = MAX_SHARE < extent < min(self._clues.image or (0,)) / 4
        if is_few_pixels or extent < _LOW_SCORE:
            self._doubts.append(_open("the unit of its coordinates", *CoordinateUnit))
        return CoordinateUnit.SHARES if extent <= MAX_SHARE else CoordinateUnit.PIXELS

    def _extent(self) -> float:
        """Return the size of the largest coordinates, without outliers."""
        return float(np.percentile(self._used_boxes, 95)) if len(self._used_boxes) else 0.0

    def _centres(self, order: BoxOrder) -> Array:
        corners = to_corners(self._boxes, order)
        return np.asarray(corners[..., :2] + corners[..., 2:]) / 2

    def _follows_cells(self, order: BoxOrder) -> bool:
        """Return whether each box stays near its own place, close to that of the next one."""
        if self._candidates < _MIN_CANDIDATES:
            return False
        centres = self._centres(order)
        places = centres.mean(axis=0)
        # `spread` is how far the candidates lie apart, and `moves` the step from one to the next.
        spread = places.std(axis=0)
        moves = np.median(np.abs(np.diff(places, axis=0)), axis=0)
        is_steady = spread.min() > max(centres.std(axis=0).mean(), 0.1 * self._extent())
        return bool(is_steady and (moves < 0.3 * spread).any())

    def _check_for_anchors(self, order: BoxOrder, *, follows_cells: bool) -> None:
        """Add a doubt if the coordinates are, or may be, relative to each candidate's own place."""
        if not len(self._used_boxes):
            return
        if not self._are_boxes(order):
            reason = _NEEDS_ANCHORS
            if self._are_boxes(BoxOrder.CENTRE_AND_SIZE):
                reason = f"its coordinates are no corners: write xywh in place of {order}"
            self._doubts.insert(0, Doubt(reason))
        elif self._anchors_per_cell and not follows_cells and self._extent() <= _MAX_CELL_DISTANCE:
            self._doubts.append(_open(_ANCHORS_OPEN, AnchorState.DECODED))

    def _are_boxes(self, order: BoxOrder) -> bool:
        """Return whether most boxes, read in this `order`, have no negative centre or size."""
        corners = to_corners(self._used_boxes, order)
        margin = -0.02 * self._extent()
        is_outside = (corners[:, :2] + corners[:, 2:] < margin).any(axis=1)
        has_no_size = (corners[:, 2:] - corners[:, :2] < margin).any(axis=1)
        return bool((is_outside | has_no_size).mean() <= 0.2)
