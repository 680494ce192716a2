"""The MLPerf Tiny reference models, compiled for the board that benchmark names."""

from pathlib import Path

import pytest

from tests.integration.cli.mlperf_models import BOARD, MODELS, estimates_hold, pytestmark
from tests.support.cli.runner import Cli

__all__ = ["pytestmark"]  # pytest finds them by name
USUAL = ("--compiler", "native", "--option", "objective=latency")  # without its other variants

# Instructions per inference on Cortex-M4, and arena + stack in bytes, that must not be exceeded
# (what emx-onnx-cgen 1.4.0 needs at -O2; the memory is the project's own goal).
GOALS = {
    "kws": (26_400_000, 72_000),
    "ad": (1_350_000, None),
    "ic": (None, None),
    "vww": (None, None),
}


# The two larger ones take minutes and show the same at each change; they are for `make test-all`.
_NAMES = [pytest.param(name, marks=pytest.mark.slow if name != "kws" else ()) for name in GOALS]


@pytest.mark.parametrize("name", _NAMES)
def test_mlperf_float_models_are_correct_fit_and_are_fast(
    cli: Cli, tmp_path: Path, name: str
) -> None:
    model = MODELS / f"{name}_fp32.tflite"
    ran = cli("compile", model, "--board", BOARD, *USUAL, "-o", tmp_path, "--json")
    assert ran.status == 0, ran.err
    (chosen,) = ran.json["candidates"]
    assert estimates_hold(ran.json["candidates"]) == 1
    assert (chosen["status"], chosen["level"]) == ("verified", "simulated")
    assert chosen["machine"] == "mps2-an386"
    assert chosen["max_rel_error"] <= 1e-4
    instructions, memory = GOALS[name]
    assert instructions is None or chosen["instructions"] <= instructions
    assert memory is None or chosen["arena_bytes"] + chosen["stack_bytes"] <= memory


@pytest.mark.slow
@pytest.mark.parametrize("name", _NAMES)
def test_int8_models_run_on_the_integer_kernels_under_tvm_too(
    cli: Cli, tmp_path: Path, name: str
) -> None:
    model = MODELS / f"{name}_int8.tflite"
    ran = cli("compile", model, "--board", BOARD, *USUAL, "-o", tmp_path, "--json")
    assert ran.status == 0, ran.err
    chosen = ran.json["candidates"][ran.json["chosen"]]
    assert chosen["status"] == "verified"
    assert chosen["bit_exact"]


def test_mlperf_model_is_rejected_on_a_small_board(cli: Cli, tmp_path: Path) -> None:
    ran = cli(
        "compile", MODELS / "vww_fp32.tflite", "--board", "microbit", "-o", tmp_path, "--json"
    )
    assert ran.status == 2
    assert "flash" in ran.json["reasons"][0]
    assert not list(tmp_path.glob("*.zip"))
