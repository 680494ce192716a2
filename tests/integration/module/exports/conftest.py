"""Modules for all tests of this folder, each compiled once."""

from __future__ import annotations

import functools
from collections.abc import Callable
from pathlib import Path

import pytest

from benchmarks import mlperf
from tests.integration.cli.runner import Cli
from tests.unit.project.project import ROOT

KWS = mlperf.FOLDER / "kws_int8.tflite"
MODELS = {
    "digits": (ROOT / "examples/digits/digits_int8.tflite", "native"),
    "real": (ROOT / "examples/digits/digits.onnx", "native"),
    "kws": (KWS, "native"),
}
M4, C3, AVR = "nucleo-l4r5zi", "esp32-c3-devkitm-1", "arduino-mega2560"
Modules = Callable[..., Path]


@pytest.fixture(scope="package")
def user(tmp_path_factory: pytest.TempPathFactory, caches: Path) -> Cli:
    return Cli(tmp_path_factory.mktemp("exports"), caches)


@pytest.fixture(scope="package")
def modules(user: Cli) -> Modules:
    @functools.cache
    def compiled(name: str, board: str) -> Path:
        model, compiler = MODELS[name]
        if not model.exists():
            pytest.skip(mlperf.MISSING)
        asked = ("--board", board, "--compiler", compiler, "--name", name, "--first", "--json")
        ran = user("compile", model, *asked)
        assert ran.status == 0, ran.err
        return user.home / ran.json["module"]

    return lambda name, board=M4: compiled(name, board)
