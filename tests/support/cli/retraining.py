"""Compiles updatable modules, makes images of new weights, and runs them in a firmware."""

from __future__ import annotations

import subprocess
import zipfile
from pathlib import Path

import numpy as np
import onnx

from tests.support.cli.runner import Cli
from tests.support.compiler.onnx_networks import Net, quantised
from tests.support.retrained_models import samples
from tinymlaas.models.onnx.ort import ort
from tinymlaas.module import image
from tinymlaas.module.archive import read_archive
from tinymlaas.module.record import read_record

ONE_BUILD = ("--updatable", "--name", "net", "--option", "objective=latency")
FIRMWARE = """
#include <stdio.h>
static _Alignas(16) unsigned char slot[1 << 16];
#define NET_WEIGHTS slot
#include "net.h"
static _Alignas(NET_ARENA_ALIGN) uint8_t arena[NET_ARENA_BYTES];
int main(int count, char **words) {
  float x[NET_INPUT0_ELEMENTS];
  if (!fread(slot, 1, sizeof slot, fopen(words[count - 1], "rb"))) return 1;
  if (net_setup_with(arena, slot + 288)) return 2;
  while (fread(x, sizeof x, 1, stdin)) {
    for (uint32_t i = 0; i < NET_INPUT0_ELEMENTS; i++)
      ((NET_INPUT0_TYPE *)(arena + NET_INPUT0_OFFSET))[i] = QUANTISE(x[i]);
    if (net_run_with(arena, slot + 288)) return 3;
    const void *scores = arena + SCORES_OFFSET;
    printf("%s", net_class_name(net_best_class(scores)));
    for (int32_t i = 0; i < NET_CLASSES; i++) printf(" %.9g", (double)net_class_score(scores, i));
    puts("");
  }
}
"""


def compile_module(cli: Cli, model: str, *arguments: str, board: str = "nucleo-l4r5zi") -> Path:
    built = cli("compile", model, "--board", board, *ONE_BUILD, *arguments, "--json")
    assert built.status == 0, built.err
    return cli.home / built.json["module"]


def make_image(cli: Cli, model: str, module: Path, *arguments: str) -> image.Image:
    made = cli("image", model, "--for", module, "-o", "new.tmi", *arguments, "--json")
    assert made.status == 0, made.err
    assert made.json["code_id"] == read_record(read_archive(module.read_bytes())).code_id
    return image.decode((cli.home / "new.tmi").read_bytes())


def write_trainings(cli: Cli, make, *shape: int) -> None:
    for seed in (1, 2):
        (cli.home / f"{seed}.onnx").write_bytes(make(seed))
        np.savez(cli.home / f"{seed}.npz", x=samples(seed, 320, *shape))


def run_firmware(module: Path, x: np.ndarray, scores: int = 0) -> tuple[list[str], np.ndarray]:
    """Return the best classes and all scores that the module's C gives with ``new.tmi``."""
    folder = module.with_suffix("")
    with zipfile.ZipFile(module) as archive:
        archive.extractall(folder)
    (folder / "main.c").write_text(FIRMWARE)
    has_scale = "net_quantise_input0" in (folder / "include/net.h").read_text()
    flags = [f"-DQUANTISE={'net_quantise_input0' * has_scale}", "-Iinclude", "-Wall", "-Werror"]
    flags.append(f"-DSCORES_OFFSET=NET_OUTPUT{scores}_OFFSET")
    subprocess.run(
        ["gcc", *flags, "main.c", *folder.glob("src/*.c"), "-lm"], cwd=folder, check=True
    )
    command = [folder / "a.out", module.with_name("new.tmi")]
    out = subprocess.run(command, input=x.tobytes(), capture_output=True, check=True).stdout
    rows = [line.split() for line in out.decode().splitlines()]
    return [row[0] for row in rows], np.array([row[1:] for row in rows], float)


def predict(model: bytes, x: np.ndarray) -> np.ndarray:
    session = ort.InferenceSession(model)
    return np.concatenate([session.run(None, {"x": row[None]})[0] for row in x])


def write_convolutions(cli: Cli) -> None:
    """Write one network twice. Most weights of ``slow.onnx`` are -128, unlike the dual MAC's."""
    net = Net(1, 8, 18, 18)
    x = net("Relu", net.conv("x", 16, 8, 3, 3))
    usual = quantised(net.model(net.conv(x, 4, 16, 1, 1)))
    (cli.home / "usual.onnx").write_bytes(usual)
    model = onnx.load_from_string(usual)
    (weights,) = (each for each in model.graph.initializer if list(each.dims) == [16, 8, 3, 3])
    values = onnx.numpy_helper.to_array(weights)
    changed = np.where(values < -20, np.int8(-128), values)
    weights.CopyFrom(onnx.numpy_helper.from_array(changed, weights.name))
    (cli.home / "slow.onnx").write_bytes(model.SerializeToString())
