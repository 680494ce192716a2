"""Finds the column headings of a job's samples."""

from __future__ import annotations

import contextlib
from pathlib import Path

from tinymlaas.contract.requests.options import Options


def find_headings(options: Options) -> tuple[str, ...]:
    """Return the column headings of a job's calibration table, or else of its data table.

    The result is empty if neither has headings, or if the job has the option `columns`.
    """
    sample_files = (
        samples for samples in (options.calibration, options.data) if samples is not None
    )
    return () if options.columns else next(filter(None, map(_read_headings, sample_files)), ())


def _read_headings(samples: object) -> tuple[str, ...]:
    from tinymlaas.samples import HEAD_BYTES, list_headings, may_be_table, read_headings

    if not isinstance(samples, str | Path):
        return list_headings(samples)
    if Path(samples).is_file():
        with contextlib.suppress(OSError), Path(samples).open("rb") as file:
            head = file.read(HEAD_BYTES)
            return read_headings(head) if may_be_table(head) else ()
    return ()
