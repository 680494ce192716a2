"""The note on ``weights=ram`` predicts the module that this option gives."""

from __future__ import annotations

import re

import pytest

from tests.support.compiler.loop_models import Recurrence
from tests.support.compiler.onnx_networks import Net

pytestmark = pytest.mark.slow
_NOTE = re.compile(r"weights=ram .*?\(([\d,]+) cycles\), and need up to ([\d,]+) B more RAM")


def compile_policy(cli, board: str, *arguments: str):
    n = Net(1, 160)
    x = n("Tanh", n.dense(n("Tanh", n.dense("x", 64, 160)), 96, 64))
    (cli.home / "policy.onnx").write_bytes(n.model(n.dense(x, 12, 96)))
    options = ("--compiler=native", "--option=objective=latency", "--json")
    return cli("compile", "policy.onnx", "--board", board, *options, *arguments)


@pytest.mark.parametrize("limits", [(), ("--max-ram=48k",)])
def test_the_note_has_the_cycles_and_the_ram_of_the_real_module(cli, limits):
    usual = compile_policy(cli, "rpi-pico2", *limits)
    moved = compile_policy(cli, "rpi-pico2", *limits, "--option=weights=ram")
    cycles, ram = (int(each.replace(",", "")) for each in _NOTE.search(usual.out).groups())
    before, after = (each.json["candidates"][each.json["chosen"]] for each in (usual, moved))
    assert cycles == pytest.approx(after["cycles"], rel=0.1)
    assert ram == pytest.approx(after["ram_bytes"] - before["ram_bytes"], rel=0.02)
    assert not _NOTE.search(moved.out)


def test_a_module_that_is_too_slow_gets_the_note(cli):
    refused = compile_policy(cli, "rpi-pico2", "--max-time=1ms")
    assert refused.status == 2
    assert _NOTE.search(refused.out)


@pytest.mark.parametrize(
    "arguments", [("mps2-an386",), ("rpi-pico2", "--updatable"), ("rpi-pico2", "--max-ram=8k")]
)
def test_there_is_no_note_if_the_option_cannot_help(cli, arguments):
    built = compile_policy(cli, *arguments)
    assert built.status == 0, built.err
    assert not _NOTE.search(built.out)


def test_long_waits_under_a_ram_limit_name_a_limit_that_helps(cli):
    tight = compile_policy(cli, "rpi-pico2", "--max-ram=8k")
    assert "waits-for-flash" in tight.out
    limit = re.search(r"add --option weights=ram and set --max-ram (\d+)", tight.out)[1]
    moved = compile_policy(cli, "rpi-pico2", f"--max-ram={limit}", "--option=weights=ram")
    before, after = (each.json["candidates"][each.json["chosen"]] for each in (tight, moved))
    assert after["cycles"] < before["cycles"] / 4
    assert "waits-for-flash" not in moved.out


def test_long_waits_of_an_updatable_module_name_the_other_choice(cli):
    assert "replace --updatable by" in compile_policy(cli, "rpi-pico2", "--updatable").out


def test_slow_flash_note_suggests_int8_if_updatable_weights_exceed_the_ram(cli):
    n = Net(1, 512)
    (cli.home / "wide.onnx").write_bytes(n.model(n.dense("x", 300, 512)))
    built = cli("compile", "wide.onnx", "--board=rpi-pico2", "--updatable", "--first", "--json")
    assert "replace --updatable by" not in built.out
    assert "a quarter as large, add --int8" in built.out


def test_the_note_counts_the_weights_of_a_loop(cli):
    (cli.home / "loop.tflite").write_bytes(Recurrence("int8", units=160).file)
    options = ("--board=rpi-pico2", "--compiler=native", "--option=objective=latency", "--json")
    usual = cli("compile", "loop.tflite", *options)
    moved = cli("compile", "loop.tflite", *options, "--option=weights=ram")
    predicted = int(_NOTE.search(usual.out)[1].replace(",", ""))
    cycles = moved.json["candidates"][moved.json["chosen"]]["cycles"]
    assert predicted == pytest.approx(cycles, rel=0.1)


def test_weights_beyond_the_p4s_ram_name_a_psram_that_helps(cli):
    board = "ESP32-P4NRW32"
    n = Net(1, 512)
    (cli.home / "wide.onnx").write_bytes(n.model(n.dense("x", 800, 512)))
    options = ("--compiler=native", "--option=objective=latency", "--first", "--json")
    usual = cli("compile", "wide.onnx", f"--board={board}", *options)
    assert "add +psram=SIZE" in usual.out
    moved = cli("compile", "wide.onnx", f"--board={board}+psram", "--option=weights=ram", *options)
    before, after = (each.json["candidates"][each.json["chosen"]] for each in (usual, moved))
    assert after["cycles"] < before["cycles"] / 1.1
    assert "add +psram" not in moved.out
