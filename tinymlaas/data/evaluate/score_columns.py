"""Decides from facts alone which of a detector's columns are the scores of its classes.

The facts are the graph's last operators, the file's metadata, the class names and the words of
``--box-layout``. No function here sees a value: key points, angles and scores can all lie between
0 and 1. An *objectness* is a score for there being any object at all.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import takewhile
from typing import NamedTuple

from tinymlaas.contract.models.box_words import ExtraColumns, ScoreKind
from tinymlaas.contract.models.detectors import begins_with_background
from tinymlaas.contract.models.graph_facts import ColumnKind, ColumnRun
from tinymlaas.data.evaluate.box_clues import Doubt, LayoutClues

_GIVE_NAMES = "--labels with one name for each class"


class Reading(NamedTuple):
    """Scores of `class_count` classes, after a first column of this `kind` unless it is CLASSES.

    `first_class` is 1 if the class names begin with one for the background. `gap` counts the other
    columns between an objectness and the classes.
    """

    kind: ScoreKind
    class_count: int
    first_class: int = 0
    gap: int = 0

    @property
    def skipped(self) -> int:
        """The number of columns before those of the classes."""
        return int(self.kind is not ScoreKind.CLASSES) + self.gap


class ScoreColumns(NamedTuple):
    """The likeliest `reading` of the columns, and the `doubt` if the facts leave it open."""

    reading: Reading
    doubt: Doubt | None = None


def refuse_names(names: Sequence[str], class_count: int, advice: str = "") -> Doubt:
    """Return the doubt about class `names` that are not as many as the classes."""
    classes = "one class" if class_count == 1 else f"{class_count:,} classes"
    name_count = "1 name" if len(names) == 1 else f"{len(names):,} names"
    reason = f"--labels has {name_count}, but the detector has {classes}: give one name for each"
    if len(names) == class_count:
        advice = f"The name {names[0][:60]!r} stands for the background, which is no class"
    elif len(names) == class_count + 1:
        leave_out = f"If {names[0][:60]!r} stands for the background, leave it out"
        advice = f"{leave_out}. {advice}" if advice else leave_out
    return Doubt(f"{reason}. {advice}" if advice else reason, refuses_names=True)


def question_first_score(other_kind: ScoreKind) -> Doubt:
    """Return the doubt about a first score that may be of `other_kind`, and not of a class."""
    question = f"whether its first score is that of a class or the {other_kind}"
    return Doubt(question, (ScoreKind.CLASSES, other_kind))


def question_first_name(names: Sequence[str], kind: ScoreKind) -> Doubt:
    """Return the doubt about a class 0 that is named like the background; `kind` confirms it."""
    advice = "--labels with only the names of its classes"
    return Doubt(f"whether its class 0 is {names[0][:60]!r}", (kind,), advice)


class ScoreColumnChooser:
    """Chooses the reading of the columns that follow a box, or that are an output of their own."""

    def __init__(
        self, runs: Sequence[ColumnRun], clues: LayoutClues, *, in_row: bool, has_anchors: bool
    ) -> None:
        """Take the `runs` of the columns, which are `in_row` if they follow a box.

        With `has_anchors`, each cell has the three candidates of YOLOv3 to YOLOv7.
        """
        self._runs = runs
        self._clues = clues
        self._names = clues.class_names
        self._in_row = in_row
        self._has_anchors = has_anchors and in_row
        self._column_count = sum(run.count for run in runs)
        # The leading columns that the graph makes scores, or all if it makes none.
        score_runs = takewhile(lambda run: run.kind.is_score or run.kind is ColumnKind.ONES, runs)
        self._score_count = sum(run.count for run in score_runs) or self._column_count
        self._readings = self._list_readings()

    def choose(self) -> ScoreColumns:
        """Return the reading that the facts give."""
        if self._clues.stated.scores is not None or self._clues.stated.extras is not None:
            return self._follow_words()
        readings = self._readings or [Reading(ScoreKind.CLASSES, self._score_count)]
        class_count = self._clues.graph.class_count
        readings = [x for x in readings if x.class_count == class_count] or readings
        is_shown = bool(self._readings)
        if self._names:
            matches = [
                match for x in readings if (match := self._match_names(x, is_shown=is_shown))
            ]
            if len(matches) == 1:
                return ScoreColumns(matches[0], self._question_match(matches[0], readings))
            if not matches and (is_shown or len(self._names) > self._score_count):
                return ScoreColumns(readings[-1], self._refuse_names(readings[-1]))
        elif is_shown and len(readings) == 1:
            return ScoreColumns(readings[0])
        return self._leave_open()

    def _question_match(self, match: Reading, readings: Sequence[Reading]) -> Doubt | None:
        """Return a doubt if the class names suit `match` although they may mean something else."""
        if match.kind is ScoreKind.BACKGROUND and readings[0].kind is ScoreKind.CLASSES:
            # Only the first name says so, and a real class may be called "void" or "dummy".
            return question_first_score(ScoreKind.BACKGROUND)
        if match.kind is ScoreKind.CLASSES and len(readings) > 1:
            # A single name would suit any YOLOX, whose objectness would pass for that class.
            return question_first_score(ScoreKind.OBJECTNESS)
        is_counted = self._clues.graph.class_count == len(self._names)
        if begins_with_background(self._names) and not (match.first_class or is_counted):
            # If it is no class, then the last score is none either.
            return question_first_name(self._names, match.kind)
        return None

    def _list_readings(self) -> list[Reading]:
        """Return all readings that the file allows, or none if it does not limit the scores."""
        first = self._runs[0]
        if self._column_count == 1:
            return [Reading(ScoreKind.CLASSES, 1)]
        graph = self._clues.graph
        if graph.lacks_objectness and first.count < graph.class_count <= self._score_count:
            return [Reading(ScoreKind.CLASSES, graph.class_count)]  # several layers compute them
        if first.count == 1 and (first.kind.is_score or first.kind is ColumnKind.ONES):
            return self._read_single_score(first, self._runs[1:])
        if first.is_whole_softmax:  # as in SSD
            return [Reading(ScoreKind.BACKGROUND, first.count - 1)]
        if first.kind.is_score and not (first.shares_box_layer and self._in_row):
            return [Reading(ScoreKind.CLASSES, first.count)]  # a branch of their own, as in YOLOv8
        return self._read_shared_layer(first)

    def _read_single_score(
        self, first: ColumnRun, later_runs: Sequence[ColumnRun]
    ) -> list[Reading]:
        """Return the readings of columns of which only the first comes from its layer."""
        one_class = Reading(ScoreKind.CLASSES, 1)
        if not later_runs[0].kind.is_score:
            # YOLOv5-Face has its key points between the objectness and the classes.
            is_split = self._has_anchors and any(run.kind.is_score for run in later_runs)
            return self._read_split_scores(later_runs) if is_split else [one_class]
        # YOLOv6 has ones in the place of an objectness, and YOLOX a layer of its own.
        with_objectness = Reading(ScoreKind.OBJECTNESS, later_runs[0].count)
        if first.kind is ColumnKind.ONES or self._has_anchors:
            return [with_objectness]
        return [one_class] if self._clues.graph.lacks_objectness else [one_class, with_objectness]

    def _read_split_scores(self, later_runs: Sequence[ColumnRun]) -> list[Reading]:
        """Return the reading of scores that end a row, if the names count exactly these."""
        *other_runs, last = later_runs
        is_only_run = not any(run.kind.is_score for run in other_runs)
        if not is_only_run or len(self._names) != last.count:
            return []
        return [Reading(ScoreKind.OBJECTNESS, last.count, gap=sum(run.count for run in other_runs))]

    def _read_shared_layer(self, first: ColumnRun) -> list[Reading]:
        """Return the readings of columns that come from the boxes' layer, or from unknown ones."""
        graph = self._clues.graph
        if graph.lacks_objectness and graph.class_count <= self._score_count:
            return [Reading(ScoreKind.CLASSES, graph.class_count)]
        if self._has_anchors and 0 < graph.class_count < self._score_count:
            return [Reading(ScoreKind.OBJECTNESS, graph.class_count)]
        if self._has_anchors and (first.kind.is_score or len(self._names) == first.count - 1):
            return [Reading(ScoreKind.OBJECTNESS, first.count - 1)]
        if graph.class_count == self._score_count:
            return [Reading(ScoreKind.CLASSES, graph.class_count)]
        return []

    def _match_names(self, reading: Reading, *, is_shown: bool) -> Reading | None:
        """Return `reading` as the class names complete it, or None if they do not suit it."""
        surplus = len(self._names) - reading.class_count
        names_background = begins_with_background(self._names)
        if surplus == 1 and (names_background or reading.kind is ScoreKind.BACKGROUND):
            return reading._replace(first_class=1)
        if surplus or (names_background and (reading.kind is ScoreKind.BACKGROUND or not is_shown)):
            return None
        if names_background and (self._clues.stated.scores or reading.kind) is ScoreKind.CLASSES:
            graph = self._clues.graph
            is_counted = graph.lacks_objectness and graph.class_count == len(self._names)
            is_class = is_counted or self._clues.stated.scores is not None
            return reading if is_class else Reading(ScoreKind.BACKGROUND, len(self._names) - 1, 1)
        return reading

    def _follow_words(self) -> ScoreColumns:
        """Return the reading that ``--box-layout`` states."""
        words = self._clues.stated
        kind = words.scores or (self._readings[-1].kind if self._readings else ScoreKind.CLASSES)
        if self._column_count == 1:
            kind = ScoreKind.CLASSES
        skipped = Reading(kind, 0).skipped
        shown_readings = [reading for reading in self._readings if reading.kind is kind]
        reading = next(iter(shown_readings), Reading(kind, self._score_count - skipped))
        if not reading.class_count and not (words.extras and self._names):
            reason = f"no scores of classes follow its {kind}: write classes in place of {kind}"
            return ScoreColumns(Reading(ScoreKind.CLASSES, 1), Doubt(reason))
        if not self._names:
            doubt = Doubt("how many classes it has", option=_GIVE_NAMES)
            return ScoreColumns(reading, doubt if words.extras else None)
        is_shown = bool(shown_readings) and words.extras is None
        if reading.class_count and (match := self._match_names(reading, is_shown=is_shown)):
            return ScoreColumns(match)
        # The names count the classes if the graph does not, or if the user says that they do.
        first_class = int(begins_with_background(self._names))
        by_names = Reading(kind, len(self._names) - first_class, first_class)
        end = skipped + by_names.class_count
        if end == self._score_count or (end < self._score_count and not self._readings):
            return ScoreColumns(by_names)
        if words.extras is not None and end <= self._column_count:
            return ScoreColumns(by_names)
        return ScoreColumns(Reading(ScoreKind.CLASSES, 1), self._refuse_names(reading))

    def _refuse_names(self, reading: Reading) -> Doubt:
        advice = ""
        if len(self._names) < reading.class_count:
            advice = f"If its last columns are no scores, add {ExtraColumns.EXTRAS} to --box-layout"
        if len(self._names) == reading.class_count - 1 and reading.kind is ScoreKind.CLASSES:
            other_kind = self._other_kind()
            advice = f"If its first score is the {other_kind}, give --box-layout {other_kind}"
        if len(self._names) == self._score_count > reading.skipped + reading.class_count:
            advice = f"If all its scores are of classes, give --box-layout {ScoreKind.CLASSES}"
        return refuse_names(self._names, reading.class_count, advice)

    def _other_kind(self) -> ScoreKind:
        return ScoreKind.OBJECTNESS if self._in_row else ScoreKind.BACKGROUND

    def _leave_open(self) -> ScoreColumns:
        """Return a guess for the metrics, and the question that is open."""
        words = (ScoreKind.CLASSES, self._other_kind())
        name_count = len(self._names)
        if name_count:
            # One more column than names is usually an objectness.
            is_first_other = name_count == self._score_count - 1
            reading = Reading(words[is_first_other], min(name_count, self._score_count))
            return ScoreColumns(reading, question_first_score(words[1]))
        guess = Reading(ScoreKind.CLASSES, self._score_count)
        if self._has_anchors and self._score_count > 1:
            guess = Reading(ScoreKind.OBJECTNESS, self._score_count - 1)
        doubt = Doubt("which of its columns are the scores of classes", words, _GIVE_NAMES)
        return ScoreColumns(self._readings[-1] if self._readings else guess, doubt)
