"""A long build shows its figures early, and shares its simulation among idle processors."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.project.project import DIGITS
from tinymlaas.client.jobs.embedded.workers import Workers
from tinymlaas.client.workflows.compilation import compile_here
from tinymlaas.contract.codes import Code
from tinymlaas.contract.module import variants
from tinymlaas.contract.progress import SO_FAR, Silent
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.results.report import CandidateReport
from tinymlaas.module.verify.reference import budget

SIMULATOR = "running in the simulator"


class Steps(Silent):
    def __init__(self) -> None:
        self.events: list[tuple[str, str]] = []

    def stage(self, who: str, what: str) -> None:
        self.events.append((who, what))

    end = stage


def compile_digits(board: str, folder: Path) -> tuple[CandidateReport, list[tuple[str, str]]]:
    steps = Steps()
    options = Options(compiler="native", first=True)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TINYMLAAS_STORE", str(folder / "store"))
        result = compile_here(DIGITS / "digits_int8.tflite", board, folder, options, steps).result
    return result.candidates[result.chosen], steps.events


@pytest.mark.parametrize(
    "board", ["nucleo-l4r5zi", pytest.param("raspberry-pi-5", marks=pytest.mark.slow)]
)
def test_a_long_build_shows_its_figures_early_and_gives_the_same_module_on_any_machine(
    board: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    whole, events = compile_digits(board, tmp_path / "short")
    assert SO_FAR not in dict(events)

    monkeypatch.setattr(variants, "_MANY_MACS", 0)
    monkeypatch.setattr(budget, "MANY_LINUX_MACS", 0)
    shared, events = compile_digits(board, tmp_path / "shared")
    linked, timed, ended = (what for who, what in events if who == SO_FAR)
    assert Code.NOT_YET_VERIFIED.matches(linked)
    assert Code.NOT_YET_VERIFIED.matches(timed)
    assert ended == "verified"
    texts = [what for _, what in events]
    assert texts.index(linked) < texts.index(SIMULATOR)
    stated_ms = float(timed.removeprefix(f"{linked}; about ").removesuffix(" ms"))
    assert stated_ms == pytest.approx(shared.milliseconds, rel=0.05)
    for figure in ("instructions", "cycles", "stack_bytes", "flash_bytes", "max_abs_error"):
        assert getattr(shared, figure) == getattr(whole, figure)

    monkeypatch.setattr(Workers, "run_if_idle", lambda *_: None)
    alone, _ = compile_digits(board, tmp_path / "alone")
    assert alone.module_digest == shared.module_digest
