"""The race from end to end: measured, explained, and won by nobody whose numbers are wrong."""

import math
from collections.abc import Callable
from pathlib import Path

import numpy as np
import pytest

from tests.integration.scheduler.services import Laptop, planted, relu
from tests.support.cli.runner import Cli
from tests.support.compiler.onnx_networks import Net
from tests.support.project.project import DIGITS, PLUGIN
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.module.manifest import Level
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.requests.race import Limits, Race
from tinymlaas.contract.results.report import (
    CandidateReport,
    CandidateStatus,
    ResultStatus,
)
from tinymlaas.scheduler.rules.race_rules import make_compile_result

BOARD = "nucleo-l4r5zi"


def test_candidate_with_wrong_outputs_never_wins(
    tmp_path: Path, shared_service: Callable[..., Laptop]
) -> None:
    """A compiler whose relu is the identity needs least of all, and is right half the time."""
    cheat = planted(tmp_path, "cheat", "{0}")
    lazy = planted(tmp_path, "lazy", "0.0f")
    racing = shared_service(cheat, lazy, PLUGIN)
    raced = racing.compile(relu(tmp_path), BOARD, Options(), tmp_path).result
    for objective in Objective:
        done = make_compile_result(raced.candidates, objective)
        assert done.status is ResultStatus.DONE
        assert done.chosen is not None
        by_name: dict[str, CandidateReport] = {c.compiler: c for c in done.candidates}
        for name in ("cheat", "lazy"):
            assert by_name[name].status is CandidateStatus.FAILED
            assert "of the range on mps2-an386" in by_name[name].reasons[0]
            assert not by_name[name].pareto
        assert by_name["elementwise"].status is CandidateStatus.VERIFIED
        chosen = done.candidates[done.chosen]
        assert chosen.compiler in ("elementwise", "native", "tvm")
        assert chosen.bit_exact
    alone = racing.compile(relu(tmp_path), BOARD, Options(compiler="cheat"), tmp_path).result
    assert (alone.status, alone.chosen, alone.module) == (ResultStatus.FAILED, None, None)


def test_race_table_lists_every_candidate_and_why_it_lost(
    tmp_path: Path, shared_service: Callable[..., Laptop]
) -> None:
    done = shared_service().compile(relu(tmp_path), BOARD, Options(), tmp_path).result
    found = [(c.compiler, c.kernels, c.options.get("objective")) for c in done.candidates]
    assert found == [
        ("native", "portable", "latency"),
        ("native", "portable", "flash"),
        ("tflm", "source", None),
        ("tvm", "alone", "latency"),
    ]
    for index, report in enumerate(done.candidates):
        told = report.reasons if report.status is CandidateStatus.REJECTED else (report.lost,)
        assert (index == done.chosen) or all(told), report
    assert done.candidates[2].reasons == ("does not read onnx models",)


def test_candidate_that_was_not_run_is_not_labelled_simulated(
    tmp_path: Path, shared_service: Callable[..., Laptop]
) -> None:
    """The toolchain for MSP430 has no sine."""
    n = Net(1, 4)
    (tmp_path / "sine.onnx").write_bytes(n.model(n("Sin", "x")))
    done = (
        shared_service()
        .compile(tmp_path / "sine.onnx", "msp-exp430fr5994", Options(), tmp_path)
        .result
    )
    reports = [c for c in done.candidates if c.status is not CandidateStatus.REJECTED]
    assert reports
    for report in reports:
        assert report.status is CandidateStatus.BUILT
        assert "it needs sinf; link it with the vendor" in report.reasons[0]
        assert report.instructions is None
        assert report.level is not Level.SIMULATED
        assert report.max_rel_error is None


def test_limits_no_candidate_meets_reject_the_job_with_figures(
    tmp_path: Path, shared_service: Callable[..., Laptop]
) -> None:
    racing = shared_service()
    asked = Options(race=Race(limits=Limits(ram_bytes=100)))
    done = racing.compile(relu(tmp_path), BOARD, asked, tmp_path).result
    assert (done.status, done.module) == (ResultStatus.REJECTED, None)
    assert all("more than the 100 allowed" in reason for reason in done.reasons)
    assert all(
        c.ram_bytes and (c.lost or c.reasons) for c in done.candidates if c.compiler == "tvm"
    )
    with pytest.raises(UsageError, match="needs labelled samples: add data"):
        racing.compile(
            relu(tmp_path), BOARD, Options(race=Race(limits=Limits(accuracy=0.5))), tmp_path
        )


def some_labelled(folder: Path, count: int = 40) -> Path:
    with np.load(DIGITS / "test_digits.npz") as data:
        np.savez(folder / "some.npz", **{name: data[name][:count] for name in data.files})
    return folder / "some.npz"


@pytest.mark.slow
def test_float_and_int8_candidates_are_compared_on_labelled_data(
    tmp_path: Path, common: Path, cli: Cli
) -> None:
    stored = {"TINYMLAAS_STORE": str(common / "store"), "TINYMLAAS_KEYS": str(common / "keys")}
    arguments = ("compile", DIGITS / "digits.onnx", "--board", BOARD, "-o", tmp_path, "--json")
    calibration = ("--calibration", DIGITS / "calibration_digits.npz")
    labelled = ("--data", some_labelled(tmp_path), "--min-accuracy", "0.95")
    fixed = ("--option", "objective=latency")  # leaves out half of the variants
    asked = (*labelled, *fixed, "--objective", "latency=2,ram=1")
    ran = cli(*arguments, *calibration, *asked, **stored)
    assert ran.status == 0, ran.err
    found = ran.json["candidates"]
    verified = [c for c in found if c["status"] == "verified"]
    assert {(c["compiler"], c["quantised"]) for c in verified} == {
        ("native", True),
        ("native", False),
        ("tvm", True),
        ("tvm", False),
    }
    chosen = found[ran.json["chosen"]]
    assert chosen["accuracy"] > 0.95
    assert all(c["accuracy"] is None for c in found if c is not chosen)
    assert all(c["lost"] and "accuracy" not in c["lost"] for c in verified if c is not chosen)
    assert ran.json["quantisation"]["float_accuracy"] > 0.95
    assert chosen["quantised"]
    assert 0 < chosen["quantisation_error"] < 0.1
    cost = {
        i: 2 * math.log(c["cycles"]) + math.log(c["ram_bytes"])
        for i, c in enumerate(found)
        if c["status"] == "verified"
    }
    assert cost[ran.json["chosen"]] <= min(cost.values()) + 3 * math.log(1.02)
    strict = cli(*arguments, *calibration, *fixed, "--max-error", "0.001", **stored)
    chosen = strict.json["candidates"][strict.json["chosen"]]
    assert (chosen["compiler"], chosen["quantised"]) in {("native", False), ("tvm", False)}
    assert any("up to 0.001 is allowed" in c["lost"] for c in strict.json["candidates"])
    limits = ("--max-error", "0.001", "--max-ram", "1k")
    nothing = cli(*arguments, *calibration, *fixed, *limits, **stored)
    assert nothing.status == 2
    assert any("more than the 1,024 allowed" in line for line in nothing.lines)


def test_unquantised_compile_reports_no_quantisation(
    tmp_path: Path, shared_service: Callable[..., Laptop]
) -> None:
    done = (
        shared_service().compile(relu(tmp_path), BOARD, Options(compiler="native"), tmp_path).result
    )
    assert done.quantisation is None
    assert not any(c.quantised for c in done.candidates)


def test_race_is_plotted_and_impossible_plots_are_refused_early(
    cli: Cli, common: Path, tmp_path: Path
) -> None:
    arguments = ("compile", relu(tmp_path), "--board", BOARD, "-o", tmp_path / "out", "--plot")
    ran = cli(*arguments, tmp_path / "race.svg")
    assert (ran.status, len(ran.lines)) == (2, 1)
    assert "ends in .png" in ran.lines[0]
    assert not (tmp_path / "out").exists()
    stored = {"TINYMLAAS_STORE": str(common / "store"), "TINYMLAAS_KEYS": str(common / "keys")}
    ran = cli(*arguments, tmp_path / "race.png", **stored)
    assert ran.status == 0, ran.err
    data = (tmp_path / "race.png").read_bytes()
    assert data.startswith(b"\x89PNG\r\n\x1a\n")
    assert len(data) > 10_000


def test_unwritable_plot_does_not_lose_the_report(cli: Cli, common: Path, tmp_path: Path) -> None:
    """Nobody, not even root, may write a file there, though the folder looks as if one could."""
    arguments = ("compile", relu(tmp_path), "--board", BOARD, "-o", tmp_path, "--json")
    stored = {"TINYMLAAS_STORE": str(common / "store"), "TINYMLAAS_KEYS": str(common / "keys")}
    ran = cli(*arguments, "--compiler", "native", "--plot", "/proc/race.png", **stored)
    assert ran.status == 1
    assert ran.json["status"] == "done"
    assert Path(ran.json["module"]).is_file()
    (line,) = ran.lines
    assert line.startswith("error: cannot write /proc/race.png: No such file or directory")
