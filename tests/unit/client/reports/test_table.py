"""Tables for the terminal lose no character, however narrow it is."""

from __future__ import annotations

import pytest
from rich import box

from tinymlaas.cli.output import Output
from tinymlaas.client.reports.render.table import UncutTable

JOB = "0123456789abcdef" * 2


@pytest.mark.parametrize("columns", [20, 60, 80, 200])
def test_ids_and_numbers_stay_whole(
    columns: int, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("COLUMNS", str(columns))
    table = UncutTable("job", box=box.SIMPLE_HEAD, pad_edge=False)
    table.add_column("bytes of flash", justify="right", overflow="fold")
    table.add_column("reason", overflow="fold")
    table.add_row(JOB, "4,194,304", "x" * 50 + " xx" * 10)
    Output().show(table)
    printed = capsys.readouterr().out
    assert {JOB, "4,194,304", "flash"} <= set(printed.split())
    assert printed.count("x") == 70
    assert columns == 20 or max(map(len, printed.splitlines())) <= columns
