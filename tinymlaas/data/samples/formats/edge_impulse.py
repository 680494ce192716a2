"""Reads what Edge Impulse exports: samples as JSON or CBOR, and their truth in ``info.labels``.

The formats are those of docs.edgeimpulse.com, "Data acquisition" and "Edge Impulse labels".
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.data.samples.tables.parsed_table import Table
from tinymlaas.data.samples.tables.table_text import NotATable
from tinymlaas.data.user_files.excerpts import ExcerptReader
from tinymlaas.system.extras import install_command
from tinymlaas.system.inputs import read_input

LABEL_FILE = "info.labels"
BOX_FILE = "bounding_boxes.labels"
MAX_FILE_BYTES = 64 << 20
START_BYTES = 512
"""So much of a file's beginning shows whether it is a sample."""
_CBOR_MAP = 5  # the major type, in the upper three bits
_NO_LABEL = ("", "-")


class Period(NamedTuple):
    """A labelled part of a recording; its `start` and `end` are shares of the whole."""

    start: float
    end: float
    label: str


class Entry(NamedTuple):
    """What an export says about one file: its `periods`, or the `boxes` of a picture.

    A file of one class has one period. A box is its class, and left, top, width and height in
    pixels.
    """

    periods: Sequence[Period] = ()
    boxes: Sequence[tuple[str, Sequence[float]]] = ()

    @property
    def label(self) -> str:
        """The class of the whole file; empty if it has none, or several."""
        labels = {period.label for period in self.periods}
        return labels.pop() if len(labels) == 1 else ""


def is_sample(start: bytes) -> bool:
    """Return whether a file that begins with `start` is in the data acquisition format."""
    mapping = _is_json(start) or (start[:1] and start[0] >> 5 == _CBOR_MAP)
    return bool(mapping) and any(key in start for key in (b"protected", b"payload"))


def _is_json(start: bytes) -> bool:
    return start.lstrip(b"\xef\xbb\xbf \t\r\n").startswith(b"{")


def read_sample(file: ExcerptReader) -> Table:
    """Return a sample's readings as a log, with time stamps made from its interval.

    Raises:
        NotATable: it is too large, damaged or incomplete.
    """
    if file.size > MAX_FILE_BYTES:
        raise NotATable(f"it is larger than {MAX_FILE_BYTES >> 20} MiB: export it as CSV")
    document = _decode(file.read())
    try:
        payload = document["payload"]  # type: ignore[index]
        names = [" ".join(sensor["name"].split()) for sensor in payload["sensors"]]
        is_sound = len(names) == 1 and (
            payload["sensors"][0].get("units") == "wav" or names[0].casefold() == "audio"
        )
        values = np.array(payload["values"], np.float64)
        values = values.reshape(len(values), len(names))
        times = np.arange(len(values)) * float(payload["interval_ms"])
    except (KeyError, TypeError, ValueError, AttributeError, OverflowError):
        raise NotATable(
            "as a sample of Edge Impulse, its payload needs interval_ms, sensors, and values with "
            "a number for each sensor"
        ) from None
    return Table(
        ("time (ms)", *names),
        np.column_stack([times, values]),
        np.arange(len(values)) + 1,
        file_positions=tuple(range(-1, len(names))),  # --columns counts the sensors
        is_sound=is_sound,
    )


def _decode(data: bytes) -> object:
    """Parse JSON or CBOR; raise `NotATable` if it is damaged, or CBOR's library is missing."""
    if _is_json(data[:START_BYTES]):
        try:
            return json.loads(data)
        except (ValueError, RecursionError) as error:
            raise NotATable(f"it is damaged JSON: {error}") from None
    try:
        import cbor2
    except ImportError:
        raise NotATable(f"it is CBOR: export JSON, or run {install_command('devices')}") from None
    try:
        return cbor2.loads(data)
    except (cbor2.CBORDecodeError, ValueError, RecursionError) as error:
        raise NotATable(f"it is damaged CBOR: {error}") from None


def find_list(folder: Path) -> Path | None:
    """Return the absolute path of the export's list, in `folder` or in the folder above it."""
    folder = Path(os.path.abspath(folder))
    paths = (root / name for name in (LABEL_FILE, BOX_FILE) for root in (folder, folder.parent))
    return next(filter(Path.is_file, paths), None)


def read_entries(folder: Path) -> dict[Path, Entry]:
    """Return the entry of each file by its absolute path; nothing if `folder` is in no export.

    Raises:
        UsageError: the list cannot be read.
    """
    if (path := find_list(folder)) is None:
        return {}
    try:
        document = json.loads(read_input(path, "list of labels", MAX_FILE_BYTES))
        if path.name == BOX_FILE:
            files = [{"path": k, "boundingBoxes": v} for k, v in document["boundingBoxes"].items()]
        else:
            files = document["files"]
        return {
            path.parent / file_record["path"].replace("\\", "/"): _to_entry(file_record)
            for file_record in files
        }
    except (ValueError, RecursionError, KeyError, TypeError, AttributeError, ArithmeticError):
        raise UsageError(
            f"{path}: is not Edge Impulse's list of files and labels: export it again"
        ) from None


def find_entry(entries: Mapping[Path, Entry], file: Path) -> Entry:
    """Return the entry of `file`, which is empty if the export does not list it."""
    return entries.get(Path(os.path.abspath(file)), Entry())


def _to_entry(file: Mapping[str, Any]) -> Entry:
    """Convert one file's record in the list; raise ValueError for bad boxes or gaps in labels."""
    boxes = [
        (str(box["label"]), [float(box[key]) for key in ("x", "y", "width", "height")])
        for box in file.get("boundingBoxes") or ()
    ]
    if not np.isfinite([sides for _, sides in boxes]).all():
        raise ValueError(boxes)
    label = file.get("label") or {}
    if label.get("type") != "multi-label":
        name = str(label.get("label", ""))
        return Entry([] if name in _NO_LABEL else [Period(0.0, 1.0, name)], boxes)
    # The manual calls the indices milliseconds, and the API readings. They cover the whole sample
    # without gaps, so their shares are right in both cases.
    parts = sorted(
        (int(x["startIndex"]), int(x["endIndex"]) + 1, x["label"]) for x in label["labels"]
    )
    # Each part must begin where the one before it ends, and the first at 0.
    if [start for start, *_ in parts] != [0, *(end for _, end, _ in parts)][:-1]:
        raise ValueError(parts)
    return Entry([Period(a / parts[-1][1], b / parts[-1][1], str(x)) for a, b, x in parts], boxes)
