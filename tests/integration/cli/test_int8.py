"""Int8 models on the command line: exact, small, fast, or rejected with every reason."""

from pathlib import Path

import pytest

from tests.integration.cli.mlperf_models import BOARD, MODELS, estimates_hold, pytestmark
from tests.support.cli.models import small_onnx, write
from tests.support.cli.runner import Cli
from tests.support.project.project import DIGITS
from tests.support.workers.compilers.cmsis_nn.stand_in_tree import network, tree

USUAL = ("--option", "objective=latency")  # picks one variant of a named compiler
__all__ = ["pytestmark", "tree"]

# Softmax's powers of e lie among the constants of a model that has one: 28 B and their padding.
_TABLES = 32
# Per model on Cortex-M4, not to be exceeded: modelled cycles, code, constants and arena in bytes.
# Direct calls of CMSIS-NN 99f736a at -O2 (gcc 12.2) need that much code.
GOALS = {
    "ad": (550_000, 6_000, 270_880, 1_280),  # the arena is its input and its output
    "kws": (4_200_000, 18_800, 34_200, 9_700),
    "ic": (18_200_000, 19_800, 83_000, 51_000),
    "vww": (7_000_000, 22_300, 48_000, 57_000),
}


@pytest.mark.slow
def test_bit_exact_compiler_is_chosen_for_int8(cli: Cli, tmp_path: Path) -> None:
    ran = cli("compile", MODELS / "ad_int8.tflite", "--board", BOARD, "-o", tmp_path, "--json")
    assert ran.status == 0, ran.err
    chosen = ran.json["candidates"][ran.json["chosen"]]
    assert (chosen["compiler"], chosen["kernels"]) == ("native", "portable")
    assert (chosen["status"], chosen["bit_exact"]) == ("verified", True)
    assert estimates_hold(ran.json["candidates"]) == 1  # the other variants are far slower
    assert "tflm" not in " ".join(ran.json.get("notes", ()))  # it has no source tree here
    source = ("--compiler", "tflm/source", "-o", tmp_path / "source", "--json")
    (tflm,) = cli("compile", MODELS / "ad_int8.tflite", "--board", BOARD, *source).json[
        "candidates"
    ]
    assert (tflm["status"], tflm["level"]) == ("built", "host")
    # Its errors are against LiteRT, which rounds this model otherwise, and not against itself.
    (reference,) = tflm["coverage"]["references"]
    assert reference.startswith("LiteRT")
    assert 0 < tflm["max_abs_error"] <= 8
    assert not tflm["bit_exact"]


@pytest.mark.wide("kws")
@pytest.mark.parametrize("name", GOALS)
def test_int8_modules_are_bit_exact_and_meet_performance_goals(
    cli: Cli, tmp_path: Path, name: str
) -> None:
    arguments = ("--board", BOARD, "--compiler", "native", *USUAL, "-o", tmp_path, "--json")
    ran = cli("compile", MODELS / f"{name}_int8.tflite", *arguments)
    assert ran.status == 0, ran.err
    (report,) = ran.json["candidates"]
    assert (report["status"], report["bit_exact"]) == ("verified", True)
    assert estimates_hold(ran.json["candidates"]) == 1
    sizes = {use["section"]: use["bytes"] for use in report["sections"]}
    found = (
        report["cycles"],
        sizes[".text"],
        sizes[".weights"] - _TABLES,
        report["arena_bytes"],
    )
    assert all(one <= goal for one, goal in zip(found, GOALS[name], strict=True)), found
    again = cli("verify", ran.json["module"], "--rerun", "--json")
    assert again.json["verification"]["numerics"]["bit_exact"]
    assert again.json["verification"]["instructions"] == report["instructions"]


# Million instructions on a Cortex-M0+ and an M55: 0.8 and 1.25 times those of direct calls of
# CMSIS-NN, for vww 0.6 times.
_CORES = {
    "rpi-pico": {"ad": 1.408, "kws": 23.2, "ic": 78.0, "vww": 52.1},
    "mps3-an547": {"ad": 0.180, "kws": 2.26, "ic": 6.13, "vww": 3.93},
}


@pytest.mark.pairwise(each=1)
@pytest.mark.slow
@pytest.mark.parametrize("board", _CORES)
@pytest.mark.parametrize("name", GOALS)
def test_int8_modules_meet_performance_goals_on_other_cores(
    cli: Cli, tmp_path: Path, board: str, name: str
) -> None:
    model = MODELS / f"{name}_int8.tflite"
    arguments = ("--board", board, "--compiler", "native", *USUAL, "-o", tmp_path, "--json")
    ran = cli("compile", model, *arguments)
    assert ran.status == 0, ran.err
    (candidate,) = ran.json["candidates"]
    assert candidate["bit_exact"]
    assert candidate["instructions"] <= _CORES[board][name] * 1e6


@pytest.mark.slow
def test_disabling_a_pass_changes_the_module_but_not_its_outputs(cli: Cli, tmp_path: Path) -> None:
    model = MODELS / "kws_int8.tflite"
    arguments = ("compile", model, "--board", BOARD, "--compiler", "native", *USUAL, "--json")
    on = cli(*arguments, "-o", tmp_path / "on")
    off = cli(*arguments, "--option", "specialise=off", "-o", tmp_path / "off")
    (one,), (other,) = on.json["candidates"], off.json["candidates"]
    assert other["options"] == one["options"] | {"specialise": "off"}
    assert one["instructions"] < other["instructions"]
    assert one["bit_exact"]
    assert other["bit_exact"]


def test_cmsis_nn_is_rejected_without_its_source_tree(cli: Cli, tmp_path: Path) -> None:
    model = MODELS / "ad_int8.tflite"
    ran = cli("compile", model, "--board", BOARD, "--compiler", "cmsis-nn/arm", "-o", tmp_path)
    assert ran.status == 2
    assert "TINYMLAAS_CMSIS_NN_ROOT" in ran.lines[-1]
    assert not list(tmp_path.glob("*.zip"))


@pytest.mark.slow
def test_cmsis_nn_compiles_once_its_source_tree_is_set(
    cli: Cli, tmp_path: Path, tree: Path
) -> None:
    model = write(tmp_path, "net.tflite", network().to_bytes())
    arguments = ("compile", model, "--board", BOARD, "--compiler", "cmsis-nn/arm", *USUAL, "--json")
    arguments = (*arguments, "-o", tmp_path)
    assert cli(*arguments).status == 2
    found = cli(*arguments, TINYMLAAS_CMSIS_NN_ROOT=str(tree))
    assert found.status == 0, found.err
    (first,) = found.json["candidates"]
    assert (first["kernels"], first["bit_exact"], first["cached"]) == ("arm", True, False)
    header = tree / "Include" / "arm_nnfunctions.h"
    header.write_text(header.read_text() + "// another\n")
    (again,) = cli(*arguments, TINYMLAAS_CMSIS_NN_ROOT=str(tree)).json["candidates"]
    assert not again["cached"]
    wrong = cli(*arguments, TINYMLAAS_CMSIS_NN_ROOT=str(tree / "Source"))
    assert (wrong.status, len(wrong.lines)) == (1, 1)
    assert "is not a CMSIS-NN tree" in wrong.lines[0]


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (("--option", "speed=11"), "no compiler has an option speed"),
        (("--option", "in-place=perhaps"), "cmsis-nn: option in-place is on or off"),
        (("--option", "in-place"), "write NAME=VALUE"),
        (("--compiler", "native/fast"), "there are: portable, tvm"),
    ],
)
def test_unknown_compiler_options_are_rejected(
    cli: Cli, tmp_path: Path, arguments: tuple[str, str], reason: str
) -> None:
    ran = cli("compile", MODELS / "ad_int8.tflite", "--board", BOARD, "-o", tmp_path, *arguments)
    assert (ran.status, len(ran.lines)) == (2, 1)
    assert reason in ran.lines[0]


def test_compiler_that_cannot_read_the_model_format_is_rejected(cli: Cli, tmp_path: Path) -> None:
    model = write(tmp_path, "m.onnx", small_onnx().SerializeToString())
    ran = cli("compile", model, "--board", BOARD, "--compiler", "tflm/source", "--json")
    assert ran.status == 2
    assert ran.json["reasons"] == ["does not read onnx models"]
    assert [each["reason_code"] for each in ran.json["candidates"]] == ["needs-int8"]
    assert "it may work as int8" in ran.err


@pytest.mark.slow
def test_compile_with_int8_quantises_a_float_model(cli: Cli, tmp_path: Path) -> None:
    ran = cli(
        *("compile", DIGITS / "digits.onnx", "--int8", "--board", BOARD, "-o", tmp_path, "--json"),
        *("--calibration", DIGITS / "calibration_digits.npz", "--compiler", "native"),
        *USUAL,
    )
    assert ran.status == 0, ran.err
    (candidate,) = ran.json["candidates"]
    assert candidate["bit_exact"]
    quantised = ran.json["quantisation"]
    assert quantised["model"] == "digits.onnx"
    assert quantised["quantised_accuracy"] >= quantised["float_accuracy"] - 0.01 > 0.9


@pytest.mark.pairwise(each=1)
@pytest.mark.slow
@pytest.mark.parametrize("objective", ["flash", "ram"])
@pytest.mark.parametrize(
    ("board", "stack"), [(BOARD, 176), ("rpi-pico", 184), ("esp32-c3-devkitm-1", 176)]
)
def test_a_function_for_each_layer_costs_no_stack(
    cli: Cli, tmp_path: Path, board: str, stack: int, objective: str
) -> None:
    """The limits are the frames with all layers in one function."""
    arguments = ("--board", board, "--compiler", "native", "--option", f"objective={objective}")
    if objective == "ram":  # without strips, whose frame is one more and saves 30 kB of arena
        arguments += ("--option", "in-place=off")
    ran = cli("compile", MODELS / "ic_int8.tflite", *arguments, "-o", tmp_path, "--json")
    (report,) = ran.json["candidates"]
    assert report["bit_exact"]
    assert report["stack_bytes"] <= stack
