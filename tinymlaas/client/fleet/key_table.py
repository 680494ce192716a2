"""Reads a factory's table of device names and DTLS keys. No error message contains a key."""

from __future__ import annotations

import base64
import csv
import io
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from enum import StrEnum

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.fleets.devices import MAX_DEVICES, Enrolled
from tinymlaas.contract.patterns import DEVICE, IDENTITY
from tinymlaas.contract.text import ZEROS_CAUSE, decode_text

_SEPARATORS = "\t;,| "
_KEY_BYTES = range(16, 65)
# Titles of columns, without case and punctuation; an earlier group is preferred.
_IDENTITY = "(dtls|psk)?identity|pskid"
_NAMES = (
    "(lwm2m)?(ep|endpoint|endpointname|endpointclientname|clientname)",
    "(device)?name|device|deviceid",
    _IDENTITY,
    "(device)?serial(number|no|nr)?|sn|imei|deveui|eui|uid|uuid|id",
)
_KEYS = ("(dtls|lwm2m|device)?(psk|presharedkey|secret)?(key|psk|secret)(hex|base64|b64)?",)
_ROUNDED_NUMBER = re.compile(r"[0-9]([.,][0-9]+)?E\+[0-9]+")

Row = tuple[int, list[str]]


class KeyFormat(StrEnum):
    """The encoding of the device keys in a factory's table."""

    HEX = "hex"
    BASE64 = "base64"
    TEXT = "text"


@dataclass(frozen=True)
class KeyColumns:
    """The columns to read from a factory's key table, by title or number; by default detected.

    The columns in `labels` become device labels.
    """

    name: str | None = None
    key: str | None = None
    labels: Sequence[str] = ()
    identity: str | None = None


def _decode_hex(text: str) -> bytes:
    return bytes.fromhex(re.sub(r"0[xX]|[\s:,-]", "", text))


def _decode_base64(text: str) -> bytes:
    return base64.b64decode(text + "=" * (-len(text) % 4), altchars=b"-_", validate=True)


_READERS: dict[KeyFormat, Callable[[str], bytes]] = {
    KeyFormat.HEX: _decode_hex,
    KeyFormat.BASE64: _decode_base64,
    KeyFormat.TEXT: str.encode,
}


def read(
    data: bytes, columns: KeyColumns | None = None, key_format: KeyFormat | None = None
) -> tuple[dict[str, Enrolled], str]:
    """Parse a CSV or TSV table of device keys; return the devices and a note on the columns used.

    Raises:
        UsageError: it is no such table, or it is not clear which columns are meant.
    """
    columns, rows = columns or KeyColumns(), _parse_rows(data)
    first = rows[0][1]
    has_titles = _is_header_row(first, key_format)
    titles = (
        rows.pop(0)[1]
        if has_titles
        else [str(column_number) for column_number in range(1, len(first) + 1)]
    )
    if not rows:
        raise UsageError(
            "the key table has no device below its first line. Add a line for each device"
        )
    # A row is its line number and its cells. This looks at the first device's first and last cell.
    keys_first = _is_key(rows[0][1][0], key_format) and not _is_key(rows[0][1][-1], key_format)
    # The fallbacks are for a table of two columns, 0 and 1, whose titles do not help.
    key_column = _choose_column(titles, columns.key, _KEYS, "key", fallback=int(not keys_first))
    name_column = _choose_column(titles, columns.name, _NAMES, "name", fallback=1 - key_column)
    labels = {
        _to_label(titles[column]): column
        for column in (_index_of(titles, label_title) for label_title in columns.labels)
    }
    identity_column = name_column
    if columns.identity or any(re.fullmatch(_IDENTITY, _normalise(title)) for title in titles):
        identity_column = _choose_column(
            titles, columns.identity, (_IDENTITY,), "identity", fallback=name_column
        )
    if key_column in (name_column, identity_column, *labels.values()):
        raise UsageError(
            "the column of keys cannot also be a name or a label, which would reveal the keys. "
            "Choose another column"
        )
    for number, cells in rows:
        if any(cells[len(titles) :]):
            raise UsageError(
                f"line {number} has more cells than the first line of the key table. Put text that "
                "has a comma in quotes"
            )
        cells.extend([""] * (len(titles) - len(cells)))
    key_format = key_format or _detect_key_format(
        titles[key_column], [cells[key_column] for _, cells in rows]
    )
    devices: dict[str, Enrolled] = {}
    for number, cells in rows:
        device = _parse_device_name(number, cells[name_column])
        if not (secret := _decode(cells[key_column], key_format)):
            raise UsageError(
                f"line {number}: {device} has no key of 16 to 64 bytes in {key_format}; for keys "
                "that are written otherwise, give --key-format"
            )
        if cells[identity_column] and not re.fullmatch(IDENTITY, cells[identity_column]):
            raise UsageError(
                f"line {number}: a PSK identity has 1 to 128 ASCII characters. Correct that line"
            )
        entry = Enrolled(
            key=secret.hex(),
            labels={label: cells[column] for label, column in labels.items()},
            identity="" if cells[identity_column] == device else cells[identity_column],
        )
        if devices.setdefault(device, entry).key != entry.key:
            raise UsageError(
                f"line {number}: {device} is there twice, with different keys. Keep one of the two "
                "lines"
            )
        if devices[device].identity != entry.identity:
            raise UsageError(
                f"line {number}: {device} is there twice, with different identities. Keep one of "
                "the two lines"
            )
    note = (
        f"names from column {titles[name_column]!a}, {key_format} keys from {titles[key_column]!a}"
    )
    if identity_column != name_column:
        note += f", PSK identities from {titles[identity_column]!a}"
    return devices, note


def _parse_rows(data: bytes) -> list[Row]:
    """Split the file into rows, and detect its encoding and separator. Raises UsageError."""
    # These are the signatures of zip files (.xlsx) and of the older .xls format.
    if data.startswith((b"PK\x03\x04", b"\xd0\xcf\x11\xe0")):
        raise UsageError("this is a workbook or an archive: save the table as CSV")
    text = decode_text(data, any_bytes=True)  # names and keys are ASCII
    if "\0" in text:
        raise UsageError(f"the key table is not a text file: {ZEROS_CAUSE}; save it as CSV")
    try:
        # The separator is the one that gives the first lines the most cells, and equally many.
        separator = max(
            _SEPARATORS, key=lambda candidate: _score_separator(text[: 1 << 14], candidate)
        )
        rows = []
        for row in _split(text, separator):
            rows.append(row)
            if len(rows) > MAX_DEVICES + 1:
                raise UsageError(
                    f"a tenant has at most {MAX_DEVICES:,} devices. Give fewer, or remove unused "
                    "ones with 'tinymlaas devices remove'"
                )
    except csv.Error as error:
        raise UsageError(
            f"the key table is not valid CSV: {error}. Correct the file, or export it again as CSV"
        ) from None
    if not rows or len(rows[0][1]) < 2:
        raise UsageError(
            "the key table needs a column of names and a column of keys. Name them with "
            "--name-column and --key-column"
        )
    return rows


def _score_separator(text: str, separator: str) -> tuple[bool, bool, int]:
    """Return a sort key for how well `separator` splits the first five rows; higher is better.

    In order of importance: it splits every row and is no blank, the rows are equally wide, and the
    number of cells in the narrowest row.
    """
    widths = [len(cells) for (_, cells), _ in zip(_split(text, separator), range(5), strict=False)]
    min_width = min(widths, default=0)
    return min_width > 1 and separator != " ", min_width > 1 and len(set(widths)) == 1, min_width


def _split(text: str, separator: str) -> Iterator[Row]:
    """Yield each row's line number and cells, without empty rows, comments and ``sep=`` lines."""
    reader = csv.reader(io.StringIO(text, newline=""), delimiter=separator, skipinitialspace=True)
    for row in reader:
        # Spreadsheets keep leading zeros as ="007".
        cells = [re.sub(r'^="(.*)"$', r"\1", cell.strip()) for cell in row]
        if any(cells) and not re.match(r"#( |$)|sep=.?$", cells[0], re.IGNORECASE):
            yield reader.line_num, cells
        elif cells[:1] == ["#"] and reader.line_num == 1 and separator != " " and any(cells[1:]):
            yield reader.line_num, cells  # the title of a column of row numbers


def _is_header_row(cells: list[str], key_format: KeyFormat | None) -> bool:
    # A line with a misspelt key must not pass for titles: its device would be left out. So three
    # digits in a row count as a sign of data too.
    if any(re.fullmatch(_KEYS[0], _normalise(cell)) for cell in cells):
        return True
    return not any(_is_key(cell, key_format) or re.search("[0-9]{3}", cell) for cell in cells)


def _is_key(cell: str, key_format: KeyFormat | None) -> bool:
    if key_format is KeyFormat.TEXT:  # any long word is one
        return bool(_decode(cell, key_format)) and " " not in cell
    return any(
        _decode(cell, candidate_format)
        for candidate_format in ([key_format] if key_format else _likely_formats(cell))
    )


def _normalise(title: str) -> str:
    return re.sub("[^a-z0-9]", "", title.lower())


def _to_label(title: str) -> str:
    return re.sub("[^a-z0-9_.-]+", "-", title.lower()).strip("-")


def _choose_column(
    titles: list[str], user_column: str | None, patterns: Sequence[str], role: str, fallback: int
) -> int:
    """Return the index of `user_column`, or of the only column that matches a title pattern.

    A table of two columns without such a title gives `fallback`. Otherwise the user must choose.
    """
    if user_column is not None:
        return _index_of(titles, user_column)
    for pattern in patterns:
        matching_columns = [
            column
            for column, title in enumerate(titles)
            if re.fullmatch(pattern, _normalise(title))
        ]
        if len(matching_columns) == 1:
            return matching_columns[0]
        if matching_columns:
            break
    else:
        if len(titles) == 2:
            return fallback
    raise UsageError(
        f"the key table's headings do not show which column has the {role}s, so choose the column "
        f"of {role}s with --{role}-column: {_format_titles(titles)}"
    )


def _index_of(titles: list[str], user_column: str) -> int:
    plain = [_normalise(title) for title in titles]
    if _normalise(user_column) in plain:
        return plain.index(_normalise(user_column))
    if re.fullmatch("[0-9]{1,4}", user_column) and 0 < int(user_column) <= len(titles):
        return int(user_column) - 1
    raise UsageError(
        f"there is no column {user_column[:40]!a}, only {_format_titles(titles)}. Give one of these"
    )


def _format_titles(titles: list[str]) -> str:
    # A long title may be a key, in a table whose first line was not understood.
    # The shortest key, 16 bytes, has 22 characters in base64.
    printable_titles = (
        ascii(title) if len(title) < 22 else str(column_number)
        for column_number, title in enumerate(titles, 1)
    )
    return ", ".join(list(printable_titles)[:20])


def _likely_formats(cell: str) -> list[KeyFormat]:
    """Return the encodings that a key may have; base64 only with padding, ``+`` or ``/``."""
    return [KeyFormat.HEX, KeyFormat.BASE64] if re.search("=$|[+/]", cell) else [KeyFormat.HEX]


def _detect_key_format(title: str, keys: list[str]) -> KeyFormat:
    marked = all(_decode(key, KeyFormat.BASE64) for key in keys) and any(
        KeyFormat.BASE64 in _likely_formats(key) for key in keys
    )
    return KeyFormat.BASE64 if marked or _normalise(title).endswith("64") else KeyFormat.HEX


def _decode(cell: str, key_format: KeyFormat) -> bytes:
    try:
        key = _READERS[key_format](cell)
    except ValueError:
        return b""
    return key if len(key) in _KEY_BYTES else b""


def _parse_device_name(number: int, cell: str) -> str:
    if _ROUNDED_NUMBER.fullmatch(cell):
        raise UsageError(
            f"line {number}: a spreadsheet has rounded the name to {cell}; use the factory's file"
        )
    if not re.fullmatch(DEVICE, cell):
        raise UsageError(
            f"line {number}: a device name has 1 to 120 ASCII characters, without blanks. Correct "
            "that line"
        )
    return cell
