"""Networks with decomposed operators get verified modules without TVM, and TVM still races."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.integration.compiler.measuring import measure
from tests.support.compiler.onnx_networks import Net
from tests.support.graph.from_onnx.transformers import decoder, transformer
from tinymlaas.client.workflows.compilation import compile_here
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.results.report import CandidateStatus
from tinymlaas.system.settings import Settings
from tinymlaas.workers.compilers.native import plugin as native

M4, AVR, MSP430 = "nucleo-f446re", "arduino-mega2560", "msp-exp430fr5994"


def verified_kernels(model: bytes, board: str, asked: Options, folder: Path, cache: Path):
    (folder / "m.onnx").write_bytes(model)
    settings = Settings(folder / "store", cache, folder / "keys", ())
    result = compile_here(folder / "m.onnx", board, folder, asked, settings=settings).result
    return {each.kernels for each in result.candidates if each.status is CandidateStatus.VERIFIED}


@pytest.mark.pairwise(each=1)
@pytest.mark.wide(f"transformer-{M4}-gcc")
@pytest.mark.parametrize(
    ("board", "toolchain"),
    [
        *((board, "gcc") for board in (M4, "rpi-pico", "mps3-an547", AVR, MSP430)),
        *((board, "zig") for board in (M4, "rpi-pico")),
    ],
)
@pytest.mark.parametrize("network", [transformer, decoder])
def test_own_kernels_give_a_verified_module(
    network, board, toolchain, tmp_path, cache, monkeypatch
):
    monkeypatch.setenv("TINYMLAAS_TOOLCHAIN", toolchain)
    asked = Options(compiler="native/portable", options={"objective": "latency"})
    assert verified_kernels(network(), board, asked, tmp_path, cache) == {"portable"}


@pytest.mark.slow
def test_tvm_races_against_the_decompositions(tmp_path, cache):
    asked = Options(compiler="native")
    assert verified_kernels(transformer(), M4, asked, tmp_path, cache) == {"portable", "tvm"}


@pytest.mark.slow
@pytest.mark.parametrize("board", [M4, AVR])
def test_simple_functions_link_and_match_onnxruntime(board, cache):
    n = Net(1, 16)
    unit = n("Mul", n("Softsign", "x"), 0.9)
    results = [n(name, unit) for name in ("Acos", "Asin", "Atan", "Atanh", "Cosh", "Sinh", "Tan")]
    results += [n(name, "x") for name in ("Asinh", "Ceil", "Floor", "Round", "Softplus")]
    results += [n("Acosh", n("Add", unit, 2.0)), n("Mod", "x", 0.25, fmod=1)]
    assert measure(native, n.model(*results), board, cache).error < 1e-5


@pytest.mark.slow
def test_square_roots_on_an_msp430_are_rounded_correctly(cache):
    n = Net(1, 150)
    sizes = np.geomspace(1e-42, 1e37, 150)  # from subnormal numbers on
    root = n("Sqrt", n("Mul", n("Mul", "x", "x"), sizes))
    assert measure(native, n.model(n("Div", root, np.sqrt(sizes))), MSP430, cache).error == 0
