"""Formats a training's report as text, for terminals, notebooks and web pages.

A window is the stretch of readings that the model sees at once. A doubt is a reason why the
measured figures may not hold on a device. A report's `held_out` says what was kept apart for the
test: whole "groups" (people or machines), whole "files", or "parts" of recordings.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

from tinymlaas.client.reports.report_text import format_3_digits
from tinymlaas.client.reports.tables import ReportTable
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.models.evaluation import Interval
from tinymlaas.contract.models.left_out import format_left_out
from tinymlaas.contract.module.training_report import (
    StreamReport,
    TrainingCandidate,
    TrainingReport,
)
from tinymlaas.data.evaluate.event_classes import is_background_name
from tinymlaas.data.evaluate.text import time_text

_MAX_MATRIX_CLASSES = 20
_MAX_HEADING_CHARS = 8
_SKETCH_WIDTH = 600  # as in templates/recordings.html
_INT16_STEPS = 1 << 15
# The labels of the lines that a terminal shows only with --details.
_DETAIL_LABELS = frozenset(
    {"detector", "weakest", "trained", "input", "figures"}
    | {"worst case", "first call", "energy", "precision"}
)
# The balanced accuracy is hidden if it is less than this below the plain one.
_SIMILAR_ACCURACY = 0.03
# Below this recall, the weakest class is shown even without --details.
_POOR_RECALL = 0.5
# For the reports of earlier versions, which have no `doubt`.
_DOUBTS = {
    "files": "may be lower for other people, machines or days, since none were named",
    "parts": "may be far too good: the test has parts of the recordings that the model learnt from",
}
# A report's `doubt` is in --json and in stored modules, so it is reworded only for display.
_CLEARER_DOUBTS = {
    r"^(?=may |leaves |rests )": "the result ",
    r" at both ends gives the class away$": (
        " at the start and end of a recording is enough to tell the class, and levels can drift"
    ),
    r"since none were named$": "since the recordings are not labelled with these",
}
ONE_CLASS = "anomaly detection, since the recordings for training have only one class"
UNTESTED = "not measured, as --untested asks: nothing shows that the model works"
_NO_BACKGROUND = (
    "the model names one of its classes even when nothing happens; to detect events in a live "
    "signal, use --stream"
)


def describe_doubts(report: TrainingReport) -> tuple[str, ...]:
    """Return each known reason why the figures may not hold on a device, the gravest first."""
    doubts = report.doubts or (report.doubt or _DOUBTS.get(report.held_out, ""),)
    return tuple(_reword_doubt(doubt) for doubt in doubts if doubt)


def _reword_doubt(doubt: str) -> str:
    for pattern, clearer in _CLEARER_DOUBTS.items():
        doubt = re.sub(pattern, clearer, doubt)
    return doubt


def list_training_facts(report: TrainingReport) -> Iterator[tuple[str, str]]:
    """Yield a label and a text for each line on a training, beginning with its verdict."""
    if report.is_anomaly_detector and report.normal is None:
        yield "task", ONE_CLASS
    figures = list(_list_stream_figures(report.stream) if report.stream else _list_figures(report))
    for label, first_figure in [("accuracy", UNTESTED)] if report.untested else figures[:1]:
        yield label, first_figure + format_left_out(report.left_out)
    has_windows = not (report.stream or report.is_table or report.is_regression)
    is_classifier = has_windows and not report.is_anomaly_detector
    lacks_background = is_classifier and not any(map(is_background_name, report.classes))
    if not report.untested:
        yield "tested on", _describe_test(report)
    if (comparison := report.comparison) is not None:
        doubt = "; the test may favour the former module" * comparison.may_favour_former
        yield (
            "compared",
            f"with the former module, on {comparison.basis}: {comparison.figures}{doubt}",
        )
    for doubt in describe_doubts(report):
        yield "unproven", doubt
    if report.record_next:
        yield "record next", report.record_next
    if lacks_background:
        yield "live use", _NO_BACKGROUND
    if report.known_groups is not None:
        test_material = "later recordings of the people or machines that it was trained on"
        yield "known", f"{_describe(report.known_groups)} on {test_material}"
    yield from figures[1:]
    # `weakest_class` is the lowest recall and the name of its class.
    if not report.false_alarms and (weakest := report.weakest_class) and weakest[0] < 1:
        yield "weakest", f"'{weakest[1]}', with a recall of {weakest[0]:.1%}"
    yield "trained", _describe_model(report)
    yield "input", _describe_input(report)
    if has_windows and not lacks_background:
        yield "figures", "are for single windows; to detect events in a live signal, use --stream"


def hide_detail_lines(
    facts: Iterable[tuple[str, str]], report: TrainingReport
) -> list[tuple[str, str]]:
    """Return the lines of a trained module's summary that a terminal shows without --details."""
    hidden = set(_DETAIL_LABELS)
    plain = report.accuracy
    balanced = report.balanced_accuracy
    if report.learnt and plain and balanced and plain.value - balanced.value < _SIMILAR_ACCURACY:
        hidden.add("balanced")
    if (weakest := report.weakest_class) and weakest[0] < _POOR_RECALL:
        hidden.remove("weakest")
    return [(label, text) for label, text in facts if label not in hidden]


def _describe_model(report: TrainingReport) -> str:
    window, axes = (int(str(report.design[name])) for name in ("window", "axes"))
    name = next(
        (candidate.name for candidate in report.candidates if candidate.chosen), "the kept design"
    )
    if report.is_table:
        return f"{name}, on rows of {_format_count(axes, 'column')}"
    span = (
        f" ({format_3_digits(window / report.rate)} s at {report.rate:g} Hz)" if report.rate else ""
    )
    return f"{name}, on windows of {window:,} readings × {axes}{span}"


def _describe_test(report: TrainingReport) -> str:
    groups = _format_count(report.test_groups, report.held_out.removesuffix("s"))
    tested = f"{report.test_windows:,} {'rows' if report.is_table else 'windows'} of {groups}"
    if stream := report.stream:
        lengths = {"recorded": stream.recorded_seconds, "spliced": stream.spliced_seconds}
        played = " and ".join(f"{time_text(x)} of {kind}" for kind, x in lengths.items() if x)
        rest = (
            stream.simulated_seconds and f" ({time_text(stream.simulated_seconds)} simulated rest)"
        )
        tested = f"{played} stream{rest or ''}, from {groups}"
    elif report.is_table and report.test_groups == report.test_windows:
        tested = _format_count(report.test_windows, "row")
    if report.folds:
        order = " by time" if report.by_time else ""
        tested += (
            f", split{order} into {report.folds} parts; each part was tested on a model trained "
            "without it"
        )
    else:
        tested += ", kept out of training"
        tested += " (the latest of each class)" if report.by_time else ""
    if report.ignored_split:
        tested += "; your own split was ignored"
    if report.folds or report.retrained:
        tested += "; the final model was then trained on all data"
    return tested


def _list_figures(report: TrainingReport) -> Iterator[tuple[str, str]]:
    if report.accuracy is not None:
        guess = report.commonest_accuracy
        versus = "" if guess is None else f"; guessing the most common class gives {guess:.1%}"
        yield "accuracy", f"{_describe_with_confidence(report.accuracy)}{versus}"
    if report.balanced_accuracy is not None:
        chance = 1 / max(sum(recall is not None for recall in report.recalls), 1)
        balanced = _describe(report.balanced_accuracy)
        yield "balanced", f"{balanced} if all classes count equally; guessing gives {chance:.1%}"
    if report.mae is not None:
        error = _describe_with_confidence(report.mae, ".4g")
        versus = f"always guessing the median gives {report.median_mae:.4g}"
        yield "MAE", f"{error} is the mean absolute error; {versus}"
    if report.r2 is not None:
        yield "R²", _describe(report.r2, ".3f")
    if report.false_alarms is not None:
        yield "alarms", f"for {_describe(report.false_alarms)} of the normal windows"
        unmeasured_text = (
            "not measured without anomalies: add recordings of faults, and name the good class "
            "with --normal"
        )
        yield "AUC", unmeasured_text if report.auc is None else _describe(report.auc, ".3f")


def _list_stream_figures(stream: StreamReport) -> Iterator[tuple[str, str]]:
    if stream.found is None:
        return
    found_count = sum(counts.found for counts in stream.classes)
    events = _format_count(sum(counts.events for counts in stream.classes), "event")
    yield "found", f"{found_count:,} of {events}: {_describe(stream.found)}"
    alarms = _format_count(sum(counts.false_alarms for counts in stream.classes), "false alarm")
    if (rate := stream.false_alarms_per_hour) is None:
        alarms += "; to measure them per hour, add recordings of background"
    else:
        alarms += f" for {time_text(stream.background_seconds)} of background: "
        alarms += f"{rate.value:,.1f} an hour (at most {rate.high:,.1f})"
    yield "alarms", alarms
    if stream.repeats:
        hits = _format_count(stream.repeats, "further hit")
        yield "repeats", f"{hits} during lasting events; 'detect' counts these as false accepts"
    if stream.delay is not None and stream.delay_after_end is not None:
        order = "before" if stream.delay_after_end < 0 else "after"
        end = f"{time_text(abs(stream.delay_after_end))} {order} its end"
        yield (
            "delay",
            f"a hit typically comes {time_text(stream.delay)} after an event's start, {end}",
        )
    pause = time_text(stream.detector.pause * stream.hop_seconds)
    yield "pause", f"{pause} after each hit, in which no other event is reported"
    hop = format_3_digits(1e3 * stream.hop_seconds)
    yield "detector", f"{stream.detector.text}, as in the header; a hop is {hop} ms"


def _make_event_table(stream: StreamReport) -> ReportTable:
    rows = [
        (x.name, f"{x.events:,}", f"{x.found:,}", f"{x.false_alarms:,}") for x in stream.classes
    ]
    return ReportTable(
        "The held-out stream by class", ("class", "events", "found", "false alarms"), rows
    )


def list_training_tables(report: TrainingReport, board: DeviceProfile | None) -> list[ReportTable]:
    """Return a table of the candidates' scores and costs, and one of the results by class.

    The second is the confusion matrix, or a stream's events and false alarms. The `board`'s clock
    converts cycles to milliseconds. Empty tables are left out.
    """
    if report.untested:
        return []
    hertz = board.clock_hz if board else None
    # Only a regression has a mean absolute error, and only an anomaly detector has false alarms.
    score = "R²" if report.mae else "AUC" if report.false_alarms else "balanced"
    rows = [
        (
            f"{'*' if candidate.chosen else ' '} {candidate.name}",
            f"{candidate.window:,}",
            _describe_score(candidate, ".3f" if report.mae else ".1%"),
            format_3_digits(1e3 * candidate.cycles / hertz) if hertz else "–",
            *(f"{n:,}" for n in (candidate.cycles, candidate.flash_bytes, candidate.ram_bytes)),
        )
        for candidate in report.candidates
    ]
    title = "Candidates: cross-validated scores and estimated needs; * was chosen"
    by_class = _make_confusion_table(report)
    if report.stream is not None:
        title = "Candidates: scores after a short training, and estimated needs; * was chosen"
        score = "F1"
        by_class = _make_event_table(report.stream)
    headings = ("candidate", "window", score, "ms", "cycles", "flash B", "RAM B")
    tables = [ReportTable(title, headings, rows), by_class]
    return [table for table in tables if table.rows]


def list_sketch_lines(sketch: str) -> Iterator[str]:
    """Yield the points of an SVG polyline for each axis of a `sketch`; see `DataPreview`."""
    # Each byte is a height from 0 to 255, and the y axis of SVG points down.
    for heights in map(bytes.fromhex, sketch.split()):
        step = _SKETCH_WIDTH / max(len(heights) - 1, 1)
        yield " ".join(f"{index * step:.0f},{255 - height}" for index, height in enumerate(heights))


def _describe_score(candidate: TrainingCandidate, form: str) -> str:
    if candidate.score is None:
        return "too slow" if candidate.too_slow else "too large"
    return f"{candidate.score:{form}}"


def _make_confusion_table(report: TrainingReport) -> ReportTable:
    width = len(report.classes) if len(report.classes) <= _MAX_MATRIX_CLASSES else 0
    names = list(report.classes)
    answers = names[:width]
    if any(len(answer) > _MAX_HEADING_CHARS for answer in answers):
        answers = [f"#{index}" for index in range(width)]
        names = [f"#{index} {name}" for index, name in enumerate(names)]
    rows = [
        (
            name,
            *(f"{count:,}" for count in counts[:width]),
            "not tested" if recall is None else _describe(recall),
        )
        for name, counts, recall in zip(names, report.confusion, report.recalls, strict=False)
    ]
    title = (
        "Test windows by class (rows) and answer" if width else "--json has the confusion matrix"
    )
    return ReportTable(title, ("class", *answers, "recall"), rows)


def _describe(interval: Interval, form: str = ".1%") -> str:
    return f"{interval.value:{form}} ({interval.low:{form}} to {interval.high:{form}})"


def _describe_with_confidence(interval: Interval, form: str = ".1%") -> str:
    """Describe a summary's first figure, which also explains the brackets of the others."""
    span = f"{interval.low:{form}} to {interval.high:{form}}"
    return f"{interval.value:{form}} ({span}, with 95% confidence)"


def _describe_input(report: TrainingReport) -> str:
    keys = report.design.get("features")
    if not isinstance(keys, dict):
        return "float, in the units of your recordings"
    if (resolution := keys.get("resolution")) is None:
        return "int16 samples of sound"
    steps = [
        float(str(step)) for step in (resolution if isinstance(resolution, list) else [resolution])
    ]
    step_texts = (f"1/{1 / x:.0f}" if x < 1 and (1 / x).is_integer() else f"{x:.6g}" for x in steps)
    ranges = ", ".join(f"±{step * _INT16_STEPS:.4g}" for step in steps)
    return f"int16, in steps of {', '.join(step_texts)} of your recordings' unit, up to {ranges}"


def _format_count(count: int, unit: str) -> str:
    return f"{count:,} {unit}{'s' * (count != 1)}"
