"""Evaluates a module's event detector on recordings, tunes it, and builds in the new settings."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from os import PathLike
from pathlib import Path

from tinymlaas.client.delivery.module_files import check_file, write_module
from tinymlaas.client.inference import modules
from tinymlaas.client.inference.detectors import DetectorRequest, measure_detector
from tinymlaas.client.orders.data_set_summary import load_index
from tinymlaas.contract.front_ends.stream import (
    Detector,
    HeaderDetector,
    scores_index,
)
from tinymlaas.contract.progress import Progress, Silent
from tinymlaas.contract.python_interface import python_interface
from tinymlaas.contract.quantities import parse, parse_seconds
from tinymlaas.contract.requests.options import Options, Samples
from tinymlaas.contract.results.detection import (
    DetectionReport,
    parse_event_limits,
)
from tinymlaas.data.samples import pack_samples
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.module.record import read_record
from tinymlaas.module.verify.replay import archive_run
from tinymlaas.system.sandbox_choice import takes_choice

_OTHER_CODE = (
    "the new module has other code than the one that was measured, since tinymlaas or a compiler "
    "has changed: measure it again"
)


@python_interface
@takes_choice
def evaluate_detector(
    module: Path | str,
    recordings: Sequence[Path | str] | Path | str | Samples,
    *,
    events: Path | str | None = None,
    limits: Mapping[str, float | str] | Sequence[str] | str | None = None,
    threshold: float | None = None,
    smooth: int | None = None,
    pause: int | None = None,
    ignore: Sequence[str] | str | None = None,
    positive: Sequence[str] | str = (),
    tolerance: float | str | None = None,
    simulate: bool = False,
    columns: Sequence[str | int] | str | None = None,
    label_column: str | int | None = None,
    output: Path | str | None = None,
    model: Path | str | None = None,
    calibration: Path | str | None = None,
    key: Path | None = None,
    progress: Progress | None = None,
    sandbox: bool | None = None,
    index: Path | str | None = None,
    group_column: str | int | None = None,
    file_pattern: str | None = None,
    average_channels: bool = False,
) -> DetectionReport:
    """Measure a stream detector's misses, false accepts and delay; see docs/models/detectors.md.

    `recordings` are files or folders, or logs in memory as `run_samples` takes them, and
    `sandbox` is as for `compile`.
    Their events are in label files beside them, in the file `events` or the `index`, or are the
    takes that are labelled with a class or match `positive`. A hit is
    right until `tolerance` seconds after an event's end.

    `limits` are such as ``{"false-accepts": "0.5/h", "misses": "5%"}``. With one on false accepts
    and no `threshold`, the settings that are not given are chosen. Otherwise they are those in the
    module's header. If all limits are met, the module is built again with the settings in its
    header and written to `output`; that needs its `model` if the store does not have it, and
    then also the `calibration` samples with which that was quantised.

    Raises:
        UsageError: the module has no detector, or the recordings or labels do not go with it.
        VerificationError: the module does not verify.
    """
    reading = Options(columns=columns, label_column=label_column, group_column=group_column)
    reading = replace(reading, file_pattern=file_pattern).checked()
    request = DetectorRequest(
        _to_paths_and_files(recordings),
        None if events is None else Path(events),
        parse(parse_event_limits, limits, "--limit"),
        threshold,
        smooth,
        pause,
        [ignore] if isinstance(ignore, str) else ignore,
        [positive] if isinstance(positive, str) else positive,
        None if tolerance is None else parse(parse_seconds, tolerance, "--tolerance"),
        simulate,
        reading["columns"],
        label_column=reading["label_column"],
        group_column=reading["group_column"],
        file_pattern=reading.file_pattern,
        average_channels=average_channels,
        index=load_index(index),
    )
    progress = progress or Silent()
    if output is not None:
        check_file(Path(output), (module, model, calibration, index, *request.recordings))
    checked = modules.verify(Path(module), key)
    request = replace(
        request, known_headings=read_record(checked.archive, Path(module)).known_headings
    )
    if output is None:
        return measure_detector(checked.archive, request, progress)
    from tinymlaas.client.audit.rebuild import module_rebuild
    from tinymlaas.client.audit.rebuild.model_origin import GivenFiles

    source_files = GivenFiles(
        Path(model) if model else None, Path(calibration) if calibration else None
    )
    # Without the model nothing can be rebuilt, so refuse that before the long measurement.
    source = module_rebuild.require_built_model(checked.archive, source_files, progress)
    report = measure_detector(checked.archive, request, progress)
    if report.broken:
        return report
    settings = _header_detector_settings(report.detector, checked)
    built = module_rebuild.with_detector(checked.archive, checked.asked, settings, source, progress)
    write_module(*built, Path(output))
    changed = module_rebuild.has_different_sources(checked.archive, built[0])
    remarks = (*report.remarks, *([_OTHER_CODE] if changed else []))
    return report.model_copy(update={"written": str(output), "remarks": remarks})


def _to_paths_and_files(recordings: Samples) -> list[Path | UserFile]:
    """Return each recording as its path, or as a file if it is in memory."""
    # A tuple of anything but paths is one recording in memory, not a list of recordings.
    pair = isinstance(recordings, tuple) and not all(
        isinstance(x, str | PathLike) for x in recordings
    )
    single = (
        pair or isinstance(recordings, str | PathLike | Mapping) or hasattr(recordings, "shape")
    )
    return [
        Path(recording)
        if isinstance(recording, str | PathLike)
        else pack_samples(recording, f"recording{number}", suffix=True)
        for number, recording in enumerate([recordings] if single else recordings, 1)
    ]


def _header_detector_settings(detector: Detector, checked: modules.CheckedModule) -> HeaderDetector:
    """Return the settings to build into the module's header.

    A build knows only the class names that the user gave when compiling. If there were none, the
    ignored classes are therefore written as numbers.
    """
    ignore = detector.ignore
    if not checked.asked.classes:
        tensors = archive_run.get_io_tensors(checked.archive)
        size = tensors.outputs[scores_index(tensors.outputs) or 0].size
        ignore = tuple(map(str, detector.ignored(size, tensors.classes)))
    return HeaderDetector(**dict(detector) | {"ignore": ignore})
