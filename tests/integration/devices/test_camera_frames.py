"""The agent runs, tests and compares weights on a driver's frame, outside its arena."""

from __future__ import annotations

import subprocess
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

import tinymlaas
from tests.support.compiler.onnx_networks import Net
from tests.support.devices.bench import SIGNER
from tests.support.devices.images import signed
from tests.support.models import mlperf
from tinymlaas.client.fleet.agent_export import export_agent_sources
from tinymlaas.client.fleet.weights.new_weights import make_weights
from tinymlaas.contract.requests.options import Options
from tinymlaas.module.archive import read_archive
from tinymlaas.module.image import HEADER_BYTES, encode_selftest_table

CAMERA = 'kind = "image"\nformat = "rgb565-be"\nwidth = 320\nheight = 240\ndeviation = 255\n'
PIXELS = 320 * 240
VARIABLES = """
#include "tinymlaas_code.h"
#include "updater.h"
uint8_t arena[TINYMLAAS_CODE_ARENA_BYTES_WITHOUT_FRAME];
uint8_t frame[320 * 240 * 2];
struct tinymlaas_agent agent;
struct tinymlaas_inference inference;
"""


def write_model(path: Path, gain: float) -> Path:
    """Write a model whose first output is the mean of green, times `gain`."""
    net = Net(1, 3, 12, 12)
    weights = np.array([[0, gain, 0], [1, 0, 1]]).repeat(144, 1) / 144
    path.write_bytes(net.model(net("Gemm", net("Flatten", "x"), weights, transB=1)))
    return path


def run_firmware(agent: Path, frames: bytes, *images: Path) -> list[str]:
    sources = [f"{name}.c" for name in ("module", "slots", "updater", "p256", "sha256")]
    sources += [*agent.glob("updatable/*.c"), Path(__file__).parent / "firmware/camera.c"]
    command = ["gcc", "-fsanitize=address", "-DTINYMLAAS_WITHOUT_LWM2M", "-I.", "-Iupdatable"]
    subprocess.run([*command, *sources, "-lm", "-o", "camera"], cwd=agent, check=True)
    settings = {"ASAN_OPTIONS": "detect_leaks=0"}
    printed = subprocess.check_output([agent / "camera", *images], input=frames, env=settings)
    return printed.decode().splitlines()


def test_update_costs_one_frame_and_no_copy_of_it(tmp_path: Path) -> None:
    (tmp_path / "camera.toml").write_text(CAMERA)
    built = tinymlaas.compile(
        write_model(tmp_path / "net.onnx", gain=1),
        "host",
        tmp_path,
        features=tmp_path / "camera.toml",
        compiler="native",
        first=True,
        updatable=True,
    )
    module = read_archive(built.path.read_bytes())
    good = make_weights(write_model(tmp_path / "new.onnx", gain=2), module, Options()).image
    wrong_test = encode_selftest_table(1, 0.0, [bytes(8)])
    bad = replace(good, content=good.content[: good.selftest - HEADER_BYTES] + wrong_test)
    (tmp_path / "good").write_bytes(signed(good, SIGNER, 2))
    (tmp_path / "bad").write_bytes(signed(bad, SIGNER, 3))
    export_agent_sources(tmp_path / "agent", None, [SIGNER.public_key], module=module)

    frames = b"".join((green << 5).to_bytes(2) * PIXELS for green in range(60))
    *rows, ram = run_firmware(tmp_path / "agent", frames, tmp_path / "good", tmp_path / "bad")
    greens, versions, compared, scores = np.loadtxt(rows).T
    assert set(range(60)) - set(greens) == {20, 40}
    np.testing.assert_array_equal(versions, 1 + (greens > 20))
    np.testing.assert_allclose(scores / versions, greens / 63, atol=1 / 255)
    assert compared.max() == 19
    assert int(ram) < 2 * PIXELS + 5000


@pytest.mark.slow
@pytest.mark.shared
@pytest.mark.skipif(not mlperf.FOLDER.is_dir(), reason=mlperf.MISSING)
def test_agent_with_vww_and_a_qvga_frame_takes_at_most_270_kb(tmp_path: Path) -> None:
    (tmp_path / "camera.toml").write_text(CAMERA)
    built = tinymlaas.compile(
        mlperf.FOLDER / "vww_int8.tflite",
        "nucleo-l4r5zi",
        tmp_path,
        features=tmp_path / "camera.toml",
        compiler="native",
        first=True,
        updatable=True,
    )
    module = read_archive(built.path.read_bytes())
    agent = tmp_path / "agent"
    export_agent_sources(agent, "nucleo-l4r5zi", [SIGNER.public_key], module=module)
    (agent / "variables.c").write_text(VARIABLES)
    command = ["arm-none-eabi-gcc", "-mcpu=cortex-m4", "-I.", "-Iupdatable", "-c", "variables.c"]
    subprocess.run(command, cwd=agent, check=True)
    listed = subprocess.check_output(["arm-none-eabi-size", "variables.o"], cwd=agent, text=True)
    variables = int(listed.splitlines()[1].split()[2])
    ram = variables + built.report.stack_bytes
    print(f"{ram:,} bytes of RAM")
    assert 2 * PIXELS < ram <= 270_000
