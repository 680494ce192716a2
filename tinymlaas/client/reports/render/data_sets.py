"""Formats the summary of a data set as text."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence

from tinymlaas.contract.results.data_set_summary import DataSetPart, DataSetSummary

_LISTED_NAMES = 6
_LISTED_CLASSES = 40
_LISTED_COLUMNS = 24
_FILE_KINDS = {"sensor": "sensor log", "audio": "sound file", "pictures": "picture file"}
_ROLES = {
    "input": "inputs of the model",
    "time": "time, not an input",
    "take": "recording number, not an input",
}


def list_data_set_facts(data_set: DataSetSummary) -> Iterator[tuple[str, str]]:
    """Yield a label and a text for each fact about a data set."""
    yield "files", _describe_files(data_set)
    yield "splits", ", ".join(data_set.splits) or "none: the data has no separate test set"
    yield "classes", _list_names(data_set.classes)
    meaning = " (the people, machines or files that the data comes from)" if data_set.groups else ""
    yield "groups", f"{_list_names(data_set.groups)}{meaning}"
    if data_set.lengths is None:
        return
    shortest, median, longest = data_set.lengths
    if longest > 1:  # the rows of a table have no rate
        yield "rate", f"{data_set.rate:,g} Hz" if data_set.rate else "not known: give --rate"
    length = (
        f"{median:,}" if shortest == longest else f"{shortest:,} to {longest:,} (median {median:,})"
    )
    axes = f" ({', '.join(data_set.axes)})" if data_set.axes else ""
    yield "shape", f"{length} readings × {data_set.width}{axes} in each recording"
    names = defaultdict[tuple[str, str], list[str]](list)
    for column in data_set.columns:
        names[column.role, column.reason].append(column.name)
    for (role, reason), column_names in names.items():
        omission_note = (
            f" and {len(column_names) - _LISTED_COLUMNS:,} more"
            if column_names[_LISTED_COLUMNS:]
            else ""
        )
        name_list = ", ".join(column_names[:_LISTED_COLUMNS]) + omission_note
        if role == "input" and tuple(column_names) == data_set.axes:
            name_list = "those in the shape"
        yield "columns", f"{_ROLES.get(role, role)}: {name_list} ({reason})"


def _describe_files(data_set: DataSetSummary) -> str:
    files = f"{data_set.files:,} {_FILE_KINDS[data_set.kind]}{'s' * (data_set.files != 1)}"
    if data_set.recordings == data_set.files:
        return files
    unit = "picture" if data_set.kind == "pictures" else "recording"
    return (
        f"{files}, holding {data_set.recordings:,} {unit}{'s' * (data_set.recordings != 1)} in all"
    )


def list_class_rows(data_set: DataSetSummary) -> Iterator[Sequence[str]]:
    """Yield a table's headings, then a row that counts the samples of each class and split."""
    has_readings = data_set.lengths is not None
    headings = ("class", "split", "recordings" if has_readings else "pictures", "groups")
    # Pictures lack the fifth column, the amount. Column 1, the split, is shown only if there are
    # splits.
    amount = ("seconds" if data_set.rate else "readings",) * has_readings
    shown_columns = [column for column in range(4 + has_readings) if column != 1 or data_set.splits]
    max_rows = _LISTED_CLASSES * max(len(data_set.splits), 1)
    for row in (
        (*headings, *amount),
        *(_to_cells(x, data_set.rate) for x in data_set.parts[:max_rows]),
    ):
        yield [row[column] for column in shown_columns]
    if data_set.parts[max_rows:]:
        yield ["… (--json has all)", *[""] * (len(shown_columns) - 1)]


def _to_cells(part: DataSetPart, rate: float | None) -> tuple[str, ...]:
    amount = f"{part.readings / rate:,.1f}" if rate else f"{part.readings:,}"
    label = part.label or "(none)"
    return label, part.split, f"{part.recordings:,}", f"{part.groups:,}", amount


def _list_names(names: Sequence[str]) -> str:
    name_list = ", ".join(names[:_LISTED_NAMES])
    return (
        f"{len(names):,}: {name_list}{', …' if names[_LISTED_NAMES:] else ''}" if names else "none"
    )
