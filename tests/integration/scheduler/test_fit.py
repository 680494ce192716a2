"""The inverse question: which boards can run this model."""

import shlex
import shutil
from pathlib import Path

import numpy as np
import pytest

from tests.fuzz import fitting
from tests.support.cli.runner import Cli
from tests.support.compiler.onnx_networks import Net
from tests.support.project.project import DIGITS
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.prepare.quantise.sizing_model import quantise_for_sizes


@pytest.mark.slow
def test_fit_verifies_the_cheapest_board(cli: Cli, tmp_path: Path) -> None:
    """A small model: a simulated MSP430 takes 1,400 instructions for a product of floats."""
    net, model = Net(1, 1000), tmp_path / "m.onnx"
    model.write_bytes(net.model(net.dense("x", 2, 1000)))
    ran = cli("fit", model, "--verify", "1", "--option", "objective=flash", "--json")
    assert ran.status == 0, ran.err
    (tried,) = [board for board in ran.json["boards"] if board["module_digest"]]
    assert tried == ran.json["boards"][0]
    assert tried["board"] == "msp-exp430f5529lp"
    assert (tried["verdict"], tried["level"]) == ("fits", "simulated")


def test_fit_is_refused_if_no_named_board_fits(cli: Cli) -> None:
    net = Net(1, 64, 32, 32)  # the input alone outgrows these boards
    (cli.home / "m.onnx").write_bytes(net.model(net("Relu", "x")))
    ran = cli("fit", "m.onnx", "--board", "frdm-kl25z,microbit-v2", "--compiler=native", "--json")
    assert [board["verdict"] for board in ran.json["boards"]] == ["no", "no"]
    assert ran.status == 2


def test_fit_lists_boards_by_estimate(cli: Cli) -> None:
    ran = cli("fit", DIGITS / "digits.onnx", "--option", "objective=flash", "--json")
    assert ran.status == 0, ran.err
    by_name = {board["board"]: board for board in ran.json["boards"]}
    assert ran.json["boards"][0]["board"] == "arduino-leonardo"
    assert "host" not in by_name
    assert by_name["nucleo-l4r5zi"]["verdict"] == "fits"
    assert by_name["msp-exp430g2et"]["verdict"] == "no"
    assert "RAM of 512 B (estimated)" in by_name["msp-exp430g2et"]["reasons"][-1]
    able = [board for board in ran.json["boards"] if board["verdict"] == "fits"]
    sizes = [(board["flash_capacity"], board["ram_capacity"]) for board in able]
    assert sizes == sorted(sizes)
    shown = cli("fit", DIGITS / "digits.onnx")
    assert "nucleo-l4r5zi" in shown.out
    assert "msp-exp430g2et: no: needs" in shown.out


@pytest.mark.slow
def test_command_suggested_by_fit_repeats_the_given_options(cli: Cli) -> None:
    asked = ("--compiler", "native", "--shape", "x=1,1,8,8")
    shown = cli("fit", DIGITS / "digits.onnx", *asked)
    (line,) = [each for each in shown.out.splitlines() if each.startswith("next ")]
    assert line.endswith(" ".join(asked))


def test_fit_refuses_a_model_that_no_compiler_supports(cli: Cli, tmp_path: Path) -> None:
    bad = tmp_path / "m.onnx"
    bad.write_bytes(b"\x89PNG\r\n\x1a\n" + bytes(64))
    ran = cli("fit", bad, "--json")
    assert ran.status == 2
    assert "PNG" in ran.json["reasons"][0]


def write_wide_network(folder: Path) -> Path:
    """Write a float network whose first result takes 147 kB, but only if it is stored whole."""
    net = Net(1, 1, 48, 48)
    x = net("Relu", net.conv("x", 16, 1, 3, 3, pads=[1] * 4))
    x = net("MaxPool", x, kernel_shape=[2, 2], strides=[2, 2])
    x = net("GlobalAveragePool", net.conv(x, 8, 16, 3, 3, pads=[1] * 4))
    (model := folder / "net.onnx").write_bytes(net.model(x))
    return model


def test_fit_counts_strips_of_rows_and_answers_for_int8(cli: Cli, tmp_path: Path) -> None:
    model = write_wide_network(tmp_path)
    ran = cli("fit", model, "--compiler", "native", "--int8", "--json")
    assert ran.status == 0, ran.err
    by_name = {board["board"]: board for board in ran.json["boards"]}
    whole_result_bytes = 48 * 48 * 16
    assert whole_result_bytes < by_name["nucleo-l4r5zi"]["ram_bytes"] < 2 * whole_result_bytes
    assert by_name["frdm-kl25z"]["verdict"] == "fits"
    assert by_name["frdm-kl25z"]["ram_bytes"] < 16 << 10
    assert by_name["arduino-uno"]["verdict"] == "no"


@pytest.mark.slow
def test_fit_counts_a_cameras_frame(cli: Cli, tmp_path: Path) -> None:
    camera = tmp_path / "camera.toml"
    camera.write_text(
        'kind = "image"\nformat = "rgb565-be"\nwidth = 320\nheight = 240\ndeviation = 255\n'
    )
    ran = cli("fit", write_wide_network(tmp_path), "--features", camera, "--json")
    assert ran.status == 0, ran.err
    by_name = {board["board"]: board for board in ran.json["boards"]}
    assert by_name["nucleo-l4r5zi"]["ram_bytes"] > 320 * 240 * 2
    assert by_name["nucleo-f446re"]["verdict"] == "no"


@pytest.mark.parametrize(
    "seed",
    [1, *(pytest.param(n, marks=pytest.mark.slow) for n in (*range(2, 9), 7120, 7268, 31042))],
)
def test_fit_agrees_with_compile_near_a_boards_limit(
    seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TINYMLAAS_STORE", str(tmp_path / "store"))
    monkeypatch.setenv("TINYMLAAS_KEYS", str(tmp_path / "keys"))
    ending, line = fitting.check_case(seed, tmp_path)
    assert ending != fitting.WRONG, line


def reject_for_one_region(cli: Cli, board: str = "nucleo-h743zi") -> dict:
    """Return the result for a model whose two tensors of 270 kB no region of the H743 holds."""
    net = Net(1, 260, 4)
    products = [net("MatMul", "x", net.weights(4, 260)) for _ in range(2)]
    maximum = net("ReduceMax", net("Mul", *products), axes=[2], keepdims=0)
    (cli.home / "net.onnx").write_bytes(net.model(maximum))
    ran = cli("compile", "net.onnx", "--board", board, "--json")
    assert ran.status == 2, ran.err
    return ran.json


def test_a_rejection_for_memory_lists_the_planned_ways(cli: Cli) -> None:
    result = reject_for_one_region(cli)
    assert result["reasons"][0].startswith("the model misses nucleo-h743zi by ")
    two_memories, int8, external, *boards = result["ways"]
    assert two_memories["options"] == {"memories": "two", "fast-region": "sram_d2"}
    assert int8["ram_bytes"] < two_memories["ram_bytes"] / 3
    assert external["board"] == "nucleo-h743zi+sdram=8M"
    assert external["milliseconds"] > two_memories["milliseconds"]
    assert boards[0]["board"] == "nucleo-l4r5zi"


def test_a_way_states_no_time_for_an_avr(cli: Cli) -> None:
    net = Net(1, 100)  # the weights outgrow the Uno's flash
    hidden = net("Relu", net.dense("x", 45, 100))
    (cli.home / "net.onnx").write_bytes(net.model(net.dense(hidden, 100, 45)))
    ran = cli("compile", "net.onnx", "--board", "arduino-uno", "--compiler", "native", "--json")
    times = {way.get("board"): way.get("milliseconds") for way in ran.json["ways"]}
    assert times["arduino-mega2560"] is None
    assert times["arduino-zero"] > 0


@pytest.mark.slow
def test_a_limit_on_flash_offers_int8_only_if_that_can_meet_it(cli: Cli) -> None:
    job = ("compile", DIGITS / "digits.onnx", "--board", "nucleo-f446re", "--compiler", "native")
    for limit in ("0", "4k"):
        assert "ways" not in cli(*job, "--max-flash", limit, "--json").json
    result = cli(*job, "--max-flash", "8k", "--json").json
    (way,) = result["ways"]
    assert (way["kind"], way["tight"]) == ("int8", True)
    shutil.copy(DIGITS / "calibration_digits.npz", cli.home / "SAMPLES.npz")
    built = cli(*shlex.split(result["hints"][0].partition("(estimated): ")[2])[1:], "--json").json
    winner = built["candidates"][built["chosen"]]
    assert winner["milliseconds"] == pytest.approx(way["milliseconds"], rel=0.25)


@pytest.mark.slow
def test_the_commands_of_a_rejection_give_modules_of_the_stated_size(cli: Cli) -> None:
    result = reject_for_one_region(cli)
    np.savez(cli.home / "SAMPLES.npz", x=np.random.default_rng(0).random((20, 1, 260, 4), "f4"))
    for way, hint in zip(result["ways"][:4], result["hints"], strict=False):
        _, *words = shlex.split(hint.partition("(estimated): ")[2])
        ran = cli(*words, "--first", "--json")
        assert ran.status == 0, ran.err
        winner = ran.json["candidates"][ran.json["chosen"]]
        assert winner["ram_bytes"] == pytest.approx(way["ram_bytes"], rel=0.02)


@pytest.mark.slow
def test_a_way_adds_external_ram_to_the_users_external_flash(cli: Cli) -> None:
    ways = reject_for_one_region(cli, "STM32H750VB+flash=8M")["ways"]
    (board,) = (way["board"] for way in ways if way["kind"] == "external-memory")
    assert board == "stm32h750vb+flash=8M+sdram=8M"


@pytest.mark.slow
def test_a_way_has_the_figures_of_its_command_on_a_board_with_slow_flash(cli: Cli) -> None:
    net = Net(1, 32, 24, 24)  # the input alone outgrows the first board's RAM
    x = net("Relu", net.conv("x", 32, 32, 3, 3, pads=[1] * 4))
    (cli.home / "net.tflite").write_bytes(quantise_for_sizes(net.model(x), ModelFormat.ONNX))
    job = ("net.tflite", "--board", "frdm-kl25z", "--compiler", "native")
    result = cli("compile", *job, "--json").json
    way = result["ways"][0]
    assert way["board"] == "lpc55s69-evk"
    command = result["hints"][0].partition("(estimated): ")[2]
    assert command in cli("fit", *job).err
    built = cli(*shlex.split(command)[1:], "--json").json
    winner = built["candidates"][built["chosen"]]
    assert winner["flash_bytes"] == pytest.approx(way["flash_bytes"], rel=0.15)
    assert winner["milliseconds"] == pytest.approx(way["milliseconds"], rel=0.25)
    for limit in (
        ("--max-time", f"{0.9 * winner['milliseconds']:.0f}ms"),
        ("--max-instructions", str(winner["instructions"] * 9 // 10)),
    ):
        ways = cli("compile", *job, *limit, "--json").json.get("ways", [])
        assert way["board"] not in [other["board"] for other in ways]


@pytest.mark.slow
def test_a_limit_that_leaves_only_generic_kernels_names_the_faster_module(cli: Cli) -> None:
    net = Net(1, 8, 12, 12)
    x = net("Relu", net.conv("x", 32, 8, 3, 3, pads=[1] * 4))
    x = net.conv(x, 8, 32, 3, 3, pads=[1] * 4, strides=[2, 2])
    (cli.home / "net.tflite").write_bytes(quantise_for_sizes(net.model(x), ModelFormat.ONNX))

    def compile_model(*options: str) -> tuple[dict, dict]:
        board = ("--board", "nucleo-h743zi", "--compiler", "native")
        ran = cli("compile", "net.tflite", *board, *options, "--json")
        assert ran.status == 0, ran.err
        return ran.json, ran.json["candidates"][ran.json["chosen"]]

    _, generic = compile_model("--objective", "ram", "--option", "specialise=off")
    result, slow = compile_model("--max-ram", str(generic["ram_bytes"]))
    (note,) = (entry["fields"] for entry in result["codes"] if entry["code"] == "faster-module")
    _, fast = compile_model("--max-ram", str(note["ram_bytes"]))
    assert 2 * fast["cycles"] < slow["cycles"]
    assert fast["cycles"] == pytest.approx(note["cycles"], rel=0.4)
