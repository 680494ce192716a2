"""Appends the defects of our compiler and adapters to a file, on which a test run can fail."""

from __future__ import annotations

import contextlib
import os

from tinymlaas.contract.results.defects import list_own_defects
from tinymlaas.contract.results.report import CompileResult, name_of

VARIABLE = "TINYMLAAS_DEFECT_LOG"


def log_defects(result: CompileResult | None) -> None:
    """Append a line for each defect in a job's `result` to the file that `VARIABLE` names."""
    defects = list_own_defects(result)
    if not defects or not (path := os.environ.get(VARIABLE)):
        return
    # The job's note has the same facts, so a file that cannot be written must not stop the job.
    with contextlib.suppress(OSError), open(path, "a", encoding="utf-8") as log:
        log.writelines(f"{name_of(report)}: {'; '.join(report.reasons)}\n" for report in defects)
