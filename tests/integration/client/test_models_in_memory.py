"""`fit`, `quantize` and `boards` give for objects in memory what their commands give for files."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import onnx
import pytest

import tinymlaas
from tests.integration.client.inputs.files import make_dense_model
from tests.support.cli.runner import Cli

MODEL = make_dense_model((900,))
SAMPLES = np.random.default_rng(0).normal(size=(40, 900)).astype("f4")


@pytest.fixture(autouse=True)
def _in_home(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in cli.environment.items():
        monkeypatch.setenv(name, value)
    monkeypatch.chdir(cli.home)
    onnx.save(MODEL, "model.onnx")


def test_boards(cli: Cli) -> None:
    listed = cli("boards", "--json").json["boards"]
    assert [each.name for each in tinymlaas.boards()] == [each["name"] for each in listed]


@pytest.mark.slow
def test_fit(cli: Cli) -> None:
    found = tinymlaas.fit(MODEL, compiler="native", verify=1)
    expected = cli("fit", "model.onnx", "--compiler=native", "--verify=1", "--json").json
    assert found.model_dump(mode="json")["boards"] == expected["boards"]
    verdicts = {each.board: each.verdict for each in found.boards}
    assert (verdicts["arduino-uno"], verdicts["rpi-pico"]) == ("no", "fits")  # 3,600 B of input


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::UserWarning")
def test_quantize(cli: Cli) -> None:
    np.savez("x.npz", x=SAMPLES)
    assert cli("quantize", "model.onnx", "--calibration=x.npz", "-o", "a.tflite").status == 0
    assert tinymlaas.quantize(MODEL, SAMPLES).model == "model_int8.tflite"
    assert Path("model_int8.tflite").read_bytes() == Path("a.tflite").read_bytes()
    with pytest.raises(tinymlaas.Rejection, match="accuracy"):
        tinymlaas.quantize(
            MODEL, SAMPLES, "b.tflite", data=(SAMPLES, np.arange(40) % 2), limits="accuracy=99%"
        )
    assert not Path("b.tflite").exists()


def test_an_option_that_would_have_no_effect_is_refused() -> None:
    with pytest.raises(tinymlaas.UsageError, match="fit has no option `max_ram`"):
        tinymlaas.fit(MODEL, max_ram="1k")
