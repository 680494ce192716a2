"""From a folder of pictures to a module that takes a camera's frames, and into firmware."""

from __future__ import annotations

import subprocess
import zipfile

import numpy as np
import pytest
from PIL import Image

import tinymlaas
from tests.support.compiler.onnx_networks import Net
from tinymlaas.models.onnx.ort import ort

TOML = """kind = "image"
format = "rgb565-be"
width = 64
height = 48
mean = [124, 116, 104]
deviation = [58, 57, 57]
"""
ORDER = ("compile", "m.onnx", "--features", "camera.toml", "--labels", "red,blue", "--name", "cam")
NATIVE = ("--compiler", "native", "--first")
FIRMWARE = r"""
#include <stdio.h>
#include <stdlib.h>
#include "cam.h"

int main(void) {
  uint8_t *buffer = (uint8_t *)calloc(1 + CAM_INPUT0_BYTES, 1);
  void *arena;
  if (cam_invoke_frame(buffer) != -1) return 1;
  if (posix_memalign(&arena, CAM_ARENA_ALIGN, CAM_ARENA_BYTES_WITHOUT_FRAME)) return 2;
  if (cam_init(arena)) return 2;
  if (cam_invoke_frame(NULL) != -1) return 3;
  printf("%u %u %g %g\n", CAM_ARENA_BYTES_WITHOUT_FRAME, CAM_FRAME_WIDTH,
         CAM_FRAME_X(12), CAM_FRAME_Y(6));
  while (fread(buffer + 1, CAM_INPUT0_BYTES, 1, stdin) == 1) {
    if (cam_invoke_frame(buffer + 1)) return 4;
    for (int i = 0; i < 2; i++) printf("%.9g ", ((const float *)cam_output(0))[i]);
  }
  free(buffer);
  free(arena);
  return 0;
}
"""


@pytest.fixture
def scenes(cli) -> list:
    """Write reddish and bluish pictures, and a model that tells them apart; return their paths."""
    (cli.home / "camera.toml").write_text(TOML)
    random, paths = np.random.RandomState(0), []
    for number in range(8):
        name, tint = (("blue", (0, 0, 120)), ("red", (120, 0, 0)))[number % 2]
        size = (48, 64) if number < 4 else (90 + number, 70)
        paths.append(cli.home / "scenes" / name / f"{number}.{'png' if number % 3 else 'JPG'}")
        paths[-1].parent.mkdir(parents=True, exist_ok=True)
        Image.fromarray((random.randint(130, size=(*size, 3)) + tint).astype("u1")).save(paths[-1])
    net = Net(1, 3, 12, 12)
    tints = np.array([[1, 0, -1], [-1, 0, 1]]).repeat(144, 1) / 144 + net.weights(2, 432) / 10
    (cli.home / "m.onnx").write_bytes(net.model(net("Gemm", net("Flatten", "x"), tints, transB=1)))
    return paths


def scores(cli, inputs) -> np.ndarray:
    session = ort.InferenceSession((cli.home / "m.onnx").read_bytes())
    return np.concatenate([session.run(None, {"x": each[None]})[0] for each in inputs])


def test_camera_module_matches_python_for_any_frame_location(cli, scenes) -> None:
    built = cli(*ORDER, "--board", "nucleo-l4r5zi", *NATIVE, "--data", "scenes")
    assert built.status == 0, built.err
    assert "takes a frame of 64×48 rgb565-be pixels" in built.err
    assert "verified" in built.out
    module = cli.home / "cam-nucleo-l4r5zi.zip"
    ran = cli("run", module.name, "scenes", "--json").json
    assert ran["accuracy"] == 1
    assert not any("state" in remark for remark in ran["remarks"])
    expected = scores(cli, (tinymlaas.compute_features(module, path) for path in scenes))
    np.testing.assert_allclose(np.array(ran["outputs"])[:, 0], expected, rtol=1e-4)

    # The sanitiser ends the program at any access beyond the smaller arena or the frame.
    with zipfile.ZipFile(module) as archive:
        archive.extractall(cli.home / "m")
    (cli.home / "main.c").write_text(FIRMWARE)
    gcc = ["gcc", "-Wall", "-Werror", "-fsanitize=address,undefined", "-fno-sanitize-recover"]
    sources = map(str, (cli.home / "m" / "src").glob("*.c"))
    subprocess.run([*gcc, "-Im/include", "main.c", *sources, "-lm"], cwd=cli.home, check=True)
    frames = np.random.RandomState(1).randint(256, size=(3, 48, 64, 2)).astype("u1")
    done = subprocess.run(
        [cli.home / "a.out"],
        input=frames.tobytes(),
        env={"ASAN_OPTIONS": "detect_leaks=0"},
        capture_output=True,
        check=True,
    )
    arena, width, x, y, *outputs = map(float, done.stdout.split())
    assert arena < 4 * 432 + 100 < frames[0].size
    assert (width, x, y) == (64, 56, 24)
    expected = scores(cli, tinymlaas.compute_features(module, frames))
    np.testing.assert_allclose(outputs, expected.ravel(), atol=1e-5)


def test_a_frame_beyond_the_boards_ram_is_named_as_the_cause(cli, scenes) -> None:
    (cli.home / "camera.toml").write_text(TOML.replace("= 64", "= 640").replace("= 48", "= 480"))
    built = cli(*ORDER, "--board", "nano33ble-sense", *NATIVE)
    assert built.status == 2
    assert "a frame takes 614,400 B, and the board has 262,144 B" in built.err


@pytest.mark.slow
@pytest.mark.parametrize(
    ("board", "compiler"),
    [
        ("rpi-pico", "native"),
        ("nucleo-l4r5zi", "native"),
        ("nucleo-l4r5zi", "tvm"),
        ("corstone-300-u55-128", "ethos-u"),
    ],
)
def test_each_compiler_builds_a_model_calibrated_with_pictures(
    cli, scenes, board, compiler
) -> None:
    samples = ("--int8", "--calibration", "scenes", "--data", "scenes", "--json")
    built = cli(*ORDER, "--board", board, "--compiler", compiler, "--first", *samples)
    assert built.status == 0, built.err
    assert built.json["candidates"][built.json["chosen"]]["accuracy"] == 1
    module = built.json["module"]
    ran = cli("run", module, "scenes", "--original", "m.onnx", "--json")
    assert ran.json["evaluation"]["metrics"][0]["original"]["value"] == 1
    assert cli("run", module, str(scenes[0]), "--json").json["outputs"] == ran.json["outputs"][:1]
    if compiler == "native":
        assert cli.run_unforked("rebuild", module, "--json").json["identical"]
        for command in (("image",), ("verify", "--rerun"), ("verify", "--layers")):
            done = cli(*command, module)
            assert done.status == 0, done.out + done.err
