"""Estimates the time of an inference on many boards, for ``fit --max-time``.

The model is compiled and simulated once for each kind of core. The instructions counted there are
then converted to a time with each board's clock and flash wait states.
"""

from __future__ import annotations

import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from tinymlaas.client.inference.profiles import profile_of
from tinymlaas.client.workflows.compilation import compile_here
from tinymlaas.contract.compiler_names import NATIVE
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.errors import TinymlaasError
from tinymlaas.contract.module.timing import TimeError
from tinymlaas.contract.progress import PrefixedProgress, Progress
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.results.fit import BoardFit, Verdict
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.scheduler.rules.fitting import apply_time_limit, core_group_key


def add_times(
    model: Path | UserFile,
    options: Options,
    boards: Sequence[BoardFit],
    profiles: Mapping[str, DeviceProfile],
    progress: Progress,
) -> list[BoardFit]:
    """Add an estimated inference time to each board, and apply ``--max-time`` to its verdict.

    `profiles` has each board's profile by name, and `options` must be `checked`.
    """
    fitting_boards = [board for board in boards if board.verdict in (Verdict.FITS, Verdict.TIGHT)]
    # For each kind of core, the model is compiled for the board with the most room. It sorts last,
    # and so is the one that stays in the dictionary.
    fitting_boards.sort(key=lambda board: (board.verdict is Verdict.FITS, board.ram_capacity))
    roomiest = {
        core_group_key(profiles[board.board]): profiles[board.board] for board in fitting_boards
    }
    modules = {
        core: _compile(model, options, core_profile, progress)
        for core, core_profile in roomiest.items()
    }
    # The factors turn the time of the one traced input into the mean time and the worst time.
    timed_fits = {}
    for board in fitting_boards:
        profile = profiles[board.board]
        module, mean_factor, worst_factor, time_error = modules[core_group_key(profile)] or (
            None,
            1.0,
            1.0,
            None,
        )
        timed_profile = None if module is None else profile_of(module, profile)
        if timed_profile is not None and timed_profile.milliseconds is not None:
            # The error depends on each board's memories. Only the compile knows of the floats.
            if not (time_error and time_error.floats_untested):
                time_error = timed_profile.time_error
            time_fields = {
                "milliseconds": mean_factor * timed_profile.milliseconds,
                "time_error": time_error,
            }
            timed_profile = timed_profile.model_copy(update=time_fields)
        timed_fits[board.board] = apply_time_limit(
            board, timed_profile, options["max_time"], worst_factor / mean_factor
        )
    return [timed_fits.get(board.board, board) for board in boards]


def _compile(
    model: Path | UserFile, options: Options, board: DeviceProfile, progress: Progress
) -> tuple[Archive, float, float, TimeError | None] | None:
    """Compile the model for `board`, preferring the native compiler because it is quick.

    The module holds the trace of one input. Return the module, its mean time and its worst time as
    multiples of that input's time, and their error. Return None if no compiler succeeds.
    """
    for compiler in (NATIVE, "auto") if options.compiler == "auto" else (options.compiler,):
        untimed_options = replace(options, compiler=compiler, first=True, max_time=None, clock=None)
        with tempfile.TemporaryDirectory() as folder:
            try:
                outcome = compile_here(
                    model,
                    board.name,
                    Path(folder),
                    untimed_options,
                    PrefixedProgress(progress, board.name),
                )
            except TinymlaasError:  # one core's failure must not hide the times of the others
                continue
            result = outcome.result
            if result.module is not None and result.chosen is not None:
                module = read_archive(Path(result.module).read_bytes())
                report = result.candidates[result.chosen]
                traced = profile_of(module, board)
                if not (report.worst_case and report.cycles and traced and traced.cycles):
                    return module, 1.0, 1.0, report.time_error
                worst = report.worst_case.cycles / traced.cycles
                return module, report.cycles / traced.cycles, worst, report.time_error
    return None
