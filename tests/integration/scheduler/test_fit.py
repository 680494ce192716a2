"""The inverse question: which boards can run this model."""

from pathlib import Path

import pytest

from tests.support.cli.runner import Cli
from tests.support.compiler.onnx_networks import Net
from tests.support.project.project import DIGITS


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


def test_fit_lists_boards_by_estimate(cli: Cli) -> None:
    ran = cli("fit", DIGITS / "digits.onnx", "--option", "objective=flash", "--json")
    assert ran.status == 0, ran.err
    by_name = {board["board"]: board for board in ran.json["boards"]}
    assert ran.json["boards"][0]["board"] == "msp-exp430f5529lp"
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
