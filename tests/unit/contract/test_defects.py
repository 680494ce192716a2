"""Which failures of a candidate are defects of our own compiler or adapters."""

from __future__ import annotations

import json
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from tinymlaas.contract import errors
from tinymlaas.contract.results.defects import has_own_defect, mark_defect
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus
from tinymlaas.module.toolchain.firmware import CannotLink, LinkOverflow, LinkRejected
from tinymlaas.module.toolchain.library_job import compile_source
from tinymlaas.module.verify.run_job import RunFailed, RunTimedOut, StackTooDeep
from tinymlaas.sandbox import error_transfer, job_files
from tinymlaas.system.tools import TimedOut

DEFECTS = (errors.Failure, errors.CompilerCrashed, LinkRejected, RunFailed)
OF_THE_MODEL = (errors.UnsupportedModel, errors.TooBigToAddress, LinkOverflow, StackTooDeep)
OF_A_LIMIT = (TimedOut, RunTimedOut, error_transfer.JobOutOfMemory, job_files.JobOutputTooLarge)
OF_THE_MACHINE = (errors.MachineFault, errors.ToolNotInstalled, errors.ToolchainError, CannotLink)


def report_after(
    error: errors.TinymlaasError, compiler: str = "native", *, built_in: bool = False
) -> CandidateReport:
    """Return the report that a scheduler gets for an `error` in a worker's sandbox."""
    decoded = error_transfer.decode(json.loads(error_transfer.encode(error)))
    reasons = mark_defect(decoded, built_in=built_in)
    report = CandidateReport(
        compiler=compiler, kernels="", status=CandidateStatus.FAILED, reasons=reasons
    )
    return CandidateReport.model_validate_json(report.model_dump_json())


@pytest.mark.parametrize("kind", [*DEFECTS, *OF_THE_MODEL, *OF_A_LIMIT, *OF_THE_MACHINE])
def test_only_wrong_code_is_a_defect(kind: type[errors.TinymlaasError]) -> None:
    assert has_own_defect(report_after(kind("it failed"))) == (kind in DEFECTS)
    assert has_own_defect(report_after(kind("it failed"), "tvm", built_in=True)) == (
        kind in DEFECTS
    )


def test_crash_of_a_users_plugin_is_not_our_defect_even_under_one_of_our_names() -> None:
    assert not has_own_defect(report_after(errors.CompilerCrashed("it failed"), "iree"))


@pytest.mark.parametrize(
    ("message", "is_defect"),
    [
        ("virtual memory exhausted: Cannot allocate memory", False),
        ("cc1: out of memory allocating 65536 bytes after a total of 135168 bytes", False),
        ("net.c:1:1: error: unknown type name", True),
    ],
)
def test_a_c_compiler_that_lacks_memory_shows_no_defect(
    message: str, is_defect: bool, tmp_path: Path
) -> None:
    command = ["bash", "-c", f"echo '{message}' >&2; exit 1"]
    toolchain: Any = SimpleNamespace(
        compiler="gcc", headers=None, elf_machine="EM_ARM", command=lambda *_: command
    )
    with pytest.raises(errors.CompilerCrashed, match=message) as raised:
        compile_source(toolchain, (), "net.c", "net.o", tmp_path)
    assert has_own_defect(report_after(raised.value)) == is_defect
