"""Features, streams and state with the compilers other than ``native``, from the command line.

Each module is verified as any other, against `compute_features` and the model on whole windows.
Arm's kernels are those of TINYMLAAS_TEST_CMSIS_NN.
"""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest

from tests.support.cli.runner import Cli
from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators.arm_cases import TREES
from tests.support.compiler.stream.networks import KEYWORD_FEATURES, keywords, recurrent_cell
from tests.support.optional import needs, optional
from tinymlaas.workers.compilers.source_trees.arm_tree import ROOT_VARIABLE

BOARDS = {"ethos-u": "corstone-300-u55-128", "cmsis-nn/arm": "mps2-an386", "gpu": "gpu"}
FEATURES = ("--features", "features.toml")
OPTIONS = {
    "features": FEATURES,
    "stream": ("--stream", "2", "--time-axis", "1"),
    "features and stream": (*FEATURES, "--stream", "2"),
    "state": ("--state", "1=0"),
}


@pytest.fixture
def cli(tmp_path: Path, caches: Path) -> Cli:
    lines = (f"{key} = {json.dumps(value)}\n" for key, value in KEYWORD_FEATURES.items())
    (tmp_path / "features.toml").write_text("".join(lines))
    return Cli(tmp_path, caches)


def cases() -> list:
    quick = ("ethos-u", "features and stream")
    every = ((compiler, option) for compiler in BOARDS for option in OPTIONS)
    return [pytest.param(*case, marks=[] if case == quick else pytest.mark.slow) for case in every]


@pytest.mark.parametrize(("compiler", "option"), cases())
def test_an_integer_module_is_bit_exact(cli: Cli, compiler: str, option: str) -> None:
    if compiler == "ethos-u":
        needs("ethosu", "ethos-u")
    elif compiler == "gpu":
        needs("wgpu", "gpu")
    elif not TREES:
        pytest.skip(optional("TINYMLAAS_TEST_CMSIS_NN names no tree"))
    else:
        cli.environment[ROOT_VARIABLE] = os.fspath(TREES[-1])
    model = recurrent_cell().graph.file() if option == "state" else keywords()
    (cli.home / "net.tflite").write_bytes(model)
    order = ("compile", "net.tflite", "--board", BOARDS[compiler], "--compiler", compiler)
    ran = cli(*order, *OPTIONS[option], "--first", "--json")
    assert ran.status == 0, ran.out
    chosen = ran.json["candidates"][ran.json["chosen"]]
    assert (chosen["compiler"], chosen["bit_exact"]) == (compiler.partition("/")[0], True)
    whole_windows = "stream" in option and compiler != "cmsis-nn/arm"
    assert ("each hop computes the whole window" in json.dumps(chosen)) == whole_windows
    streams = "stream" in option and not whole_windows
    assert ("of the multiplications of a whole window" in json.dumps(ran.json)) == streams
    again = ("--gpu", "webgpu") if compiler == "gpu" else ("--rerun",)
    checked = cli("verify", ran.json["module"], *again, "--json").json
    assert checked["verification"]["numerics"]["bit_exact"], checked


@pytest.mark.slow
def test_tvm_alone_takes_a_stream_of_samples(cli: Cli) -> None:
    needs("tvm", "tvm")
    net = Net(1, 8, 12)
    (cli.home / "net.onnx").write_bytes(net.model(net("Tanh", net.conv("x", 4, 8, 3))))
    order = ("compile", "net.onnx", "--board", "mps2-an386", "--compiler", "tvm/alone")
    ran = cli(*order, *OPTIONS["features and stream"], "--json")
    assert ran.status == 0, ran.out
    chosen = ran.json["candidates"][ran.json["chosen"]]
    assert (chosen["compiler"], chosen["status"]) == ("tvm", "verified")
