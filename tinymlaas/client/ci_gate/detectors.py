"""Evaluates the event detectors of the models that have ``[model.detect]`` in tinymlaas.toml."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from tinymlaas.client.ci_gate.config import Config
from tinymlaas.client.ci_gate.verdict import Figures
from tinymlaas.client.jobs.job_client import Job
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.progress import Progress
from tinymlaas.contract.results.detection import DetectionReport, Origin
from tinymlaas.module.archive import read_archive
from tinymlaas.module.record import read_record
from tinymlaas.system import guardian


class DetectorEvaluator:
    """Measures detectors on the working tree's recordings, even for an earlier commit's module.

    Otherwise a commit that adds a hard recording would look like one that makes the model worse.
    """

    def __init__(self, config: Config, folder: Path, progress: Progress) -> None:
        """Take the paths of `config` as relative to `folder`.

        Raises:
            UsageError: one does not exist.
        """
        # The ``[model.detect]`` tables, by a model's label and a board.
        self._asked = {
            (entry.label, board): entry.detect
            for entry in config.model
            for board in entry.boards
            if entry.detect is not None
        }
        self._folder = folder
        self._progress = progress
        # The measurements so far, by label, board and the module's digest.
        self._known: dict[tuple[str, str, str], DetectionReport] = {}
        for detect_settings in self._asked.values():
            for name in filter(None, (*detect_settings.recordings, detect_settings.events)):
                if not (folder / name).exists():
                    raise UsageError(
                        f"[model.detect]: there is no file or folder {folder / name}. Correct the "
                        "path"
                    )

    def evaluate_job(self, key: tuple[str, str], job: Job) -> DetectionReport | None:
        """Measure the detector of a job's module; return None if it has no ``[model.detect]``.

        `key` is the model's label and the board. A module that was measured before is not run
        again.

        Raises:
            Rejection: the module has no detector, or the recordings do not go with it.
        """
        if (detect_settings := self._asked.get(key)) is None:
            return None
        from tinymlaas.client.inference.detectors import DetectorRequest, measure_detector

        with guardian.scratch_folder("check") as scratch:
            archive = read_archive(Path(job.fetch(scratch).module).read_bytes())
        if (*key, archive.digest) not in self._known:
            header = read_record(archive).detector
            request = DetectorRequest(
                [self._folder / name for name in detect_settings.recordings],
                None if detect_settings.events is None else self._folder / detect_settings.events,
                detect_settings.limits,
                # If the module's C header has detector settings, firmware will use them. So they
                # are measured as they are, and no better ones are searched for.
                threshold=None if header is None else header.threshold,
                ignore=detect_settings.ignore if header is None else None,
                positive=detect_settings.positive,
                tolerance=detect_settings.tolerance,
            )
            self._known[*key, archive.digest] = measure_detector(archive, request, self._progress)
        return self._known[*key, archive.digest]


def with_detection(figures: Figures, report: DetectionReport) -> Figures:
    """Return `figures` with the misses and the false accepts of `report`."""
    # `point` has the counts at the threshold in use.
    misses = report.point.misses / report.events if report.events else None
    return figures.model_copy(update={"misses": misses, "false_accepts": report.point.per_hour})


def detection_notes(report: DetectionReport) -> Iterator[str]:
    """Yield the notes to print below the table: assumed settings, remarks and doubts."""
    if report.origin in (Origin.CHOSEN, Origin.DEFAULT):
        yield (
            "the module's header has no detector settings; measured with detector = "
            f'"{report.detector.text}"'
        )
    yield from report.remarks
    yield from report.doubts
