"""A job past its deadline is not blamed on the machine."""

from pathlib import Path

from tinymlaas.client.reports.hints import next_steps
from tinymlaas.contract.codes import Code
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.results.report import CompileResult


def test_missed_deadline_does_not_suggest_running_doctor() -> None:
    failed = CompileResult(status="failed", reasons=("its deadline passed while it was compiling",))
    assert list(next_steps(failed, Path("m"), Options(deadline="1s").checked(), "host")) == []
    assert list(next_steps(failed, Path("m"), Options().checked(), "host")) == [Code.RUN_DOCTOR()]
