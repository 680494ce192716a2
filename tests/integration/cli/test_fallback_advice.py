"""A job that falls back, or that takes much flash, gives advice which leads to a module."""

import os
import re
import subprocess
import sys

import numpy as np
import pytest

from tests.support.cli.runner import Cli
from tests.support.compiler.onnx_networks import Net, quantised
from tests.support.optional import needs, optional
from tinymlaas.models.graph import Affine, Graph, Tensor, to_tflite
from tinymlaas.system.extras import install_command

pytestmark = pytest.mark.slow

BOARD = ("--board", "nucleo-l4r5zi")
TFLM_TREE = os.environ.get("TINYMLAAS_TEST_TFLM", "")
# The README's install has none of these compilers.
_WITHOUT_TVM = (
    "import runpy, sys; sys.modules.update(tvm=None, iree=None, emx_onnx_cgen=None); "
    "runpy.run_module('tinymlaas', run_name='__main__')"
)


def compile_without_tvm(cli: Cli, operator: str, dtype: str = "f4") -> tuple[list[str], str]:
    """Compile a model of a sum or of a pool; return the notes and the summary."""
    affine = Affine.of(0.1) if dtype == "i1" else None
    count = 1 if operator == "L2_POOL_2D" else 2
    graph = Graph([Tensor((1, 2, 2, 2), np.dtype(dtype), affine=affine) for _ in range(count)])
    window = dict.fromkeys(("filter_height", "filter_width", "stride_h", "stride_w"), 1)
    graph.outputs = [graph.add(operator, *graph.inputs, **(window if count == 1 else {}))]
    graph.outputs[0].affine = affine
    (cli.home / "net.tflite").write_bytes(to_tflite.write(graph))
    command = [sys.executable, "-c", _WITHOUT_TVM, "compile", "net.tflite", *BOARD]
    done = subprocess.run(
        command, cwd=cli.home, env=cli.environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    assert "--compiler native" not in done.stderr
    return re.findall("^note: (.*)", done.stderr, re.MULTILINE), done.stdout


def assert_wrapper_is_refused_with_advice(cli: Cli) -> None:
    (module,) = map(str, cli.home.glob("net-*.zip"))
    for command, *options in (("export", "--as=arduino"), ("verify", "--rerun"), ("image",)):
        refused = cli(command, module, *options)
        text = " ".join((refused.out + refused.err).split())
        assert "compile without --compiler; if that gives a module of TFLM too, its notes" in text
        assert "--compiler native" not in text


def test_wrapper_names_the_cause_and_the_extra_that_gives_a_module(cli: Cli):
    needs("tvm", "tvm")
    needs("tflite_micro", "tflm")
    (cause, advice, *_), summary = compile_without_tvm(cli, "L2_POOL_2D")
    assert "not run on its core" in summary
    assert cause.endswith("Our compiler gave no module: operator 0 (L2_POOL_2D): not supported")
    assert advice.split()[-1] == install_command("tvm").split()[-1]
    assert re.search("checked +verified", cli("compile", "net.tflite", *BOARD).out)


def test_wrapper_advises_another_operator_where_tvm_has_no_kernel(cli: Cli):
    needs("tflite_micro", "tflm")
    (cause, advice, *_), _ = compile_without_tvm(cli, "ADD_N", "i1")
    assert "ADD_N" in cause
    assert "change that part of the model" in advice
    assert_wrapper_is_refused_with_advice(cli)
    assert re.search("checked +verified", compile_without_tvm(cli, "ADD", "i1")[1])


@pytest.mark.skipif(not TFLM_TREE, reason=optional("TINYMLAAS_TEST_TFLM names no tree"))
def test_variable_in_the_wrappers_advice_gives_a_linked_module(cli: Cli):
    """It cannot be verified, since no interpreter but TFLM's own has ADD_N of int8."""
    (_, advice, *_), summary = compile_without_tvm(cli, "ADD_N", "i1")
    assert not re.search("flash .*, linked", summary)
    (variable,) = re.findall(r"set (\w+) to a TFLM source tree", advice)
    cli.environment[variable] = TFLM_TREE
    assert re.search("flash .*, linked", compile_without_tvm(cli, "ADD_N", "i1")[1])


def test_limit_in_the_note_on_flash_chooses_the_smaller_variant(cli: Cli):
    n = Net(1, 48, 8, 8)
    (cli.home / "net.onnx").write_bytes(quantised(n.model(n.conv("x", 48, 48, 3, 3, pads=[1] * 4))))
    fast = cli("compile", "net.onnx", *BOARD, "--json").json
    (note,) = (each for each in fast["notes"] if "B of flash instead of" in each)
    small = cli("compile", "net.onnx", *BOARD, "--json", *note.split(", add ")[1].split()).json
    before, after = (each["candidates"][each["chosen"]] for each in (fast, small))
    assert after["status"] == "verified"
    assert 1.5 * after["flash_bytes"] < before["flash_bytes"]
