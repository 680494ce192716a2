"""Defines the report of `tinymlaas train`. A module's record has it without the user's data.

A *take* is one recording of one class, and *rest* is an idle sensor's signal. A *group* is the
person, machine or file that recordings come from. A *window* is the readings of one inference.
"""

from __future__ import annotations

import re
from typing import Annotated, Any, Literal

from pydantic import Field, JsonValue

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.front_ends.sensor import KnownRecordings, KnownRows, TrainedWindows
from tinymlaas.contract.front_ends.stream import HeaderDetector
from tinymlaas.contract.models.evaluation import Interval
from tinymlaas.contract.models.left_out import LeftOut
from tinymlaas.contract.module.retraining_comparison import FormerComparison

# A small drawing of a recording, as hexadecimal bytes; see `DataPreview`.
_Sketch = Annotated[str, Field(pattern=r"^([0-9a-f]{2} ?)*$")]

MAX_FALSE_ALARMS = 0.5
"""An anomaly detector is rejected if at least this share of its normal test windows alarm."""
NORMAL_CLASS = "normal"
ANOMALY_CLASS = "anomaly"
"""The two classes of every trained anomaly detector, whatever the user calls them."""
SHARED_GROUPS_DOUBT = "may be too good: some groups are in both training and test"
# The same doubt from workers before 0.6.0, which named the groups.
_NAMED_GROUPS_DOUBT = re.compile(r"may be too good: .* are in both training and test", re.DOTALL)
# The fields of a `TrainingReport` that do not come from its test.
_ABOUT_MODEL = (
    *("training_windows", "training_groups", "classes", "design", "rate", "resolution", "columns"),
    *("normal", "rms", "padding", "regression", "whole_takes", "left_out", "trained_on", "preview"),
    *("ignored_split", "trained_rows", "only_class"),
)
_NO_STREAM_FIGURES = {"classes": (), "found": None, "false_alarms_per_hour": None, "repeats": 0}
_NO_STREAM_FIGURES |= {"delay": None, "delay_after_end": None}


class TrainingCandidate(Model):
    """A model that the search tried, with its estimated needs on the board.

    `score` is its balanced accuracy in cross-validation, or for a detector the AUC against
    distorted normal windows. For a stream it is the F1 score of the events, for a regression R².
    It is None if the candidate does not fit the limits, or the training is untested. With
    `too_slow`, only its time does not fit.
    """

    # The model's name for people.
    name: str
    # The readings that one inference takes.
    window: int
    # Its balanced accuracy, AUC, F1 or R²; None if it does not fit the limits.
    score: float | None
    # The estimated cycles of one inference.
    cycles: int
    # The estimated flash.
    flash_bytes: int
    # The estimated RAM.
    ram_bytes: int
    # Whether the search has chosen it.
    chosen: bool = False
    # Whether only its time breaks the limits.
    too_slow: bool = omittable(False)


class EventCounts(Model):
    """How many `events` of one class a stream had, how many were `found`, and the wrong hits."""

    name: str
    events: int
    found: int
    false_alarms: int


class StreamReport(Model):
    """How a trained detector does on held-out streams.

    Attributes:
        hop: The steps of time that a call takes: readings, or frames of features.
        hop_seconds: The time between two calls.
        detector: The settings in the module's header, with which all figures were measured.
        background: The classes that the user has named as no events.
        recorded_seconds: The length of the streams that were played as they were recorded.
        spliced_seconds: The length of those that were joined from takes.
        simulated_seconds: The rest that was generated between takes; a part of the spliced time.
        background_seconds: The recorded time outside the events, without simulated rest.
        classes: The counts for each class of events.
        found: The share of the events that were found; None if the detector is untested.
        false_alarms_per_hour: For each hour of that background; None if there is none.
        repeats: Further hits during events that outlast the window. They are no false alarms.
        delay: The median of the seconds from an event's start to its hit.
        delay_after_end: The same from its end; negative if the hit comes before that.
    """

    hop: int
    hop_seconds: float
    detector: HeaderDetector
    background: tuple[str, ...] = ()
    recorded_seconds: float
    spliced_seconds: float
    simulated_seconds: float
    background_seconds: float
    classes: tuple[EventCounts, ...]
    found: Interval | None
    false_alarms_per_hour: Interval | None
    repeats: int
    delay: float | None = omittable(None)
    delay_after_end: float | None = omittable(None)


class ClassPreview(Model):
    """How many `recordings` a class has, and `sketches` of a few. Its `name` may be empty."""

    name: str
    recordings: int
    sketches: tuple[_Sketch, ...] = ()


class Mistake(Model):
    """A test window from `file`, whose class is `label`, and for which the model gave `answer`.

    A signal has a `sketch`, and a table the first values of its `row`.
    """

    file: str
    label: str
    answer: str
    sketch: _Sketch | None = None
    row: str = ""


class DataPreview(Model):
    """Up to 40 `classes` of the recordings, and the model's six worst `mistakes`.

    A sketch has a word for each of the first three axes, with up to 40 heights as hexadecimal
    bytes. An axis has the same scale in all sketches. That of a sound shows its loudness.
    """

    classes: tuple[ClassPreview, ...]
    mistakes: tuple[Mistake, ...] = ()


class TrainingReport(Model):
    """A trained model's results on groups held out from both training and model selection.

    - `candidates`: all models tried, fastest first.
    - `learnt`: the figures show that the model beats guessing.
    - `balanced_accuracy`: the mean of the `recalls`. An untested class's recall is None.
    - `commonest_accuracy`: the `accuracy` of always answering the commonest class.
    - `confusion`: test windows by true class (rows) and answer (columns).
    - `false_alarms`, `auc`: an anomaly detector's figures. `auc` needs anomalies to test with;
      `normal` then names the normal class.
    - `only_class`: the class of recordings that had no other, and so gave an anomaly detector.
    - `stream`: an event detector's only figures. Its window counts are hops.
    - `design`: everything that decides the module's code.
    - `rate`: the recordings' readings a second.
    - `resolution`: the real value of one integer step.
    - `columns`, `rms`: each axis's heading and root mean square.
    - `held_out`: what the test used: named groups, files, or parts of a class's only group.
    - `by_time`: the test had each class's latest recordings, or with `folds` successive ones.
    - `regression`: the predicted column, scored by `r2` and the mean absolute error `mae`.
    - `median_mae`: the error of always answering the median.
    - `folds`: if set, the figures come from nested cross-validation with this many folds, and the
      delivered model was trained on all groups.
    - `retrained`: after its test, the delivered model learnt from the held-out groups too.
    - `known_groups`: the accuracy, or the share of events found, on later recordings of the named
      groups that a model has learnt from.
    - `doubt`: the main reason why the figures may not hold on a device.
    - `doubts`: all such reasons, beginning with `doubt`. An old report may lack it.
    - `record_next`: the recordings that would help most.
    - `padding`: what fills a window after a short recording: zeros, or the last reading.
    - `whole_takes`: short takes were trained and tested with simulated rest around them.
    - `comparison`: how it did beside the module that it is to replace (``--for``).
    - `trained_on`: fingerprints of its recordings outside a test split, by which a later test
      tells the new ones. Reports before 0.8.0 have none.
    - `trained_rows`: the same for a table, by runs of rows. Reports before 0.9.0 have none.
    - `left_out`: what the user gave, and neither the training nor the test has used.
    - `ignored_split`: the user's own split into training and test did not count.
    - `untested`: the user has asked for no test, so there are no figures, and `learnt` is false.
    - `preview`: a little of the user's data. Only a job's result has it, and some old modules.
    """

    candidates: tuple[TrainingCandidate, ...]
    training_windows: int
    training_groups: int
    test_windows: int
    test_groups: int
    learnt: bool
    accuracy: Interval | None = None
    balanced_accuracy: Interval | None = None
    commonest_accuracy: float | None = None
    recalls: tuple[Interval | None, ...] = ()
    confusion: tuple[tuple[int, ...], ...] = ()
    false_alarms: Interval | None = None
    auc: Interval | None = None
    classes: tuple[str, ...] = ()
    design: dict[str, JsonValue] = {}
    rate: float | None = None
    resolution: float | None = omittable(None)
    columns: tuple[str, ...] = omittable(())
    normal: str | None = omittable(None)
    rms: tuple[float, ...] = omittable(())
    held_out: Literal["groups", "files", "parts"] = omittable("groups")
    stream: StreamReport | None = omittable(None)
    folds: int = omittable(0)
    padding: Literal["zeros", "last"] = omittable("zeros")
    regression: str | None = omittable(None)
    r2: Interval | None = omittable(None)
    mae: Interval | None = omittable(None)
    median_mae: float | None = omittable(None)
    by_time: bool = omittable(False)
    whole_takes: bool = omittable(False)
    retrained: bool = omittable(False)
    known_groups: Interval | None = omittable(None)
    doubt: str = omittable("")
    doubts: tuple[str, ...] = omittable(())
    record_next: str = omittable("")
    comparison: FormerComparison | None = omittable(None)
    trained_on: str = omittable("")
    trained_rows: KnownRows | None = omittable(None)
    left_out: LeftOut | None = omittable(None)
    ignored_split: bool = omittable(False)
    untested: bool = omittable(False)
    only_class: str | None = omittable(None)
    preview: DataPreview | None = omittable(None)

    def without_user_data(self) -> TrainingReport:
        """Return the report for a module's record, with no reading, and no name from the data."""
        doubt = SHARED_GROUPS_DOUBT if _NAMED_GROUPS_DOUBT.fullmatch(self.doubt) else self.doubt
        counts = self.left_out.model_copy(update={"classes": ()}) if self.left_out else None
        return self.model_copy(update={"preview": None, "doubt": doubt, "left_out": counts or None})

    def without_figures(self) -> TrainingReport:
        """Return the report of an untested model. The search's scores rest on the same data."""
        stream = self.stream and self.stream.model_copy(update=_NO_STREAM_FIGURES)
        candidates = (x.model_copy(update={"score": None}) for x in self.candidates if x.chosen)
        model_fields = {name: getattr(self, name) for name in _ABOUT_MODEL}
        return TrainingReport(
            **model_fields,
            candidates=tuple(candidates),
            stream=stream,
            test_windows=0,
            test_groups=0,
            learnt=False,
            untested=True,
            record_next="takes that are no copies of others, to test the module on them",
        )

    @property
    def is_regression(self) -> bool:
        """Whether the model predicts a value."""
        return self.mae is not None or self.regression is not None

    @property
    def is_anomaly_detector(self) -> bool:
        """Whether the model has learnt only what is normal."""
        has_one_score = self.design.get("outputs") == 1 and not self.is_regression
        return self.false_alarms is not None or has_one_score

    @property
    def is_window_classifier(self) -> bool:
        """Whether the model gives each window, or each row of a table, one of several classes."""
        return not (self.stream or self.is_regression or self.is_anomaly_detector)

    @property
    def weakest_class(self) -> tuple[float, str] | None:
        """The lowest recall and the name of its class; None if no class was tested."""
        recalls = [
            (x.value, name) for x, name in zip(self.recalls, self.classes, strict=False) if x
        ]
        if self.stream is not None:
            recalls = [(x.found / x.events, x.name) for x in self.stream.classes if x.events]
        return min(recalls, default=None)

    @property
    def windows(self) -> TrainedWindows | None:
        """How recordings are cut and labelled for the model; None for a table's rows."""
        if self.is_table:
            return None
        if self.stream:
            return TrainedWindows()
        is_raw = self.design.get("features") is None
        # As in training, less than half a window is an aborted take. Padding would seem an anomaly.
        is_padded = self.padding == "last" and not self.is_anomaly_detector
        min_take_share = 0 if self.whole_takes else 0.5 if is_padded else 1
        rate = self.rate if is_raw else None
        normal_class = self.normal or self.only_class or NORMAL_CLASS
        return TrainedWindows(
            is_raw=is_raw,
            rate=rate,
            min_take_share=min_take_share,
            normal_class=normal_class if self.is_anomaly_detector else None,
        )

    @property
    def known_recordings(self) -> KnownRecordings | None:
        """What the model has learnt from, and how that was read; None if it is not recorded."""
        if not (self.trained_on or self.trained_rows):
            return None
        fields = {
            "fingerprints": self.trained_on,
            "rate": self.rate,
            "rows": self.trained_rows,
            "columns": self.columns,
            "axes": self.design.get("axes"),
            "regression": self.regression,
        }
        return KnownRecordings.model_validate(fields)

    @property
    def feature_keys(self) -> dict[str, Any] | None:
        """The settings of the model's front end, if it has one."""
        keys = self.design.get("features")
        return with_layout(keys) if isinstance(keys, dict) else None

    @property
    def is_table(self) -> bool:
        """Whether the model takes one row of a table, and not a window."""
        return self.design.get("window") == 1


def with_layout(feature_keys: dict[str, Any]) -> dict[str, Any]:
    """Add the layout of all trained models to their keys, since frames may be as many as bands."""
    return feature_keys | {"layout": "frames-first"} if "bands" in feature_keys else feature_keys
