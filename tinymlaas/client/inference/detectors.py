"""Measures a module's event detector on recordings, and chooses its settings.

A hop is the input of one call of a streaming module. A hit is a hop at which the detector fires. A
false accept is a hit that belongs to no labelled event.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from tinymlaas.client.inference import modules
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.front_ends.stream import (
    MAX_SMOOTHED,
    Detector,
    HeaderDetector,
    scores_index,
    seconds_to_hops,
    window_of,
)
from tinymlaas.contract.models.evaluation import MetricName
from tinymlaas.contract.progress import Progress, Silent
from tinymlaas.contract.results.detection import DetectionReport, EventLimit, Origin
from tinymlaas.data.evaluate import tuning
from tinymlaas.data.evaluate.event_classes import DetectorClasses, background_classes
from tinymlaas.data.evaluate.events import EventResults, HitMatcher
from tinymlaas.data.evaluate.hits import SmoothedScores
from tinymlaas.data.evaluate.limits import check_user_limits
from tinymlaas.data.evaluate.text import name_list, time_text
from tinymlaas.data.samples import IndexFile, ModelTensors, Player, find_recordings
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.models.arrays import Array
from tinymlaas.module.archive import Archive
from tinymlaas.module.record import read_record
from tinymlaas.module.verify.replay import archive_run, detection
from tinymlaas.module.verify.replay.long_runs import choose_fast_runner
from tinymlaas.module.verify.run_job import RunResult
from tinymlaas.sandbox.configuration import configure_sandbox
from tinymlaas.system.settings import from_environment

_PROGRESS_NAME = "detector"
_DEFAULT_THRESHOLD = 0.5
# The default of the tolerance and of the pause, unless the window is longer.
_DEFAULT_SECONDS = 1.0
_MAX_TOLERANCE_SECONDS = 600.0


@dataclass(frozen=True)
class DetectorRequest:
    """The recordings, limits and settings with which `evaluate_detector` evaluates a detector.

    Attributes:
        recordings: Files or folders, or logs in memory.
        events: A table of the events in all recordings.
        limits: The limits on misses, false accepts and delay.
        threshold: The score from which the detector fires.
        smooth: The hops over which the scores are averaged.
        pause: The hops after a hit in which there is no other.
        ignore: The classes that do not trigger the detector.
        positive: The labels or folder names that mark events.
        tolerance: The seconds after an event's end for which a hit is still right.
        simulate: Whether the module has to run in the simulator.
        columns: The columns of a log that the model takes.
        known_headings: The column headings that the module's record has.
        label_column: The column of a log with the labels.
        index: The table of the takes in the recordings.
        group_column: The column of a log that tells its recordings apart.
        file_pattern: Selects and labels the files of a folder.
        average_channels: Whether to average channels that may be a sensor's axes.
    """

    recordings: Sequence[Path | UserFile]
    events: Path | None = None
    limits: Sequence[EventLimit] = ()
    threshold: float | None = None
    smooth: int | None = None
    pause: int | None = None
    ignore: Sequence[str] | None = None
    positive: Sequence[str] = ()
    tolerance: float | None = None
    simulate: bool = False
    columns: Sequence[str] | None = None
    known_headings: tuple[str, ...] = ()
    label_column: str | None = None
    index: IndexFile | None = None
    group_column: str | None = None
    file_pattern: str | None = None
    average_channels: bool = False

    @property
    def should_tune_settings(self) -> bool:
        """Whether to search for settings: false accepts are limited, and no threshold is given."""
        limited = any(limit.name is MetricName.FALSE_ACCEPTS for limit in self.limits)
        return limited and self.threshold is None


def measure_detector(
    archive: Archive, request: DetectorRequest, progress: Progress
) -> DetectionReport:
    """Play the recordings through the verified module `archive`, and count its misses and hits.

    See `evaluate_detector` for the request and the errors.
    """
    with ExitStack() as cleanup:
        return _measure(archive, request, progress, cleanup)[0]


def measure_events(archive: Archive, code: Archive, request: DetectorRequest) -> EventResults:
    """Return what the updatable module `code` makes of each event, with `archive`'s weights."""
    with ExitStack() as cleanup:
        return _measure(archive, request, Silent(), cleanup, code)[1]


def _measure(
    archive: Archive,
    request: DetectorRequest,
    progress: Progress,
    cleanup: ExitStack,
    code: Archive | None = None,
) -> tuple[DetectionReport, EventResults]:
    """Do the work of `measure_detector`; unpacked recordings last until `cleanup` is closed."""
    configure_sandbox()
    manifest = archive.manifest
    remarks = list[str]()
    tensors, score_output = _find_scores(archive, request)
    spec = tensors.outputs[score_output]
    header = read_record(archive).detector
    folder_classes = () if request.positive else tensors.classes
    recordings = find_recordings(
        request.recordings,
        request.events,
        remarks,
        folder_classes,
        cleanup,
        request.index,
        request.file_pattern,
    )
    player = Player(manifest, tensors, recordings)
    window = window_of(manifest.stream, manifest.front_end)
    hop_seconds = player.hop_seconds
    filling_hops = window.hops - 1 if window else 0
    window_seconds = (filling_hops + 1) * hop_seconds
    default_seconds = max(_DEFAULT_SECONDS, window_seconds)
    tolerance = _choose_tolerance(request.tolerance, default_seconds)
    ignore = _ignored_classes(request, header, spec.size, tensors.classes, remarks)
    detector = _resolve_detector_settings(
        request, header, ignore, seconds_to_hops(default_seconds, hop_seconds)
    )
    # This is called only to refuse invalid ignored classes.
    detector.mask(spec.size, tensors.classes)
    classes = DetectorClasses(
        spec.size, tensors.classes, detector.ignored(spec.size, tensors.classes)
    )
    progress.stage(_PROGRESS_NAME, "reading the labels")
    row_labels, folder_labels = player.labels()
    marks = {mark.label for source in recordings for mark in source.marks}
    label_classes, assumptions = classes.map_labels_to_classes(
        marks, folder_labels, request.positive, row_labels
    )
    # A log's row with an empty label lies between events, unlike a mark without a label.
    row_classes = label_classes | {"": None}

    # Clips are padded: before, until window and smoothing are full, and after, for the tolerance.
    lead_hops = filling_hops + max(MAX_SMOOTHED, detector.smooth) - 1
    tail_hops = seconds_to_hops(tolerance, hop_seconds)
    total = player.estimate_hop_count(lead_hops, tail_hops)

    def advanced(_: int, hops: int) -> None:
        share = f"{min(hops / total, 1):.0%}" if total else f"file {len(player.marked):,}"
        progress.stage(_PROGRESS_NAME, f"playing: {share} of {len(recordings):,} recordings")

    progress.stage(_PROGRESS_NAME, "preparing the module")
    runner, runner_description = choose_fast_runner(
        archive,
        from_environment().toolchain_cache,
        modules.installed_compiler,
        simulate=request.simulate,
        code=code,
    )
    calls = player.calls(label_classes, row_classes, lead_hops, tail_hops, resumes=runner.resumes)
    values, machine = _collect_scores(runner.run_in_pieces(calls, advanced), score_output)
    scores = dataclasses.replace(
        detection.as_scores(values, manifest, player.starts),
        leads=np.array(player.leads),
    )
    # A model with a single score hits with output index 0, but labels its events 1. Either number
    # would confuse, so such hits are named after the last class, or "event".
    names = (tensors.classes[-1:] or ("event",)) if spec.size == 1 else tensors.classes
    matcher = HitMatcher(player.marked, scores, hop_seconds, tolerance, spec.name, names)
    if request.should_tune_settings:
        best_settings = _tune_settings(
            matcher, request, list(classes.ignored), window_seconds, progress
        )
        detector = detector.model_copy(update=best_settings._asdict())
    progress.stage(_PROGRESS_NAME, "counting")
    smoothed = SmoothedScores(scores, detector.smooth, list(classes.ignored))
    tally = matcher.match_hits(smoothed, smoothed.find_hits(detector.threshold, detector.pause))
    evaluation = matcher.evaluation(tally)
    judgement = check_user_limits(evaluation, request.limits)
    report = DetectionReport(
        files=len({recording.path for recording in recordings}),
        events=len(matcher),
        seconds=sum(file.seconds for file in player.marked),
        background_seconds=matcher.background,
        hop_seconds=hop_seconds,
        tolerance=tolerance,
        machine=runner_description or machine,
        detector=Detector(**dict(detector)),
        origin=_settings_origin(request, header),
        evaluation=evaluation,
        point=matcher.point_at(detector.threshold, tally),
        thresholds=tuple(
            matcher.point_at(
                threshold,
                matcher.match_hits(smoothed, smoothed.find_hits(threshold, detector.pause)),
            )
            for threshold in sorted({*tuning.candidate_thresholds(scores), detector.threshold})
        ),
        wrong_hits=tuple(matcher.list_false_accepts(smoothed, tally)),
        missed=tuple(matcher.list_missed_events(smoothed, tally)),
        broken=judgement.broken,
        doubts=judgement.doubts,
    )
    progress.end(_PROGRESS_NAME, "done")
    remarks += [*player.remarks, *assumptions, *_warnings(report)]
    report = _fail_if_all_events_missed(report.model_copy(update={"remarks": tuple(remarks)}))
    return report, matcher.list_results(smoothed, tally)


def _find_scores(archive: Archive, request: DetectorRequest) -> tuple[ModelTensors, int]:
    """Return the module's inputs and outputs, and the number of the output with class scores."""
    tensors = (
        archive_run.get_io_tensors(archive)
        .with_columns(
            request.columns, request.known_headings or read_record(archive).known_headings
        )
        .with_sensor(
            Sensor(
                label=request.label_column,
                group=request.group_column,
                averages_channels=request.average_channels,
            )
        )
    )
    number = scores_index(tensors.outputs)
    if not archive.manifest.is_streaming or number is None:
        raise UsageError(
            "the module has no detector. That needs an output of class scores, and --stream, "
            "--state or continuous --features when it is compiled"
        )
    return tensors, number


def _choose_tolerance(requested: float | None, default: float) -> float:
    """Return the seconds by which a hit may follow its event."""
    tolerance = default if requested is None else requested
    if tolerance > max(_MAX_TOLERANCE_SECONDS, default):
        raise UsageError(
            f"--tolerance is at most {_MAX_TOLERANCE_SECONDS:g} s: allow less delay after an event"
        )
    return tolerance


def _collect_scores(runs: Iterable[RunResult], output: int) -> tuple[Array, str]:
    """Return one `output` of all `runs` as [hops, classes], and the machine that has run them."""
    pieces = []
    machine = ""
    for run in runs:
        pieces.append(np.stack([outputs[output].ravel() for outputs in run.outputs]))
        machine = f"{run.machine} ({run.level})"
    return np.concatenate(pieces), machine


def _ignored_classes(
    request: DetectorRequest,
    header: Detector | None,
    count: int,
    names: Sequence[str],
    remarks: list[str],
) -> tuple[str, ...]:
    """Return the classes that the detector ignores.

    They come from the request, or else from the module's `header`, or else they are those of the
    `count` classes whose `names` mean background. In the last case a note is appended to `remarks`.
    """
    if request.ignore is not None:
        return tuple(filter(None, request.ignore))
    if header is not None:
        return header.ignore
    background_names = background_classes(count, names)
    if background_names:
        remarks.append(
            f"the background class {name_list(background_names)} is ignored; "
            "to change that, use --ignore"
        )
    elif count > 1:
        remarks.append(
            "every class can trigger the detector: name those that mean background with --ignore"
        )
    return background_names


def _resolve_detector_settings(
    request: DetectorRequest, header: Detector | None, ignore: tuple[str, ...], pause: int
) -> Detector:
    """Return the detector's settings, each from the request, or else the `header`, or its default.

    `pause` is the default pause, in hops.

    Raises:
        UsageError: a setting is out of range.
    """
    settings = dict(header or Detector(threshold=_DEFAULT_THRESHOLD, pause=pause))
    requested_settings = {
        "threshold": request.threshold,
        "smooth": request.smooth,
        "pause": request.pause,
    }
    settings |= {name: value for name, value in requested_settings.items() if value is not None}
    try:
        return HeaderDetector.model_validate(settings | {"ignore": ignore})
    except ValueError:
        raise UsageError(
            "--threshold is a score such as 0.8, --smooth is 1 to 1,024 hops, --pause is a number "
            "of hops, and --ignore names up to 32 classes. Correct the option that differs"
        ) from None


def _settings_origin(request: DetectorRequest, header: Detector | None) -> Origin:
    if request.should_tune_settings:
        return Origin.CHOSEN
    if (request.threshold, request.smooth, request.pause, request.ignore) != (None,) * 4:
        return Origin.GIVEN
    return Origin.DEFAULT if header is None else Origin.HEADER


def _tune_settings(
    matcher: HitMatcher,
    request: DetectorRequest,
    ignored: list[int],
    window: float,
    progress: Progress,
) -> tuning.DetectorTuning:
    if not len(matcher) or matcher.background_hours is None:
        missing_part = "background" if len(matcher) else "events"
        raise UsageError(
            f"choosing a threshold needs both events and background, and the recordings have no "
            f"{missing_part}: add some, or give --threshold"
        )
    hop = matcher.hop_seconds
    return tuning.choose_detector_settings(
        matcher,
        request.limits,
        ignored,
        tuning.candidate_smoothing_lengths(hop) if request.smooth is None else [request.smooth],
        tuning.candidate_pauses(hop, window) if request.pause is None else [request.pause],
        lambda smooth: progress.stage(_PROGRESS_NAME, f"trying thresholds with --smooth {smooth}"),
    )


def _warnings(report: DetectionReport) -> Iterator[str]:
    """Yield notes on what could not be measured, and on what makes the figures too optimistic."""
    if not report.events:
        yield (
            "the recordings have no events, so misses are not measured: add a folder of clips "
            "that is named after a class, or a label file"
        )
    if report.point.per_hour is None:
        yield "false accepts per hour are not measured: add recordings without events"
    if early := sum(miss.score is None for miss in report.missed):
        yield (
            f"{early:,} events could not be detected. They end before the window and the smoothing "
            "have filled, or no inference falls within the event or its --tolerance"
        )
    if report.origin is Origin.CHOSEN:
        yield (
            f"the settings were chosen on these {time_text(report.seconds)}, so the figures are "
            "optimistic: confirm them on other recordings"
        )


def _fail_if_all_events_missed(report: DetectionReport) -> DetectionReport:
    """Fail the report if the chosen settings miss every event.

    A threshold that is never reached meets any limit on false accepts, so it would pass otherwise.
    """
    if report.origin is not Origin.CHOSEN or report.point.misses < report.events:
        return report
    deaf = "no settings find any event within the limit on false accepts"
    return report.model_copy(update={"broken": (deaf, *report.broken)})
