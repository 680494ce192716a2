"""The result of a job whose model is too large for its board."""

from __future__ import annotations

from tinymlaas.contract.results.report import CompileResult


def ended(status: str, *reports: dict[str, object]) -> CompileResult:
    plain = {"compiler": "a", "kernels": "", "status": status, "reasons": ("in any words",)}
    return CompileResult.model_validate(
        {"status": status, "candidates": [plain | each for each in reports]}
    )


LARGE = ended("rejected", {"reason_code": "too-large"}, {"reason_code": "needs-int8"})
