"""Models that call math.h become images, and what cannot is said when it is compiled."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import onnx
import pytest
from onnx import TensorProto, helper, numpy_helper

from tests.support.cli.runner import Cli
from tests.support.messages import shows
from tests.support.project.project import DIGITS
from tinymlaas.contract.codes import Code


def model_with_functions(path: Path) -> Path:
    numbers = {
        "w": np.random.default_rng(1).normal(size=(16, 8)) / 4,
        "p": np.array(1.7),
    }
    steps = [("MatMul", "w"), ("Erf",), ("Softplus",), ("Pow", "p"), ("Sqrt",), ("Sin",)]
    nodes = [
        helper.make_node(name, [f"t{index}", *more], [f"t{index + 1}"])
        for index, (name, *more) in enumerate([*steps, ("LogSoftmax",)])
    ]
    first, last = (
        helper.make_tensor_value_info(name, TensorProto.FLOAT, [1, size])
        for name, size in (("t0", 16), (f"t{len(nodes)}", 8))
    )
    constants = [numpy_helper.from_array(v.astype("float32"), k) for k, v in numbers.items()]
    graph = helper.make_graph(nodes, "net", [first], [last], constants)
    opsets = [helper.make_opsetid("", 20)]
    onnx.save(helper.make_model(graph, opset_imports=opsets, ir_version=9), path)
    return path


@pytest.mark.exhaustive(every=2)
@pytest.mark.slow
@pytest.mark.parametrize("board", ["nucleo-l4r5zi", "rpi-pico", "hifive1-revb", "host"])
def test_model_with_log_pow_erf_and_sqrt_becomes_a_device_image(
    board: str, caches: Path, tmp_path: Path
) -> None:
    cli, model = Cli(tmp_path, caches), model_with_functions(tmp_path / "net.onnx")
    compiled = cli("compile", model, "--board", board, "--compiler", "native", "--first")
    assert compiled.status == 0, compiled.err
    assert not shows(compiled.err, Code.NO_DEVICE_IMAGE)
    made = cli("image", f"net-{board}.zip")  # which holds its outputs against the golden ones
    assert made.status == 0, made.err


@pytest.mark.slow
def test_compile_warns_when_a_module_cannot_become_a_device_image(
    caches: Path, tmp_path: Path
) -> None:
    cli, model = Cli(tmp_path, caches), DIGITS / "digits_int8.tflite"
    compiled = cli(
        "compile", model, "--board", "nucleo-l4r5zi", "--compiler", "tflm/source", "--first"
    )
    assert compiled.status == 0, compiled.err
    assert "cannot be installed over the air" in compiled.err
    assert cli("image", *tmp_path.glob("*.zip")).status == 2
