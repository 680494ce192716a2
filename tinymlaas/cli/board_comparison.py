"""Compiles a model for several boards, for the comparison table of ``compile`` and ``fit``."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from tinymlaas.cli.errors import explain
from tinymlaas.cli.output import Output
from tinymlaas.client.orders.model_files import UserModel
from tinymlaas.client.reports.hints import next_steps
from tinymlaas.client.reports.summary import notes_to_show
from tinymlaas.client.workflows.compilation import compile_anywhere
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.errors import TinymlaasError, UsageError
from tinymlaas.contract.module.manifest import Level
from tinymlaas.contract.module.timing import NATIVE_MACHINES
from tinymlaas.contract.progress import PrefixedProgress
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.results.report import CandidateStatus, CompileResult, ResultStatus
from tinymlaas.system.settings import from_environment
from tinymlaas.targets import catalog
from tinymlaas.targets.overrides import Overrides
from tinymlaas.targets.speed import with_time

if TYPE_CHECKING:
    from tinymlaas.client.jobs.http.client import HttpClient

CLASSES = (
    "arduino-uno",
    "rpi-pico",
    "nucleo-l4r5zi",
    "nucleo-h743zi",
    "corstone-300-u55-128",
    "raspberry-pi-4",
    "wasm",
    "x86-64",
    "gpu",
    "colorlight-i5",
)
"""The boards that ``fit --compare`` uses: one of each class of hardware, the smallest first."""


@dataclass(frozen=True)
class BoardComparisonRow:
    """One row of a comparison of boards: the board, and the result of compiling for it."""

    board: DeviceProfile
    result: CompileResult
    board_argument: str  # as the user has typed it


def compile_for_boards(
    model: Path,
    boards: Sequence[str],
    directory: Path,
    options: Options,
    output: Output,
    farm: HttpClient | None = None,
    *,
    details: bool = False,
) -> list[BoardComparisonRow]:
    """Compile a model for each board in turn. A failure for one board does not stop the others.

    Raises:
        Rejection: a board is unknown, two have one name, or no board could be tried.
    """
    boards_by_name: dict[str, tuple[str, DeviceProfile]] = {}
    for board_argument in boards:
        board = catalog.get(board_argument, Overrides.of(options))
        if boards_by_name.setdefault(board.name, (board_argument, board))[1] != board:
            raise UsageError(f"--board: two profiles have the name {board.name}; rename one")
    user_model = UserModel(model, options)
    rows = []
    remarks = list[str]()
    errors = []
    with output.progress(details=details) as progress:
        for board_argument, board in boards_by_name.values():
            try:
                done = compile_anywhere(
                    farm,
                    user_model,
                    board_argument,
                    directory,
                    options,
                    PrefixedProgress(progress, board.name),
                )
                result = done.result if farm else _with_timing(done.result, board)
                remarks += done.remarks
            except TinymlaasError as error:
                errors.append(error)
                failure = explain(error).report
                result = CompileResult(status=failure.status, reasons=failure.reasons)
            rows.append(BoardComparisonRow(board, result, board_argument))
    # The same error for every board is reported once, in place of a table.
    if len(errors) == len(rows) and len({error.reasons for error in errors}) == 1:
        raise errors[0]
    output.notices(notes_to_show(dict.fromkeys(remarks), details=details or output.as_json))
    return rows


def list_next_steps(
    rows: Sequence[BoardComparisonRow], model: Path, options: Options, arguments: Sequence[str] = ()
) -> list[str]:
    """Return what to try for the boards that have no module; see `next_steps`."""
    hints = (
        hint
        for row in rows
        if row.result.status is ResultStatus.REJECTED
        for hint in next_steps(row.result, model, options, row.board_argument, arguments)
    )
    return list(dict.fromkeys(hints))


def _with_timing(result: CompileResult, board: DeviceProfile) -> CompileResult:
    """Measure the inference time of a host or WebAssembly module that has none yet.

    Such modules are timed during the compile only if there are several candidates to choose from.
    """
    if result.chosen is None or result.module is None:
        return result
    reports = list(result.candidates)
    winner = reports[result.chosen]
    # Only a module that runs on this machine's own processor can be timed here.
    runs_natively = winner.status is CandidateStatus.VERIFIED and winner.machine in NATIVE_MACHINES
    if winner.milliseconds is not None or not runs_natively:
        return result
    from tinymlaas.module.archive import read_archive
    from tinymlaas.module.verify.replay.stopwatch import time_modules

    archive = read_archive(Path(result.module).read_bytes())
    (took,) = time_modules([archive], from_environment().toolchain_cache)
    reports[result.chosen] = with_time(winner, board, took, Level.MEASURED)
    return result.model_copy(update={"candidates": tuple(reports)})
