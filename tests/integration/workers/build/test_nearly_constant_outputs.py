"""A right module passes although its output varies by only a few steps of a float."""

from __future__ import annotations

import numpy as np
import pytest

from tests.support.cli.runner import Cli
from tests.support.compiler.onnx_networks import Net


@pytest.mark.parametrize("gain", [3e-7, pytest.param(2e-9, marks=pytest.mark.slow)])
def test_a_nearly_constant_softmax_is_verified(cli: Cli, gain: float) -> None:
    net = Net(1, 12)
    logits = net("Mul", net.dense("x", 7, 12), np.float32([gain]))
    (cli.home / "flat.onnx").write_bytes(net.model(net("Softmax", logits)))
    ran = cli("compile", "flat.onnx", "--board=host", "--compiler=native", "--first", "--json")
    assert ran.status == 0, ran.err
    assert ran.json["candidates"][ran.json["chosen"]]["status"] == "verified"
