"""Reads the headings of a table of samples from its beginning, for a module's record."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

from tinymlaas import sandbox
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.text import cut_between_characters, decode_text
from tinymlaas.data.samples import file_types
from tinymlaas.data.samples.formats.python_objects import list_headings
from tinymlaas.data.samples.tables.parsing import read_table
from tinymlaas.data.samples.tables.table_text import NotATable
from tinymlaas.data.user_files.excerpts import Excerpt, ExcerptReader, UserFile

_HEAD_BYTES = 1 << 18


def find_headings(options: Options) -> tuple[str, ...]:
    """Return the column headings of a job's calibration table, or else of its data table.

    The result is empty if neither has headings, or if the job has the option `columns`.
    """
    sources = (source for source in (options.calibration, options.data) if source is not None)
    return () if options.columns else next(filter(None, map(_read_own_headings, sources)), ())


def read_headings_in_sandbox(file: UserFile) -> tuple[str, ...]:
    """Return the column headings of an uploaded `file`, if it is a table."""
    head = file.head(_HEAD_BYTES)
    if file_types.identify(head) is not None:
        return ()
    step = sandbox.WorkKind.INSPECT
    activity = "reading the samples' headings"
    return tuple(
        sandbox.call(_parse_headings, head, step=step, what=activity, log=Path(os.devnull))
    )


def _read_own_headings(source: object) -> tuple[str, ...]:
    if not isinstance(source, str | Path):
        return list_headings(source)
    if Path(source).is_file():
        with contextlib.suppress(OSError), Path(source).open("rb") as file:
            head = file.read(_HEAD_BYTES)
            return _parse_headings(head) if file_types.identify(head) is None else ()
    return ()


def _parse_headings(head: bytes) -> tuple[str, ...]:
    """Return a table's column headings from its file's first bytes; () if it has fewer than two."""
    if len(head) == _HEAD_BYTES:  # the last line is cut off
        text = decode_text(cut_between_characters(head), any_bytes=True)
        head = text[: text.rfind("\n") + 1].encode()
    try:
        headings = read_table(ExcerptReader(Excerpt.whole(head)), gaps=True, log=True).columns
    except NotATable:
        return ()
    return headings if len(headings) > 1 else ()
