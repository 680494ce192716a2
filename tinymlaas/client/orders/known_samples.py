"""Tells whether the samples that are to test a model or a module have trained it."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path

from tinymlaas.client.orders.data_set_summary import load_index, to_read_options
from tinymlaas.client.orders.uploads import Upload
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.sensor import KnownRecordings, Sensor
from tinymlaas.contract.module.module_record import ModuleRecord
from tinymlaas.contract.module.training_report import TrainingReport
from tinymlaas.contract.prepared import Prepared
from tinymlaas.contract.requests.options import Options
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.models.known_recordings import MARK_TAIL_BYTES, Novelty, read_known_recordings

_UPLOADS = (UserFile, bytes, bytearray, memoryview)  # which only a worker's sandbox may parse


def has_trained_on(record: ModuleRecord, options: Options) -> bool:
    """Return whether the options' `data` have trained the module with this `record`."""
    return check_module_data(record, options) is Novelty.KNOWN


def check_module_data(record: ModuleRecord, options: Options) -> Novelty | None:
    """Compare the options' `data` with a module's training; None without fingerprints or data."""
    training_data = record.training and record.training.known_recordings
    if not training_data or options.data is None or isinstance(options.data, _UPLOADS):
        return None
    sensor = record.sensor or Sensor()
    as_trained = replace(
        options,
        columns=options.columns or sensor.columns,
        label_column=options.label_column or (None if training_data.regression else sensor.label),
        group_column=options.group_column or sensor.group,
        average_channels=options.average_channels or sensor.averages_channels,
    )
    return _check_samples(training_data, as_trained)


def warn_of_novelty(novelty: Novelty | None) -> str | None:
    """Return the warning on samples that are known or unchecked."""
    if novelty is Novelty.KNOWN:
        return Code.KNOWN_SAMPLES()
    return Code.UNCHECKED_SAMPLES() if novelty is Novelty.UNCHECKED else None


def describe_test(report: TrainingReport) -> Prepared:
    """Return what a job must know to test the model of this `report` on new recordings only."""
    training_data = report.known_recordings and report.known_recordings.shorten()
    has_clear_axes = bool(report.columns) or report.design.get("axes") == 1
    if training_data is None or training_data.rows or report.regression or not has_clear_axes:
        return Prepared(trained_windows=report.windows, training_data=training_data)
    # The order has the columns already, so a farm of 0.8.0 can run this test too.
    recordings = KnownRecordings(fingerprints=training_data.fingerprints, rate=training_data.rate)
    return Prepared(trained_windows=report.windows, known_recordings=recordings)


def leave_out_known_data(model: UserFile, options: Options) -> tuple[UserFile, Options]:
    """Return a job's `model` and `options`, without `data` that `train` has made that model from.

    The model's `prepared` says what was found, also of calibration samples that take the place of
    `data`. An upload is not read here: `prepared` then says what a worker must compare it with.

    Raises:
        UsageError: a limit would be checked on such data.
    """
    if options.data is None and options.calibration is None:
        return model, options
    if (training_data := read_known_recordings(_read_tail(model))) is None:
        return model, options
    prepared = model.prepared or Prepared()
    changes: dict[str, object] = {}
    has_limit = options.min_accuracy is not None or bool(options.criteria().limits)
    if isinstance(options.data, _UPLOADS):
        changes = {"data_was_known": False, "data_is_unchecked": False}
        # The test of a trained module has said already that it needs its data.
        requested_check = prepared.training_data or prepared.known_recordings
        if requested_check is None or requested_check.drops_data:
            drops_data = {"drops_data": not has_limit}
            changes["training_data"] = training_data.model_copy(update=drops_data)
    elif options.data is not None:
        novelty = _check_samples(training_data, options)
        if novelty is Novelty.KNOWN and has_limit:
            name = Path(options.data).name if isinstance(options.data, str | Path) else "data"
            raise UsageError(Code.TEST_ON_KNOWN_RECORDINGS(file=name))
        if novelty is Novelty.KNOWN:
            options = replace(options, data=None, index=None)
        changes["data_was_known"] = novelty is Novelty.KNOWN
        changes["data_is_unchecked"] = novelty is Novelty.UNCHECKED
    if options.data is not None:
        changes["calibration_is_known"] = False  # the accuracy is that of the data
    elif options.calibration is not None and not isinstance(options.calibration, _UPLOADS):
        as_data = replace(options, data=options.calibration, index=None)
        novelty = _check_samples(training_data, as_data, is_test=False)
        changes["calibration_is_known"] = novelty is Novelty.KNOWN
    prepared = prepared.model_copy(update=changes)
    return replace(model, prepared=None if prepared == Prepared() else prepared), options


def _read_tail(model: UserFile) -> bytes:
    if not isinstance(model, Upload):
        return model.data or b""
    model.stream.seek(-min(MARK_TAIL_BYTES, model.size), os.SEEK_END)
    return model.stream.read()


def _check_samples(
    training_data: KnownRecordings, options: Options, *, is_test: bool = True
) -> Novelty:
    from tinymlaas.prepare.training.fingerprints import check_novelty

    if isinstance(options.data, str | Path) and Path(options.data).is_fifo():
        return Novelty.UNCHECKED  # it can be read only once
    reading = replace(to_read_options(options), index=load_index(options.index))
    return check_novelty(training_data, options.data, reading, is_test=is_test)
