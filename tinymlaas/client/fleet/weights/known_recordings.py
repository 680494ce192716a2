"""Tells whether the samples of a comparison have trained a module's own weights."""

from __future__ import annotations

from dataclasses import replace
from os import PathLike

from tinymlaas.client.orders.data_set_summary import to_read_options
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.job.training import Training
from tinymlaas.contract.module.module_record import ModuleRecord
from tinymlaas.contract.requests.options import Options
from tinymlaas.data.samples import read_for_training
from tinymlaas.prepare.training.fingerprints import repeats_training


def has_trained_on(record: ModuleRecord, options: Options) -> bool:
    """Return whether over a tenth of the files in the options' `data` have trained a module.

    Of a split data set only the test counts, as in the comparison.
    """
    report = record.training
    if not (report and report.trained_on and isinstance(options.data, str | PathLike)):
        return False
    # A fingerprint matches only if the recordings are read as they were for the training.
    columns = options.columns or (record.sensor.columns if record.sensor else None)
    reading = to_read_options(replace(options, columns=columns, rate=report.rate))
    reading = replace(reading, kept_columns=report.columns, leaves_out_classes=True)
    try:
        data = read_for_training(options.data, None, reading, Training(design=report.design))
    except UsageError:
        return False  # samples that `train` refuses have trained nothing
    return repeats_training(data, report.trained_on)
