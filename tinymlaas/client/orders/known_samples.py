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
from tinymlaas.contract.prepared import Prepared
from tinymlaas.contract.requests.options import Options
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.models.known_recordings import MARK_TAIL_BYTES, read_known_recordings

_UPLOADS = (UserFile, bytes, bytearray, memoryview)  # which only a worker's sandbox may parse


def has_trained_on(record: ModuleRecord, options: Options) -> bool:
    """Return whether the options' `data` have trained the module with this `record`."""
    training_data = record.training and record.training.known_recordings
    if not training_data or options.data is None or isinstance(options.data, _UPLOADS):
        return False
    sensor = record.sensor or Sensor()
    as_trained = replace(
        options,
        columns=options.columns or sensor.columns,
        label_column=options.label_column or (None if training_data.regression else sensor.label),
        group_column=options.group_column or sensor.group,
        average_channels=options.average_channels or sensor.averages_channels,
    )
    return _has_learnt_from(training_data, as_trained)


def leave_out_known_data(model: UserFile, options: Options) -> tuple[UserFile, Options]:
    """Return a job's `model` and `options`, without `data` that `train` has made that model from.

    An upload is not read here. The model's `prepared` then says what a worker must compare it with.

    Raises:
        UsageError: a limit would be checked on such data.
    """
    if options.data is None or (training_data := read_known_recordings(_read_tail(model))) is None:
        return model, options
    prepared = (model.prepared or Prepared()).model_copy(update={"data_was_known": False})
    has_limit = options.min_accuracy is not None or bool(options.criteria().limits)
    if isinstance(options.data, _UPLOADS):
        # The test of a trained module has said already that it needs its data.
        if prepared.known_recordings is None or prepared.known_recordings.drops_data:
            training_data = training_data.model_copy(update={"drops_data": not has_limit})
            prepared = prepared.model_copy(update={"known_recordings": training_data})
        return replace(model, prepared=prepared), options
    if not _has_learnt_from(training_data, options):
        return model, options
    if has_limit:
        name = Path(options.data).name if isinstance(options.data, str | Path) else "data"
        raise UsageError(Code.TEST_ON_KNOWN_RECORDINGS(file=name))
    prepared = prepared.model_copy(update={"data_was_known": True})
    return replace(model, prepared=prepared), replace(options, data=None, index=None)


def _read_tail(model: UserFile) -> bytes:
    if not isinstance(model, Upload):
        return model.data or b""
    model.stream.seek(-min(MARK_TAIL_BYTES, model.size), os.SEEK_END)
    return model.stream.read()


def _has_learnt_from(training_data: KnownRecordings, options: Options) -> bool:
    from tinymlaas.prepare.training.fingerprints import has_learnt_from

    if isinstance(options.data, str | Path) and Path(options.data).is_fifo():
        return False  # it can be read only once
    reading = replace(to_read_options(options), index=load_index(options.index))
    return has_learnt_from(training_data, options.data, reading)
