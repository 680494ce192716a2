"""The note on ``weights=ram`` predicts the module that this option gives."""

from __future__ import annotations

import re

import pytest

from tests.unit.compiler.onnx_networks import Net

pytestmark = pytest.mark.slow
_NOTE = re.compile(r"weights=ram .*?\(([\d,]+) cycles\), and need ([\d,]+) B more RAM")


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
