"""Suggests what to try if a job has no module: the ways that fit, other boards, int8."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from tinymlaas.contract.accelerators import FPGA
from tinymlaas.contract.codes import Code, Message
from tinymlaas.contract.errors import CompilerCrashed, ReasonCode, Rejection, UnsupportedModel
from tinymlaas.contract.quoting import command_line
from tinymlaas.contract.requests.options import BOARD, OPTIONS, Options, to_arguments
from tinymlaas.contract.text import path_text
from tinymlaas.system.addresses import find_address

if TYPE_CHECKING:
    from tinymlaas.contract.job.job_status import JobStatus
    from tinymlaas.contract.results.report import CandidateReport, CompileResult
    from tinymlaas.contract.results.ways import WayToFit
    from tinymlaas.data.user_files.excerpts import UserFile

_SAMPLES = "SAMPLES.npz"
_TRY_INT8 = f"add --int8 --calibration {_SAMPLES}"


def hints_for_failed_job(job: JobStatus) -> Iterator[str]:
    """Yield hints for a farm job that failed or was rejected, without reading its model."""
    from tinymlaas.contract.job.client_messages import JobState

    causes = {report.cause for report in job.candidates}
    if job.status is JobState.FAILED and ReasonCode.NOT_INSTALLED in causes:
        yield Code.RUN_DOCTOR()
    if job.status is JobState.FAILED and _needs_crash_hint(job):
        yield Code.RETRY_OR_REPORT()
    if job.status is JobState.REJECTED and _is_unsupported(job.candidates):
        yield Code.REPLACE_LAYER()
    yield from (_describe_way(way, _write_changes(way)) for way in job.ways)
    if job.status is JobState.REJECTED and ReasonCode.TOO_LARGE in causes:
        yield _larger_board_hint(job.candidates, Path("MODEL"), Options())


def _has_code(messages: Iterable[str], *codes: str) -> bool:
    return any(isinstance(message, Message) and message.code in codes for message in messages)


def _needs_crash_hint(result: CompileResult | JobStatus) -> bool:
    """Return whether a step of the job has crashed, and no note asks for a report already."""
    defect_codes = (Code.OWN_COMPILER_DEFECT.code, Code.ADAPTER_DEFECT.code)
    has_crashed = _has_code(result.reasons, CompilerCrashed.code)
    return has_crashed and not _has_code(result.notes, *defect_codes)


def _is_unsupported(reports: Sequence[CandidateReport]) -> bool:
    """Return whether a compiler refuses the model, and none would take it with other limits."""
    from tinymlaas.contract.results.report import CandidateStatus

    if any(
        report.status is not CandidateStatus.REJECTED
        or report.cause in (ReasonCode.TOO_LARGE, ReasonCode.OVER_LIMIT)
        for report in reports
    ):
        return False
    # The scheduler refuses the operators that a compiler does not list, with the general code.
    reasons = (reason for report in reports if report.cause is None for reason in report.reasons)
    return _has_code(reasons, UnsupportedModel.code, Rejection.code)


def _exceeds_fpga(reports: Sequence[CandidateReport]) -> bool:
    """Return whether a candidate was too large for an FPGA; `tinymlaas fit` does not list FPGAs."""
    chips = (report.chip for report in reports if report.cause is ReasonCode.TOO_LARGE)
    return any(chip is not None and chip.name == FPGA for chip in chips)


def _larger_board_hint(reports: Sequence[CandidateReport], model: Path, options: Options) -> str:
    if _exceeds_fpga(reports):
        return Code.TRY_LARGER_FPGA()
    values = {name: options[name] for name in ("shapes", "signature", "features")}
    if not isinstance(values["features"], str | Path):
        del values["features"]
    # Calibration samples are no sign: a forest takes them too, and has no int8 form.
    int8 = ["--int8"] if any(x.quantised and not x.int8_weights for x in reports) else []
    words = ["tinymlaas", "fit", _format_file_argument(model), *_write_options(values), *int8]
    return Code.TRY_OTHER_BOARDS(command=command_line(words))


def next_steps(
    result: CompileResult,
    model: Path | UserFile,
    options: Options,
    board: str,
    arguments: Sequence[str] | None = None,
) -> Iterator[str]:
    """Yield hints on what to try when a compile gave no module. `options` must be checked.

    The command line gives its further `arguments`, and gets each way that fits as a whole command.
    """
    from tinymlaas.contract.results.report import ResultStatus

    quantised = options.calibration is not None
    causes = {report.cause for report in result.candidates}
    # Before there are candidates, only the sandbox and the libraries that read models can fail.
    # But a job past its deadline reports no candidates either.
    failed_before_building = not causes and options.deadline is None
    if result.status is ResultStatus.FAILED and (
        ReasonCode.NOT_INSTALLED in causes or failed_before_building
    ):
        yield Code.RUN_DOCTOR()
    if result.status is ResultStatus.FAILED and _needs_crash_hint(result):
        yield Code.RETRY_OR_REPORT()
    if result.status is not ResultStatus.REJECTED:
        return
    if _is_unsupported(result.candidates):
        yield Code.REPLACE_LAYER()
    if not quantised and causes - {ReasonCode.OTHER_FORMAT} == {ReasonCode.NEEDS_INT8}:
        yield Code.MAY_WORK_AS_INT8(advice=_TRY_INT8)
    file = (model if isinstance(model, Path) else getattr(model, "origin", None)) or Path("MODEL")
    for way in _for_board_as_typed(result.ways, board):
        if arguments is None:
            yield _describe_way(way, _write_changes(way))
        else:
            yield _describe_way(way, _write_command(way, file, options, board, arguments))
    if ReasonCode.TOO_LARGE in causes:
        yield _larger_board_hint(result.candidates, file, options)


def _for_board_as_typed(ways: Iterable[WayToFit], board: str) -> Iterator[WayToFit]:
    """Yield the ways, with external memory added to the user's own name for the `board`."""
    from tinymlaas.contract.results.ways import EXTERNAL_MEMORY
    from tinymlaas.targets import external_memory, profile_files

    for way in ways:
        if way.kind != EXTERNAL_MEMORY:
            yield way
        elif not profile_files.file_of(board):  # nothing can be added to a file
            _, additions = external_memory.split_additions(way.board or "")
            name, typed_additions = external_memory.split_additions(board)
            new_additions = {x: size for x, size in additions.items() if x not in typed_additions}
            larger_board = external_memory.join_additions(name, typed_additions | new_additions)
            yield way.model_copy(update={"board": larger_board})


def _describe_way(way: WayToFit, advice: str) -> str:
    time = "" if way.milliseconds is None else f", in {float(f'{way.milliseconds:.2g}'):,g} ms"
    return Code.WAY_TO_FIT(
        fits="may just fit" if way.tight else "fits",
        how=way.describe(),
        flash_bytes=way.flash_bytes,
        ram_bytes=way.ram_bytes,
        time=time,
        advice=advice,
        kind=way.kind,
    )


def _write_changes(way: WayToFit) -> str:
    """Return what to change in a job whose whole command is not known."""
    words = ["--board", way.board] if way.board else []
    words += ["--int8", "--calibration", _SAMPLES] if way.int8 else []
    return f"give {command_line([*words, *_write_options({'options': way.options})])}"


def _write_command(
    way: WayToFit, model: Path, options: Options, board: str, arguments: Sequence[str]
) -> str:
    """Return the job's command, with the changes of `way`."""
    from tinymlaas.contract.results.ways import OTHER_BOARD

    # The clock and the sizes that the user has set describe only the job's own board, and a farm
    # may have no other to measure on.
    own_board_options = {"measure", *(name for name in OPTIONS if OPTIONS[name].group == BOARD)}
    values = {
        name: options[name]
        for name in OPTIONS
        if name != "deadline" and (way.kind != OTHER_BOARD or name not in own_board_options)
    }
    values["options"] = {**(options["options"] or {}), **way.options}
    if way.int8:
        values |= {"quantised_only": True, "calibration": _SAMPLES}
    words = ["tinymlaas", "compile", _format_file_argument(model), "--board", way.board or board]
    return command_line([*words, *_write_options(values), *arguments])


def _write_options(values: Mapping[str, Any]) -> Iterator[str]:
    return to_arguments(
        {name: _format_file_argument(x) if isinstance(x, Path) else x for name, x in values.items()}
    )


def _format_file_argument(file: Path) -> str:
    name = find_address(file) or path_text(file)
    return f"./{name}" if name.startswith("-") else name
