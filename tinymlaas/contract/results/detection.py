"""Defines what `tinymlaas detect` reports: misses, false accepts and delay of a detector.

A *hit* is an event that the detector reports, and a *false accept* is a wrong hit. A *hop* is the
new input of one inference. *Background* is the time outside the labelled events.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import Annotated

from pydantic import Field

from tinymlaas.contract import quantities
from tinymlaas.contract.base import Model
from tinymlaas.contract.coded_model import CodedModel, Sentences
from tinymlaas.contract.front_ends.stream import Detector
from tinymlaas.contract.models.evaluation import Evaluation, MetricLimit, MetricName


class EventLimit(MetricLimit):
    """A limit on an event detector: `misses` (share), `false-accepts` (per hour) or `delay` (s)."""

    bound: Annotated[float, Field(ge=0, allow_inf_nan=False)]


class Mistake(StrEnum):
    """What a detector did wrong.

    missed: an event had no hit. spurious: a hit belongs to no event. wrong-class: a hit came during
    an event of another class. repeated: a hit came for an event that had one already.
    """

    MISSED = "missed"
    SPURIOUS = "spurious"
    WRONG_CLASS = "wrong-class"
    REPEATED = "repeated"


class Finding(Model):
    """An event detector's wrong hit or missed event, `seconds` into the recording `file`.

    For a hit, that time is the end of its hop, and `score` is its mean score. For an event, it is
    the event's start, and `score` is the highest mean score of its class while it could be hit.
    """

    kind: Mistake
    file: str
    seconds: float
    class_number: int
    name: str | None = None
    score: float | None = None


class OperatingPoint(Model):
    """An event detector's misses, false accepts and delay at one score `threshold`.

    `per_hour` are the false accepts per hour of background, and `per_hour_at_most` is their upper
    bound at 95% confidence; both are None without background. `delay` is the median of the seconds
    from an event's start to its hit, `delay_after_end` that from its end; None if no event was hit.
    """

    threshold: float
    misses: int
    false_accepts: int
    per_hour: float | None
    per_hour_at_most: float | None
    delay: float | None
    delay_after_end: float | None


class Origin(StrEnum):
    """Where a detector's settings come from."""

    GIVEN = "given"
    CHOSEN = "chosen"
    HEADER = "header"
    DEFAULT = "default"


class DetectionReport(CodedModel):
    """The output of `tinymlaas detect --json`: how well an event detector did on recordings.

    The `files` last for `seconds`, of which `background_seconds` lie outside the `events`. A hit is
    right from an event's start until `tolerance` seconds after its end. `machine` says what has
    computed the scores.

    `evaluation`, `point`, `wrong_hits` and `missed` are for the `detector`; the two lists have its
    first 10,000 mistakes each. `thresholds` are for other thresholds, with the same smoothing and
    pause. `broken` has a line for each limit that is not met, and `doubts` for each that the
    recordings are too short to confirm. `written` is the module that has the settings in its
    header, if one was asked for.
    """

    DEFAULT_CODE = "run-note"

    # The number of recordings.
    files: int
    # The number of labelled events in them.
    events: int
    # The length of all recordings.
    seconds: float
    # The part of that outside the events.
    background_seconds: float
    # The time from one inference to the next.
    hop_seconds: float
    # The seconds after an event's end for which a hit is still right.
    tolerance: float
    # What has computed the scores.
    machine: str
    # The settings that were evaluated.
    detector: Detector
    # Where these come from.
    origin: Origin
    # The metrics with these settings.
    evaluation: Evaluation
    # The misses, false accepts and delay with these settings.
    point: OperatingPoint
    # The same for other thresholds.
    thresholds: tuple[OperatingPoint, ...]
    # The first 10,000 false accepts.
    wrong_hits: tuple[Finding, ...]
    # The first 10,000 missed events.
    missed: tuple[Finding, ...]
    # A line for each limit that is not met.
    broken: Sentences = ()
    # A line for each limit that the recordings are too short to confirm.
    doubts: Sentences = ()
    # Lines for the user.
    remarks: Sentences = ()
    # The path of the module with the settings in its header, if one was asked for.
    written: str | None = None


def parse_event_limits(value: object) -> tuple[EventLimit, ...]:
    """Read limits from a mapping, or from one or several texts such as ``false-accepts=0.5/h``.

    Raises:
        ValueError: one is malformed; says how to write it.
    """
    if isinstance(value, Mapping):
        pairs = list(value.items())
    else:
        texts = value if isinstance(value, list | tuple) else [value]
        pairs = [str(text).rpartition("=")[::2] for text in texts if text is not None]
    return tuple(_parse_event_limit(str(subject), bound) for subject, bound in pairs)


def _parse_event_limit(subject: str, bound: object) -> EventLimit:
    written, colon, part = (piece.strip() for piece in subject.partition(":"))
    name = written.lower().replace("_", "-")
    if name == MetricName.MISSES and (not colon or 0 < len(part) <= 256):
        if (share := quantities.parse_share(bound)) > 1:
            raise ValueError("write the misses as a share of the events, as in misses=5%")
        return EventLimit(name=MetricName.MISSES, part=part or None, bound=share)
    if name == MetricName.FALSE_ACCEPTS and not colon:
        return EventLimit(name=MetricName.FALSE_ACCEPTS, bound=quantities.parse_hourly_rate(bound))
    if name == MetricName.DELAY and not colon:
        return EventLimit(name=MetricName.DELAY, bound=quantities.parse_seconds(bound))
    raise ValueError("write false-accepts=0.5/h, misses=5%, misses:CLASS=5% or delay=800ms")
