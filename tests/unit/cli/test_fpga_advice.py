"""What the command line says of an FPGA's profile, and of a model that is too large for one."""

from __future__ import annotations

from pathlib import Path

import pytest

from tinymlaas.client.diagnostics.chip_check import check_chip
from tinymlaas.client.reports.hints import next_steps
from tinymlaas.contract.errors import ReasonCode
from tinymlaas.contract.module.chips import Chip
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.results.report import (
    CandidateReport,
    CandidateStatus,
    CompileResult,
    ResultStatus,
)
from tinymlaas.targets import catalog, check

PROFILE = catalog.find("colorlight-i5").path.read_text()


def _mistakes(folder: Path, text: str) -> list[check.Problem]:
    (path := folder / "colorlight-i5.toml").write_text(text)
    return check.check_file(path, check_chip)


@pytest.mark.parametrize(
    ("right", "wrong", "key"),
    [
        ('device = "25k"', 'device = "hx8k"', "device"),
        ("rx_pin", "rxpin", "rxpin"),
        ("oscillator_hz = 25_000_000", "oscillator_hz = 25", "oscillator_hz"),
        ("speed = 6", "baud = 12345", "baud"),
    ],
)
def test_wrong_fpga_profile_key_is_reported_with_its_line(
    right, wrong, key, tmp_path: Path
) -> None:
    text = PROFILE.replace(right, wrong)
    last = _mistakes(tmp_path, text)[-1]
    assert (last.key, last.warning) == (f"chip.{key}", False)
    assert text.splitlines()[last.line - 1].startswith(wrong)


@pytest.mark.parametrize("baud", [19_200, 38_400, 57_600])
def test_standard_baud_rates_are_accepted(baud: int, tmp_path: Path) -> None:
    assert _mistakes(tmp_path, f"{PROFILE}baud = {baud}\n") == []


def test_chip_table_for_another_compiler_only_warns(tmp_path: Path, monkeypatch) -> None:
    theirs = PROFILE.partition("[chip]")[0] + '[chip]\ndevice = "xc7a35t"\n'
    assert {each.warning for each in _mistakes(tmp_path, theirs)} == {True}
    monkeypatch.setenv("TINYMLAAS_COMPILERS", str(tmp_path))
    assert [each.warning for each in _mistakes(tmp_path, PROFILE.replace("25k", "hx8k"))] == [True]


def test_too_large_for_an_fpga_points_to_a_larger_one() -> None:
    report = CandidateReport(
        compiler="fpga",
        kernels="generated",
        status=CandidateStatus.REJECTED,
        reasons=("needs 585 block RAMs of 30",),
        reason_code=ReasonCode.TOO_LARGE,
        chip=Chip(name="fpga"),
    )
    result = CompileResult(
        status=ResultStatus.REJECTED, reasons=report.reasons, candidates=(report,)
    )
    (advice,) = next_steps(result, Path("m.tflite"), Options(), "icebreaker")
    assert "a larger FPGA" in advice
