"""A result that is only near its reference is called so, and no stored or sent text changes."""

import json

import pytest

from tinymlaas.cli.output import Output
from tinymlaas.contract.results.report import (
    CandidateReport,
    CandidateStatus,
    CompileResult,
    ResultStatus,
    to_json_output,
)
from tinymlaas.contract.wire import parse


def report(status: CandidateStatus = CandidateStatus.VERIFIED, **numbers) -> CandidateReport:
    return CandidateReport(compiler="c", kernels="", status=status, **numbers)


@pytest.mark.parametrize(
    ("found", "called"),
    [
        (report(max_rel_error=0.02, bit_exact=False), "near"),
        (report(max_rel_error=1e-7, bit_exact=False), "verified"),
        (report(max_rel_error=0.0, bit_exact=True), "verified"),
        (report(CandidateStatus.BUILT, max_rel_error=0.02), "built"),
        (report(CandidateStatus.REJECTED), "rejected"),
    ],
)
def test_near_status_needs_a_verified_module_with_more_than_rounding_error(found, called) -> None:
    assert found.verdict == called


def test_json_adds_near_without_changing_the_status(capsys) -> None:
    off, equal = report(max_rel_error=0.02), report(max_rel_error=0.0, bit_exact=True)
    result = CompileResult(status=ResultStatus.DONE, chosen=0, candidates=(off, equal))
    Output(as_json=True).json(result)
    text = capsys.readouterr().out
    first, second = json.loads(text)["candidates"]
    assert (first["status"], first["verdict"]) == ("verified", "near")
    assert "verdict" not in second
    assert CompileResult.model_validate_json(text) == result


def test_stored_and_sent_results_omit_unset_fields_and_the_verdict() -> None:
    off, known = (
        report(max_rel_error=0.02),
        {name for name, field in CandidateReport.model_fields.items() if not field.exclude_if}
        - {"printed"},
    )
    assert json.loads(off.model_dump_json()).keys() == known
    assert off.model_dump(mode="json").keys() == known


def test_message_parsing_stays_strict() -> None:
    off = report(max_rel_error=0.02, reasons=("a",))
    assert parse(off.model_dump_json().encode(), CandidateReport) == off
    result = CompileResult(status=ResultStatus.DONE, candidates=(off,))
    assert parse(json.dumps(to_json_output(result)).encode(), CompileResult) == result
