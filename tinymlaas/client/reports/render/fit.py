"""Lays out the table of boards that can run a model."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from rich import box
from rich.console import RenderableType
from rich.text import Text

from tinymlaas.client.reports.render.table import UncutTable
from tinymlaas.client.reports.report_text import format_3_digits, format_in_millions, number
from tinymlaas.contract.module.manifest import Level
from tinymlaas.contract.results.fit import BoardFit, FitReport, Verdict

_STYLES = {Verdict.FITS: "green", Verdict.TIGHT: "yellow"}
_MAY_FIT = (Verdict.FITS, Verdict.TIGHT)
_LISTED_REASONS = 8


def board_fits(report: FitReport, *, quantisable: bool = False) -> Iterator[RenderableType]:
    """Yield the table of boards that may run the model, and why the others cannot.

    A `quantisable` model is float and may fit more boards as int8.
    """
    able = [board for board in report.boards if board.verdict in _MAY_FIT]
    table = UncutTable(box=box.SIMPLE_HEAD, show_edge=False, pad_edge=False, padding=(0, 0))
    for heading in ("board", "verdict", "compiler", "known"):
        table.add_column(heading, no_wrap=heading != "compiler", overflow="fold")
    has_instructions = any(board.instructions is not None for board in able)
    for heading in ("flash B", "used", "RAM B", "used", *(["instr."] if has_instructions else [])):
        table.add_column(heading, justify="right", no_wrap=True)
    timed = any(board.time_level is Level.ESTIMATED for board in able)
    if timed:
        table.add_column("ms", justify="right", no_wrap=True)
    for board in able:
        took = [format_3_digits(board.milliseconds)] if timed else []
        instructions = [format_in_millions(board.instructions)] if has_instructions else []
        table.add_row(*_board_row_cells(board), *instructions, *took)
    yield table if able else Text(f"no known board is likely to run {report.model}")
    for board in able:
        if board.milliseconds is not None and board.time_level is not Level.ESTIMATED:
            yield Text(_format_time_and_energy(board))
    unable = [board for board in report.boards if board.verdict not in _MAY_FIT]
    for board in (*(board for board in able if board.reasons), *unable):
        reasons = "; ".join(board.reasons[:_LISTED_REASONS])
        yield Text(f"{board.board}: {board.verdict}: {reasons}")
    if any(board.level is Level.ESTIMATED for board in able):
        yield Text("estimated: where there is room, compile may take more memory to be faster")
    counts = Counter(board.verdict for board in report.boards)
    if counts[Verdict.TIGHT]:
        yield Text(
            "tight: only linking shows whether the model fits; --verify N compiles for the first N "
            "boards to be sure"
        )
    if unable and quantisable:
        yield Text("this is for the float model; as int8 it may fit more boards: add --int8")


def _format_time_and_energy(board: BoardFit) -> str:
    energy = "" if board.microjoules is None else f" and {format_3_digits(board.microjoules)} µJ"
    took = format_3_digits(board.milliseconds)
    cycles = "" if board.cycles is None else f" ({board.cycles:,} cycles)"
    return f"{board.board}: {took} ms{energy} per inference{cycles}"


def _board_row_cells(board: BoardFit) -> tuple[RenderableType, ...]:
    return (
        board.board,
        Text(board.verdict.value, style=_STYLES[board.verdict]),
        board.compiler or "–",
        "–" if board.level is None else str(board.level),
        number(board.flash_bytes),
        _format_used_percent(board.flash_bytes, board.flash_capacity),
        number(board.ram_bytes),
        _format_used_percent(board.ram_bytes, board.ram_capacity),
    )


def _format_used_percent(used: int | None, capacity: int) -> str:
    """Format the used share of a board's flash or RAM, rounded up to a whole percent."""
    return "–" if used is None or not capacity else f"{-(-100 * used // capacity)}%"
