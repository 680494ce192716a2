"""Lays out the table that compares boards of any class: memory, time and energy."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from rich import box
from rich.console import RenderableType
from rich.text import Text

from tinymlaas.client.reports.render.table import UncutTable
from tinymlaas.client.reports.report_text import format_3_digits, number, unused_accelerator
from tinymlaas.contract.module.manifest import Level
from tinymlaas.contract.results.report import CompileResult


def render_board_comparison(results: dict[str, CompileResult]) -> Iterator[RenderableType]:
    """Yield the table that compares boards, then notes such as why a board has no module."""
    table = UncutTable(box=box.SIMPLE_HEAD, show_edge=False, pad_edge=False, padding=(0, 0))
    table.add_column("board")
    for heading in ("module", "flash B", "RAM B", "ms", "µJ", "time is"):
        words = heading in ("module", "time is")
        table.add_column(heading, justify="left" if words else "right", no_wrap=True)
    notes = []
    estimated = False
    for board, result in results.items():
        if result.chosen is None:
            table.add_row(board, Text(result.status, style="red"), *"–" * 5)
            notes += _first_reason_lines(board, result.reasons)
            continue
        winner = result.candidates[result.chosen]
        table.add_row(
            board,
            winner.verdict,
            number(winner.flash_bytes),
            number(winner.ram_bytes),
            format_3_digits(winner.milliseconds),
            format_3_digits(winner.microjoules),
            str(winner.cycle_level or "–"),
        )
        notes += _first_reason_lines(board, winner.reasons)
        notes += (f"{board}: {kind} {reason}" for kind, reason in unused_accelerator(result))
        if winner.time_error is not None and winner.milliseconds is not None:
            notes.append(f"{board}: time error: {winner.time_error.text}")
        estimated |= winner.cycle_level is Level.ESTIMATED
    yield table
    yield from map(Text, notes)
    if estimated:
        yield Text("estimated: from counted instructions; 'tinymlaas verify --ssh' measures")


def _first_reason_lines(board: str, reasons: Sequence[str]) -> list[str]:
    json_hint = f" (--json has {len(reasons) - 1} more)" if len(reasons) > 1 else ""
    return [f"{board}: {reason}{json_hint}" for reason in reasons[:1]]
