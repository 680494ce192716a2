"""Two models in one firmware: their libraries link together, their sources lie in one folder."""

from __future__ import annotations

import subprocess
import zipfile
from pathlib import Path

import numpy as np
import pytest

from tests.support.cli.models import small_onnx, write
from tests.support.cli.runner import Cli
from tests.support.compiler.operators.options import FullyConnectedOptions
from tests.support.compiler.operators.schema import Model, T
from tests.support.workers.compilers.tflm import fake_tree
from tests.support.workers.compilers.tflm.small_model import model as reshape

BOARD = "nucleo-l4r5zi"
CORE = ("-mcpu=cortex-m4", "-mthumb", "-mfpu=fpv4-sp-d16", "-mfloat-abi=hard")
MAIN = """
#include "one.h"
#include "two.h"
static _Alignas(16) uint8_t arenas[ONE_ARENA_BYTES + TWO_ARENA_BYTES + 16];
int main(void) {
  uint8_t *const second = arenas + (ONE_ARENA_BYTES + 15) / 16 * 16;
  if (one_init(arenas) != 0 || two_init(second) != 0) return 1;
  return one_invoke() != 0 || two_invoke() != 0 || one_input(0) == two_input(0);
}
"""


def dense(scale: float) -> bytes:
    """An int8 dense layer with softmax."""
    made = Model()
    source = made.input(T((1, 16), "int8", 0.5, 0))
    values = np.random.default_rng(1).integers(-127, 128, (8, 16), np.int8)
    weights = made.add(T((8, 16), "int8", scale, 0, data=values))
    bias = made.add(T((8,), "int32", 0.5 * scale, 0, data=np.arange(8, dtype=np.int32)))
    options = FullyConnectedOptions(0, 0, False)
    target = T((1, 8), "int8", 0.25, 3)
    made.outputs.append(made.op("FULLY_CONNECTED", (source, weights, bias), target, options))
    return made.to_bytes()


def models(folder: Path, kind: str) -> list[Path]:
    if kind == "native":
        return [write(folder, f"{n}.tflite", dense(s)) for n, s in (("one", 0.02), ("two", 0.01))]
    found = (("one", "Tanh"), ("two", "Sigmoid"))
    return [
        write(folder, f"{name}.onnx", small_onnx(operator=operator).SerializeToString())
        for name, operator in found
    ]


def module_of(cli: Cli, model: Path, compiler: str, **environment: str) -> list[str]:
    """Compile `model`, unpack its module beside it, and return what links that."""
    asked = ("--board", BOARD, "--compiler", compiler, "-o", "out")
    ran = cli("compile", model, *asked, **environment)
    assert ran.status == 0, ran.err
    with zipfile.ZipFile(cli.home / "out" / f"{model.stem}-{BOARD}.zip") as archive:
        archive.extractall(model.parent / model.stem)
    return [f"-L../{model.stem}/lib", f"-l{model.stem}"]


@pytest.mark.wide("native")
@pytest.mark.parametrize("compiler", ["native", "tvm/alone"])
def test_two_models_go_into_one_firmware(cli: Cli, tmp_path: Path, compiler: str) -> None:
    everything = tmp_path / "all"
    everything.mkdir()
    (everything / "main.c").write_text(MAIN)
    libraries = []
    for model in models(tmp_path, compiler):
        ran = cli(
            "compile", model, "--board", BOARD, "--compiler", compiler, "--first", "-o", "out"
        )
        assert ran.status == 0, ran.err
        with zipfile.ZipFile(cli.home / "out" / f"{model.stem}-{BOARD}.zip") as archive:
            archive.extractall(tmp_path / model.stem)
        libraries += [f"-L../{model.stem}/lib", f"-l{model.stem}"]
        for file in (tmp_path / model.stem).glob("*/*.[ch]"):
            assert not (everything / file.name).exists(), f"{file.name} is there twice"
            (everything / file.name).write_bytes(file.read_bytes())
    gcc = ["arm-none-eabi-gcc", *CORE, "-O2", "--specs=nosys.specs"]
    sources = sorted(path.name for path in everything.glob("*.c"))
    for parts in (["main.c", *libraries], sources):
        command = [*gcc, "-I.", *parts, "-lm", "-o", "firmware.elf"]
        subprocess.run(command, cwd=everything, check=True, timeout=60)


@pytest.mark.slow
def test_two_modules_link_a_single_copy_of_tflm(cli: Cli, tmp_path: Path) -> None:
    """Both libraries hold TFLM: what one of them has given is not taken from the other too."""
    tree = {"TINYMLAAS_TFLM_ROOT": str(fake_tree.make(tmp_path / "tree", "tflite::micro"))}
    libraries = []
    for name in ("one", "two"):
        libraries += module_of(cli, write(tmp_path, f"{name}.tflite", reshape()), "tflm", **tree)
    (tmp_path / "one" / "main.c").write_text(MAIN)
    include = ["-I../one/include", "-I../two/include"]
    gcc = ["arm-none-eabi-gcc", *CORE, "--specs=nosys.specs", *include, "main.c"]
    command = [*gcc, *libraries, "-lm", "-lstdc++", "-o", "firmware.elf"]
    subprocess.run(command, cwd=tmp_path / "one", check=True, timeout=60)
