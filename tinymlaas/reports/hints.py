"""Suggests what to try if no module fits the board: int8 (with a size estimate), other boards."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING

from tinymlaas.contract.accelerators import FPGA
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import ReasonCode, TinymlaasError
from tinymlaas.contract.quoting import command_line
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.text import path_text
from tinymlaas.settings.sandbox import has_job_runner
from tinymlaas.system.addresses import find_address

if TYPE_CHECKING:
    from tinymlaas.contract.device import DeviceProfile
    from tinymlaas.contract.job.job_status import JobStatus
    from tinymlaas.contract.models.model import ModelSummary
    from tinymlaas.contract.results.report import CandidateReport, CompileResult
    from tinymlaas.user_files.excerpts import UserFile

_TRY_INT8 = "add --int8 --calibration SAMPLES.npz"
_FLOAT32_BYTES = 4  # a float32 tensor takes four times the bytes of an int8 tensor


def hints_for_failed_job(job: JobStatus) -> Iterator[str]:
    """Yield hints for a farm job that failed or was rejected, without reading its model."""
    from tinymlaas.contract.job.client_messages import JobState

    causes = {report.cause for report in job.candidates}
    if job.status is JobState.FAILED and ReasonCode.NOT_INSTALLED in causes:
        yield Code.RUN_DOCTOR()
    if job.status is JobState.REJECTED and ReasonCode.TOO_LARGE in causes:
        on_fpga = _exceeds_fpga(job.candidates)
        yield Code.TRY_LARGER_FPGA() if on_fpga else _fit_command_hint(Path("MODEL"))


def _exceeds_fpga(reports: Sequence[CandidateReport]) -> bool:
    """Return whether a candidate was too large for an FPGA; `tinymlaas fit` does not list FPGAs."""
    chips = (report.chip for report in reports if report.cause is ReasonCode.TOO_LARGE)
    return any(chip is not None and chip.name == FPGA for chip in chips)


def _fit_command_hint(model: Path) -> str:
    return Code.TRY_OTHER_BOARDS(
        command=command_line(["tinymlaas", "fit", find_address(model) or path_text(model)])
    )


def next_steps(
    result: CompileResult, model: Path | UserFile, options: Options, board: str
) -> Iterator[str]:
    """Yield hints on what to try when a compile gave no module. `options` must be checked."""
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
    if result.status is not ResultStatus.REJECTED:
        return
    if not quantised and causes - {ReasonCode.OTHER_FORMAT} == {ReasonCode.NEEDS_INT8}:
        yield Code.MAY_WORK_AS_INT8(advice=_TRY_INT8)
    if ReasonCode.TOO_LARGE not in causes:
        return
    if _exceeds_fpga(result.candidates):
        yield Code.TRY_LARGER_FPGA()
        return
    yield from _external_memory_hints(result, options, board)
    if not has_job_runner() or find_spec("onnx") is None:  # a farm has read the model; we cannot
        if not quantised:
            yield Code.MAY_FIT_AS_INT8(advice=_TRY_INT8)
        return
    from tinymlaas.contract.tensors import DType
    from tinymlaas.model_preparation.this_machine import LocalMachine
    from tinymlaas.targets import catalog
    from tinymlaas.targets.overrides import Overrides

    if quantised:  # `fit` does not quantise, so it would judge the much larger float model
        yield Code.TRY_OTHER_BOARDS_AS_INT8()
        return
    try:
        machine = LocalMachine()
        if isinstance(model, Path):
            summary = machine.inspect(model, options).summary
        else:
            summary = machine.inspect_content(model.data or b"", model.name, options).summary
        device = catalog.get(board, Overrides.of(options))
    except TinymlaasError:  # what is wrong with either was already reported
        return
    if summary.dtype is DType.FLOAT32 and not summary.stays_float:
        yield _int8_size_hint(summary, device)
    file = model if isinstance(model, Path) else getattr(model, "origin", None)
    yield _fit_command_hint(file or Path("MODEL"))


def _external_memory_hints(result: CompileResult, options: Options, board: str) -> Iterator[str]:
    from tinymlaas.targets import catalog, external_memory, profile_files
    from tinymlaas.targets.overrides import Overrides

    if profile_files.file_of(board) or external_memory.psram_bytes(board):
        return  # nothing can be added to a file, and that PSRAM was tried
    device = catalog.get(board, Overrides.of(options))
    for kind in external_memory.find_lacking_memory(result.candidates, device):
        for name in external_memory.list_additions(device, kind):
            larger = command_line(["--board", f"{board}+{name}=8M"])
            yield Code.TRY_EXTERNAL_MEMORY(memory="RAM" if kind == "ram" else kind, board=larger)


def _int8_size_hint(summary: ModelSummary, device: DeviceProfile) -> str:
    from tinymlaas.contract.device import MemoryKind

    flash = summary.parameters  # one byte each as int8
    ram = -(-summary.estimated_ram_bytes // _FLOAT32_BYTES)
    target = device.capability_class()
    rooms = (target.capacity(MemoryKind.FLASH), target.capacity(MemoryKind.RAM))
    needs = f"{flash:,} B of flash for weights and {ram:,} B of RAM (estimated)"
    if any(
        room is not None and used > room for used, room in zip((flash, ram), rooms, strict=True)
    ):
        return Code.TOO_LARGE_AS_INT8(board=device.name, needs=needs)
    return Code.FITS_AS_INT8(needs=needs, advice=_TRY_INT8)
