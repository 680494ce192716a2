"""Modules for all tests of this folder, each compiled once."""

from __future__ import annotations

import functools
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.integration.module.exports.cross import Cross
from tests.support.cli.runner import Cli
from tests.support.models import mlperf
from tests.support.module.exports.kernel_models import RECIPES
from tests.support.project.project import ROOT
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.targets import catalog

KWS = mlperf.FOLDER / "kws_int8.tflite"
MODELS = {
    "digits": (ROOT / "examples/digits/digits_int8.tflite", "native"),
    "real": (ROOT / "examples/digits/digits.onnx", "native"),
    "kws": (KWS, "native"),
}
M4, C3, AVR = "nucleo-l4r5zi", "esp32-c3-devkitm-1", "arduino-mega2560"
Modules = Callable[..., Path]
KernelModules = Callable[..., Archive]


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


@pytest.fixture(scope="package")
def kernel_modules(user: Cli, tmp_path_factory: pytest.TempPathFactory) -> KernelModules:
    """The module of a model of `RECIPES` for a board, with any further options."""

    @functools.cache
    def compiled(board: str, model: str, *options: str) -> Archive:
        recipe, folder = RECIPES[model], tmp_path_factory.mktemp(model)
        file = folder / f"{model}.{recipe.suffix}"
        file.write_bytes(recipe.make())
        further = (f"--option={option}" for option in options)
        ran = user("compile", file, *recipe.arguments(board), *further, cwd=folder)
        assert ran.status == 0, ran.err
        return read_archive((folder / ran.json["module"]).read_bytes())

    return compiled


@pytest.fixture(scope="module")
def cross(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], Cross]:
    return functools.cache(
        lambda board: Cross(catalog.get(board).capability_class(), tmp_path_factory.mktemp("start"))
    )
