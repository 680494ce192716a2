"""Keeps beside a module the headings of the table that it was compiled with.

A network has no names for its columns, so only they say in which order it takes those of another
table. The module itself cannot hold them: jobs that differ only in their samples share one archive.
"""

from __future__ import annotations

import contextlib
from pathlib import Path

from pydantic import ValidationError

from tinymlaas.client.outputs.delivery import write_file
from tinymlaas.contract.base import Model
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.options import Options
from tinymlaas.contract.wire import parse_stored
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.system.inputs import read_input

_MAX_RECORD_BYTES = 1 << 20
_HEAD_BYTES = 1 << 18  # of a table, in which its headings are looked for
_TABLE_SUFFIXES = (".csv", ".tsv", ".txt")


class ColumnRecord(Model):
    """The `headings` of the samples with which the module with the digest `archive` was built."""

    archive: str
    headings: tuple[str, ...]


def write_column_record(module: Path, options: Options) -> None:
    """Write the headings of the job's samples beside `module`, or remove an earlier record.

    Raises:
        UsageError: the record cannot be written.
    """
    content = None if options.columns else _encode_record(module, options)
    if content is None or len(content) > _MAX_RECORD_BYTES:
        _record_path(module).unlink(missing_ok=True)
    else:
        write_file(_record_path(module), content)


def read_column_record(archive: Archive, module: Path) -> tuple[str, ...]:
    """Return the headings that are recorded beside `module`, if they are about this archive.

    Raises:
        UsageError: the record cannot be read.
    """
    path = _record_path(module)
    if not path.exists():
        return ()
    try:
        record = parse_stored(read_input(path, "column record", _MAX_RECORD_BYTES), ColumnRecord)
    except ValidationError:
        raise UsageError(f"{path} is damaged: delete it, and give --columns") from None
    return record.headings if record.archive == archive.digest else ()


def _encode_record(module: Path, options: Options) -> bytes | None:
    """Return the record for `module`; None if its samples have no headings, or it has its own."""
    given = (each for each in (options.calibration, options.data) if each is not None)
    headings = next(filter(None, map(_read_headings, given)), ())
    if len(headings) < 2:
        return None
    from tinymlaas.models.column_names import split_name

    archive = read_archive(module.read_bytes())
    if any(split_name(each.spec) for each in archive.manifest.inputs):
        return None
    return (
        ColumnRecord(archive=archive.digest, headings=headings).model_dump_json().encode() + b"\n"
    )


def _read_headings(samples: object) -> tuple[str, ...]:
    from tinymlaas.models.samples.python_objects import list_headings
    from tinymlaas.models.samples.tables import NotATable, read_table
    from tinymlaas.models.user_files.excerpts import Excerpt, ExcerptReader

    if not isinstance(samples, str | Path):
        return list_headings(samples)
    path = Path(samples)
    if path.suffix.lower() in _TABLE_SUFFIXES and path.is_file():
        with contextlib.suppress(OSError, NotATable), path.open("rb") as file:
            head = file.read(_HEAD_BYTES)
            if len(head) == _HEAD_BYTES:
                head = head[: head.rfind(b"\n") + 1]
            return read_table(ExcerptReader(Excerpt.whole(head)), gaps=True, log=True).columns
    return ()


def _record_path(module: Path) -> Path:
    return module.with_name(f"{module.name}.columns.json")
