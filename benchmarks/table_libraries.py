"""Counts the generated logs that our parser, DuckDB and CleverCSV read rightly, refuse or misread.

    pip install duckdb clevercsv
    python -m benchmarks.table_libraries 300    # the number of generated data sets

Each set gives its first log, if that has a whole reading in each row.
A log is read rightly if every axis is among the numeric columns, with all its readings.
It is misread if some axis is there with other values or rows.
It is refused if the reader raises an error of its own, and so gives no column, or if it leaves
the axes as text.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np

from tests.fuzz.data_sets.mishaps import draw_case
from tinymlaas.contract.errors import UsageError
from tinymlaas.data.samples.tables.parsing import read_table
from tinymlaas.data.samples.tables.table_text import NotATable
from tinymlaas.data.user_files.excerpts import Excerpt, ExcerptReader

Columns = list[np.ndarray]


def read_with_ours(path: Path) -> Columns:
    """Return the numeric columns that `train` would choose from."""
    try:
        return list(read_table(ExcerptReader(Excerpt.whole(path.read_bytes())), log=True).values.T)
    except (NotATable, UsageError):
        return []


def read_with_duckdb(path: Path, *, skips_bad_rows: bool = False) -> Columns:
    """Return the columns to which DuckDB's sniffer gives a numeric type."""
    import duckdb

    try:
        table = duckdb.read_csv(str(path), ignore_errors=skips_bad_rows).fetchnumpy()
    except duckdb.Error:
        return []
    numeric = (column for column in table.values() if column.dtype.kind in "if")
    return [np.ma.filled(column.astype(float), np.nan) for column in numeric]


def read_with_clevercsv(path: Path) -> Columns:
    """Return the numeric columns of the rows that have the usual width, below the first number.

    CleverCSV finds only the dialect, so `float` reads the numbers.
    """
    import clevercsv

    try:
        rows = clevercsv.read_table(str(path))
    except (clevercsv.Error, clevercsv.exceptions.NoDetectionResult):
        return []
    width = Counter(len(row) for row in rows if row).most_common(1)[0][0]
    columns = []
    for cells in zip(*(row for row in rows if len(row) == width and any(row)), strict=True):
        with suppress(ValueError, StopIteration):
            start = next(index for index, cell in enumerate(cells) if cell.strip()[-1:].isdigit())
            columns.append(np.array(cells[start:], float))
    return columns


READERS: dict[str, Callable[[Path], Columns]] = {
    "ours": read_with_ours,
    "DuckDB": read_with_duckdb,
    "DuckDB, ignore_errors": lambda path: read_with_duckdb(path, skips_bad_rows=True),
    "CleverCSV": read_with_clevercsv,
}


def judge(reader: Callable[[Path], Columns], path: Path, axes: Columns) -> str:
    """Return whether the file with these true `axes` is read rightly, refused or misread."""
    columns = [column[~np.isnan(column)] for column in reader(path)]

    def is_whole(axis: np.ndarray) -> bool:
        return any(x.shape == axis.shape and np.allclose(x, axis) for x in columns)

    def is_present(axis: np.ndarray) -> bool:
        return any(np.isin(axis.astype("f4"), x.astype("f4")).mean() > 0.5 for x in columns)

    if all(map(is_whole, axes)):
        return "right"
    return "misread" if any(is_present(x) and not is_whole(x) for x in axes) else "refused"


def generate_logs(set_count: int) -> Iterator[tuple[str, Columns]]:
    """Yield the text of a log and its true axes, for each set that must be read."""
    for seed in range(set_count):
        case = draw_case(seed)
        lines = next(iter(case.files.values()))
        if case.cause or case.layout.oddity or isinstance(lines, bytes):
            continue
        reading_lines = [line for line in lines if line.take is not None]
        rows = [line.take.readings[line.index] for line in reading_lines]
        # A damaged line has lost its reading, so nobody can read the whole truth.
        is_intact = all(
            {f"{value:.{case.session.decimals}f}" for value in row}
            <= set(cells := line.text.split(case.layout.separator))
            and len(cells) == len(case.layout.columns)
            for line, row in zip(reading_lines, rows, strict=True)
        )
        if rows and is_intact and case.layout.style != "plotter":  # name:value is no CSV
            text = "".join(line.text + case.layout.line_end for line in lines)
            yield text, list(np.array(rows, float).round(case.session.decimals).T)


def main() -> None:
    """Print the counts of each reader."""
    counts = {name: Counter[str]() for name in READERS}
    with TemporaryDirectory() as folder:
        for number, (text, axes) in enumerate(generate_logs(int(sys.argv[1]))):
            path = Path(folder, f"{number}.csv")
            path.write_bytes(text.encode())
            for name, reader in READERS.items():
                counts[name][judge(reader, path, axes)] += 1
    for name, outcomes in counts.items():
        print(f"{name}: {dict(sorted(outcomes.items()))}")


if __name__ == "__main__":
    main()
