"""Chips without a shipped profile are compiled for, run and timed."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

import tinymlaas
from tests.support.project.project import DIGITS
from tinymlaas.client.inference.profiles import board_of
from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus
from tinymlaas.module.archive import read_archive

MODEL = DIGITS / "digits.onnx"


@pytest.fixture(autouse=True)
def _store(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TINYMLAAS_STORE", str(tmp_path_factory.getbasetemp() / "own-chips"))


def compiled(board: str, folder: Path, **options: str) -> tinymlaas.CompiledModel:
    return tinymlaas.compile(MODEL, board, folder, compiler="native", **options)


def timed(report: CandidateReport) -> tuple[int, float]:
    assert report.status is CandidateStatus.VERIFIED
    assert report.cycles is not None
    assert report.milliseconds is not None
    return report.cycles, report.milliseconds


def test_risc_v_uses_its_fpu(tmp_path: Path) -> None:
    hard, soft = (compiled(board, tmp_path) for board in ("CH32V303RCT6", "CH32V203RBT6"))
    assert 3 * timed(hard.report)[0] < timed(soft.report)[0]  # which sums in integers
    library = tmp_path / "libdigits.a"
    library.write_bytes(read_archive(hard.path.read_bytes()).members["lib/libdigits.a"])
    command = ["riscv64-unknown-elf-objdump", "-d", str(library)]
    assert "fmadd.s" in subprocess.run(command, check=True, capture_output=True, text=True).stdout


def test_clock_rate_changes_the_time_and_the_time_limit_is_enforced(tmp_path: Path) -> None:
    fast_cycles, fast = timed(compiled("STM32G474RE", tmp_path).report)
    slow_cycles, slow = timed(compiled("STM32G474RE", tmp_path, clock="17MHz").report)
    assert slow_cycles < fast_cycles  # no wait states
    assert slow == pytest.approx(slow_cycles / 17e3)
    limit = f"{2 * fast}ms"
    assert timed(compiled("STM32G474RE", tmp_path, max_time=limit).report)[1] == fast
    with pytest.raises(Rejection, match=r"ms \(modelled\), more than the .* ms allowed"):
        compiled("STM32G474RE", tmp_path, max_time=limit, clock="17MHz")


def test_board_of_a_module_has_the_clock_that_it_was_last_compiled_for(tmp_path: Path) -> None:
    for options, mhz, waits in (({"clock": "17MHz"}, 17, 0), ({}, 170, 4)):
        path = compiled("STM32G474RE", tmp_path, **options).path
        for name in (None, "stm32g474re"):
            board = board_of(read_archive(path.read_bytes()), path, name)
            assert (board.clock_hz, board.timing.wait_states) == (mhz * 10**6, waits)
    assert not list(tmp_path.glob("*.toml"))


def test_a_lone_candidate_on_the_host_is_timed_for_its_limit(tmp_path: Path) -> None:
    alone = {"option": "objective=latency"}
    assert compiled("host", tmp_path, **alone).report.milliseconds is None
    for _ in ("measured", "stored"):
        assert compiled("host", tmp_path, max_time="100s", **alone).report.milliseconds


@pytest.mark.slow
def test_fit_filters_by_clock_and_time(tmp_path: Path) -> None:
    words = ["fit", str(MODEL), "--compiler", "native", "--clock", "80MHz", "--max-time", "5ms"]
    command = [sys.executable, "-m", "tinymlaas", *words, "--json"]
    listed = json.loads(subprocess.run(command, check=True, capture_output=True).stdout)
    boards = {each["board"]: each for each in listed["boards"]}
    assert boards["arduino-zero"]["verdict"] == "no"
    assert "its clock is at most 48 MHz" in boards["arduino-zero"]["reasons"]
    assert boards["rpi-pico"]["verdict"] == "unlikely"  # floats without an FPU
    assert boards["rpi-pico"]["milliseconds"] > 5
    nucleo = boards["nucleo-f446re"]
    assert (nucleo["verdict"], nucleo["time_level"]) == ("fits", "estimated")
    _, own = timed(compiled("nucleo-f446re", tmp_path, clock="80MHz").report)
    assert nucleo["milliseconds"] == pytest.approx(own, rel=0.15)
