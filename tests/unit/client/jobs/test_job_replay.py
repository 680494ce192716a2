"""A stored job is repeated with the compiler that its name stood for."""

import pytest

from tests.support.scheduler.world import request
from tinymlaas.client.jobs.job_replay import with_current_compiler
from tinymlaas.contract.results.report import CandidateReport, CompileResult


def result_of(candidates: str, chosen: int | None) -> CompileResult:
    reports = tuple(
        CandidateReport(compiler=compiler, kernels=kernels, status="verified")
        for compiler, kernels in (name.split("/") for name in candidates.split())
    )
    return CompileResult.model_construct(candidates=reports, chosen=chosen)


@pytest.mark.parametrize(
    ("choice", "candidates", "chosen", "expected"),
    [
        ("tvm", "native/portable tvm/alone", 0, "native"),
        ("tvm", "native/portable tvm/alone", 1, "tvm"),
        ("tvm", "tvm/alone", None, "tvm"),
        ("tvm", "", None, "tvm"),
        ("tflm", "native/portable", 0, "native"),
        ("cmsis-nn", "cmsis-nn/arm native/portable", None, "native"),
        ("cmsis-nn", "cmsis-nn/portable", 0, "native"),  # as 0.1.0 called our compiler
        ("cmsis-nn/portable", "", None, "native"),
        ("tvm/generated", "native/portable tvm/alone", 1, "tvm"),
        ("cmsis-nn/arm", "cmsis-nn/arm", 0, "cmsis-nn/arm"),
        ("auto", "native/portable tvm/alone", 0, "auto"),
    ],
)
def test_a_vendors_name_that_stood_for_our_compiler_is_repeated_as_native(
    choice: str, candidates: str, chosen: int | None, expected: str
) -> None:
    order = request("t", "j", compiler=choice).data
    repeated = with_current_compiler(order, result_of(candidates, chosen))
    assert repeated == order.model_copy(update={"compiler": expected})
