"""Estimates a model's size on every known board, and verifies it on the smallest."""

from __future__ import annotations

import tempfile
from dataclasses import replace
from pathlib import Path

from tinymlaas.client.workflows.local.this_machine import LocalMachine
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.errors import Rejection, TinymlaasError
from tinymlaas.contract.progress import PrefixedProgress, Progress
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.results.fit import BoardFit, FitReport, Verdict
from tinymlaas.contract.results.report import CompileResult, ResultStatus
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.module.toolchain.cross_compilers import why_cannot_link
from tinymlaas.scheduler.rules.fitting import (
    apply_clock_requirement,
    core_group_key,
    sort_board_fits,
    update_fit_from_result,
)
from tinymlaas.scheduler.rules.fitting import fit as judged
from tinymlaas.targets import catalog
from tinymlaas.targets.overrides import Overrides


def find_board_fits(
    machine: LocalMachine, model: Path | UserFile, options: Options, verify: int, progress: Progress
) -> FitReport:
    """Estimate which boards can run `model`, and compile it for the best `verify` of them.

    `verify` is a number of boards. The caller must have validated `options` with `checked`.

    Raises:
        Rejection: the model is not accepted.
    """
    progress.stage("estimates", "asking the compilers for each core")
    boards = sort_board_fits(_estimate_board_fits(machine, model, options))
    progress.end("estimates", f"of {len(boards)} boards")
    if options.max_time is not None:
        from tinymlaas.client.workflows.fit.times import add_times  # loads the whole client

        profiles = _profiles_with_clock(boards, options["clock"])
        boards = sort_board_fits(add_times(model, options, boards, profiles, progress))
    boards = sort_board_fits(_verify_best_boards(model, options, boards, verify, progress))
    return FitReport(model=model.name or "model", boards=tuple(boards))


def to_int8(
    machine: LocalMachine, model: Path | UserFile, options: Options
) -> tuple[Path | UserFile, Options]:
    """Return the int8 form of a float model, and the options without those that it has applied."""
    int8_model = machine.quantise_for_sizes(model, options)
    if int8_model is model:
        return model, options
    return int8_model, replace(options, shapes=None, signature=None)


def _estimate_board_fits(
    machine: LocalMachine, model: Path | UserFile, options: Options
) -> list[BoardFit]:
    """Estimate whether the model fits each known board. Compilers are asked once for each core."""
    by_core: dict[str, list[DeviceProfile]] = {}
    for profile in catalog.all_boards():
        if not profile.memory or profile.accelerator or profile.capability_class().custom_core:
            continue  # nothing is estimated for these
        by_core.setdefault(core_group_key(profile), []).append(profile)
    estimates = machine.estimate_sizes(model, options, [*by_core.values()])
    return [
        apply_clock_requirement(judged(profile, estimates[profile.name]), profile, options["clock"])
        for group in by_core.values()
        for profile in group
    ]


def _verify_best_boards(
    model: Path | UserFile, options: Options, boards: list[BoardFit], count: int, progress: Progress
) -> list[BoardFit]:
    """Replace the estimates of the first `count` promising boards by a real compile and run.

    Boards for which this machine has no toolchain are skipped and not counted.
    """
    updated_boards = []
    for board in boards:
        if count == 0 or board.verdict is Verdict.NO:
            updated_boards.append(board)
            continue
        unlinkable = why_cannot_link(board.core)
        if unlinkable:
            reasons = (*board.reasons, unlinkable)
            updated_boards.append(board.model_copy(update={"reasons": reasons}))
            continue
        from tinymlaas.client.workflows.compilation import compile_here  # slow, and seldom needed

        count -= 1
        with tempfile.TemporaryDirectory() as folder:
            try:
                board_progress = PrefixedProgress(progress, board.board)
                result = compile_here(
                    model, board.board, Path(folder), options, board_progress
                ).result
            except TinymlaasError as error:  # keep the results of the other boards
                is_rejected = isinstance(error, Rejection)
                status = ResultStatus.REJECTED if is_rejected else ResultStatus.FAILED
                result = CompileResult(status=status, reasons=error.reasons)
        updated_boards.append(update_fit_from_result(board, result, options["max_time"]))
    return updated_boards


def _profiles_with_clock(boards: list[BoardFit], clock: int | None) -> dict[str, DeviceProfile]:
    """Return each board's profile by name, with its clock set to `clock` Hz if that is given."""
    return {board.board: catalog.get(board.board, Overrides(clock)) for board in boards}
