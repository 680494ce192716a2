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


def list_data_set_facts(found: DataSetSummary) -> Iterator[tuple[str, str]]:
    """Yield a label and a text for each fact about a data set."""
    yield "files", _describe_files(found)
    yield "splits", ", ".join(found.splits) or "none: the data has no separate test set"
    yield "classes", _list_names(found.classes)
    meaning = " (the people, machines or files that the data comes from)" if found.groups else ""
    yield "groups", f"{_list_names(found.groups)}{meaning}"
    if found.lengths is None:
        return
    shortest, median, longest = found.lengths
    if longest > 1:  # the rows of a table have no rate
        yield "rate", f"{found.rate:,g} Hz" if found.rate else "not known: give --rate"
    length = (
        f"{median:,}" if shortest == longest else f"{shortest:,} to {longest:,} (median {median:,})"
    )
    axes = f" ({', '.join(found.axes)})" if found.axes else ""
    yield "shape", f"{length} readings × {found.width}{axes} in each recording"
    names = defaultdict[tuple[str, str], list[str]](list)
    for each in found.columns:
        names[each.role, each.reason].append(each.name)
    for (role, reason), column_names in names.items():
        more = (
            f" and {len(column_names) - _LISTED_COLUMNS:,} more"
            if column_names[_LISTED_COLUMNS:]
            else ""
        )
        listed = ", ".join(column_names[:_LISTED_COLUMNS])
        yield "columns", f"{_ROLES.get(role, role)}: {listed}{more} ({reason})"


def _describe_files(found: DataSetSummary) -> str:
    files = f"{found.files:,} {_FILE_KINDS[found.kind]}{'s' * (found.files != 1)}"
    if found.recordings == found.files:
        return files
    unit = "picture" if found.kind == "pictures" else "recording"
    return f"{files}, holding {found.recordings:,} {unit}{'s' * (found.recordings != 1)} in all"


def list_class_rows(found: DataSetSummary) -> Iterator[Sequence[str]]:
    """Yield a table's headings, then a row that counts the samples of each class and split."""
    has_readings = found.lengths is not None
    headings = ("class", "split", "recordings" if has_readings else "pictures", "groups")
    # Pictures lack the fifth column, the amount. Column 1, the split, is shown only if there are
    # splits.
    amount = ("seconds" if found.rate else "readings",) * has_readings
    shown_columns = [at for at in range(4 + has_readings) if at != 1 or found.splits]
    max_rows = _LISTED_CLASSES * max(len(found.splits), 1)
    for row in ((*headings, *amount), *(_to_cells(x, found.rate) for x in found.parts[:max_rows])):
        yield [row[at] for at in shown_columns]
    if found.parts[max_rows:]:
        yield ["… (--json has all)", *[""] * (len(shown_columns) - 1)]


def _to_cells(part: DataSetPart, rate: float | None) -> tuple[str, ...]:
    amount = f"{part.readings / rate:,.1f}" if rate else f"{part.readings:,}"
    label = part.label or "(none)"
    return label, part.split, f"{part.recordings:,}", f"{part.groups:,}", amount


def _list_names(names: Sequence[str]) -> str:
    shown = ", ".join(names[:_LISTED_NAMES])
    return f"{len(names):,}: {shown}{', …' if names[_LISTED_NAMES:] else ''}" if names else "none"
