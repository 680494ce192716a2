"""What is said of a module's flash before gcc runs, against the linker."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators.simulate import NAME, compile_for
from tinymlaas.contract.module.compiler import ESTIMATE_ERROR
from tinymlaas.module.toolchain.board_fit import link
from tinymlaas.module.toolchain.static_library import build_library
from tinymlaas.sandbox import job_files
from tinymlaas.targets import catalog
from tinymlaas.workers.compilers.native import plugin

_DIGITS = Path(__file__).parents[3] / "examples" / "digits" / "digits_int8.tflite"


def _gru() -> bytes:
    n = Net(7, 1, 6)
    last = n("GRU", "x", n.weights(1, 36, 6), n.weights(1, 36, 12), hidden_size=12, results=2)[1]
    return n.model(n("Softmax", n.dense(n("Reshape", last, [1, 12]), 5, 12)))


def _sine_and_power() -> bytes:
    n = Net(1, 8)
    return n.model(n("Pow", n("Sin", "x"), "x"))


_MODELS = {"digits": _DIGITS.read_bytes, "gru": _gru}


@pytest.mark.wide("digits-arduino-mega2560", "gru-arduino-mega2560", "digits-nucleo-f103rb")
@pytest.mark.parametrize(
    "board", ["arduino-mega2560", "msp-exp430fr5994", "nucleo-f103rb", "rpi-pico", "nucleo-l4r5zi"]
)
@pytest.mark.parametrize("model", _MODELS)
def test_flash_estimate_of_small_models_is_within_its_stated_error(
    model: str, board: str, tmp_path: Path
) -> None:
    """Most of their flash is code, which is the part that is not known."""
    assert_flash_is_estimated(_MODELS[model](), board, tmp_path)


@pytest.mark.parametrize("board", ["rpi-pico", "nucleo-l4r5zi"])
def test_flash_estimate_counts_functions_of_the_c_library(board: str, tmp_path: Path) -> None:
    assert_flash_is_estimated(_sine_and_power(), board, tmp_path)


def assert_flash_is_estimated(data: bytes, board: str, folder: Path) -> None:
    target = catalog.get(board).capability_class()
    task, compiled = compile_for(data, target, folder, {})
    library = build_library(job_files.read(folder / "out"), compiled, NAME, target)
    linked = link(library, NAME, target).flash_bytes
    assert plugin.estimate_model(task, data).flash_bytes == pytest.approx(linked, ESTIMATE_ERROR)
