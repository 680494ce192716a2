"""A step that a whole kind of error shares is said once, and only for that kind."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.cli.large_results import ended
from tinymlaas.cli.errors import explain
from tinymlaas.client.reports.hints import hints_for_failed_job, next_steps
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import CompilerCrashed, Rejection, UnsupportedModel
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.job_status import JobStatus
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.results.report import CompileResult
from tinymlaas.module.signing import dsse

REFUSED = {"reasons": UnsupportedModel("DFT: the inverse transform is not supported").reasons}
UNLISTED = {"reasons": Rejection("operator 3 (Det) is not supported").reasons}


def has_hint(result: CompileResult, code: Code) -> bool:
    """Return whether the result gets the hint, which must be the same on a laptop and a farm."""
    job = JobStatus.model_construct(
        status=JobState(result.status.value),
        reasons=result.reasons,
        notes=result.notes,
        candidates=result.candidates,
        ways=(),
    )
    on_laptop = any(map(code.matches, next_steps(result, Path("m"), Options().checked(), "host")))
    assert any(map(code.matches, hints_for_failed_job(job))) == on_laptop
    return on_laptop


@pytest.mark.parametrize(
    ("reports", "is_expected"),
    [
        ([REFUSED], True),
        ([UNLISTED, {"reason_code": "other-format"}], True),
        ([REFUSED, {"reason_code": "too-large"}], False),
        ([REFUSED, {"reason_code": "over-limit"}], False),
        ([REFUSED, {"status": "verified"}], False),
        ([], False),
    ],
)
def test_replacing_a_layer_is_advised_only_if_no_compiler_takes_the_model(
    reports: list[dict[str, object]], is_expected: bool
) -> None:
    assert has_hint(ended("rejected", *reports), Code.REPLACE_LAYER) == is_expected


def test_crash_asks_for_a_report_unless_a_note_does() -> None:
    reasons = CompilerCrashed("the job ended without an answer").reasons
    crashed = ended("failed", {}).model_copy(update={"reasons": reasons})
    assert has_hint(crashed, Code.RETRY_OR_REPORT)
    noted = crashed.model_copy(update={"notes": (Code.OWN_COMPILER_DEFECT(candidates="native"),)})
    assert not has_hint(noted, Code.RETRY_OR_REPORT)


def test_malformed_envelope_is_explained_with_a_next_step() -> None:
    with pytest.raises(Rejection) as raised:
        dsse.parse(b"{}")
    (hint,) = explain(raised.value).hints
    assert "get the file and its signature again" in hint
