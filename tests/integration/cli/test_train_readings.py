"""An accelerometer and a gyroscope, from logs to firmware that passes real readings."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import numpy as np
import pytest

from tests.support.cli.runner import Cli
from tinymlaas.module import image

HEADINGS = np.array(["acc x", "acc y", "gyro x (°/s)", "gyro */ y"])
HERTZ = {"sway": 3, "wave": 6, "shake": 10}
MODULE = "imu-nucleo-l4r5zi.zip"
QUICK = ("--compiler", "native", "--first", "--name", "imu")
FIRMWARE = """
#include <stdio.h>
#include "imu.h"
static _Alignas(IMU_ARENA_ALIGN) uint8_t arena[IMU_ARENA_BYTES];
int main(void) {
  float real[IMU_READINGS][IMU_AXES];
  imu_init(arena);
  printf("%g %u %s\\n", (double)IMU_SAMPLE_RATE, IMU_WINDOW, imu_axis_name(IMU_AXIS_GYRO_Y));
  while (fread(real, sizeof real, 1, stdin)) {
    IMU_INPUT0_TYPE *input = imu_input(0);
    for (uint32_t i = 0; i < IMU_READINGS; i++)
      for (uint32_t axis = 0; axis < IMU_AXES; axis++)
        input[IMU_READING_INDEX(i, axis)] = imu_quantise_reading(real[i][axis], axis);
    imu_invoke();
    puts(imu_class_name(imu_best_class(imu_output(IMU_SCORES_OUTPUT))));
  }
}
"""


def make_window(name: str, random: np.random.Generator) -> np.ndarray:
    turns = HERTZ[name] * np.arange(32)[:, None] / 50 + random.random(4)
    return (np.sin(2 * np.pi * turns) + random.normal(0, 0.2, (32, 4))) * [0.4, 0.4, 200, 200]


def write_logs(folder: Path, order: tuple[int, ...] = (0, 1, 2, 3), seed: int = 0) -> None:
    random = np.random.default_rng(seed)
    header = ",".join(HEADINGS[[*order]])
    for name in HERTZ:
        (folder / name).mkdir(parents=True)
        for number in range(12):
            rows = make_window(name, random)[:, order]
            path = folder / name / f"{number}.csv"
            np.savetxt(path, rows, "%.4f", ",", header=header, comments="", encoding="utf-8")


def check_firmware(export: Path) -> None:
    (export / "main.c").write_text(FIRMWARE)
    command = ["gcc", "-Iinclude", "main.c", *export.glob("src/*.c"), "-lm"]
    subprocess.run(command, cwd=export, check=True)
    random = np.random.default_rng(1)
    truth = [*HERTZ] * 10
    windows = np.float32([make_window(name, random) for name in truth])
    printed = subprocess.check_output([export / "a.out"], input=windows.tobytes())
    assert printed.decode().splitlines() == ["50 32 gyro */ y", *truth]


@pytest.mark.slow
def test_the_header_is_enough_to_feed_a_trained_module(cli: Cli) -> None:
    write_logs(cli.home / "logs")
    design = ("--rate", "50", "--window", "32", "--max-time", "0.5ms", "--updatable")
    trained = cli("train", "logs", "--board", "nucleo-l4r5zi", *QUICK, *design)
    assert "imu_quantise_reading" in trained.out, trained.err
    assert "imu_quantise_reading" in cli("export", MODULE, "--as", "cmake").err
    assert "imu_quantise_reading" in (cli.home / "imu-cmake/README.md").read_text()
    check_firmware(cli.home / "imu-cmake")

    line = next(each for each in trained.out.splitlines() if each.startswith("model   "))
    model = line.replace("; to compile it again, add ", " ").split()[1:]
    other = cli("compile", *model, "--board", "host", *QUICK, "--export", "cmake", "-o", "other")
    assert other.status == 0, other.err
    check_firmware(cli.home / "other/imu-cmake")

    for module in (MODULE, "other/imu-host.zip"):  # an image of weights, and one of code
        assert cli("image", module, "-o", "imu.tmi").status == 0
        steps = image.scales(image.decode((cli.home / "imu.tmi").read_bytes())).split("->")[2]
        assert [*map(float, steps.split(","))] == pytest.approx([2**-14] * 2 + [2**-5] * 2)

    write_logs(cli.home / "swapped", (2, 3, 0, 1), seed=1)
    refused = cli("train", "swapped", "--for", MODULE)
    assert (refused.status, "in another order" in refused.err) == (2, True), refused.err

    for log in (cli.home / "swapped").glob("*/*.csv"):
        headings, *rows = log.read_text().splitlines()
        rows = [f"15%,{count},{row}" for count, row in enumerate(rows)]
        log.write_text("\n".join([f"battery,count,{headings}", *rows, ""]))
    ran = cli("run", MODULE, "swapped")
    assert re.search(r"accuracy +100", ran.out), ran.out + ran.err


def write_ramp_log(path: Path, names: list[str], rate: int, random: np.random.Generator) -> None:
    """Write a log of ramps, each 0.64 s long; their spectra do not tell "up" from "down"."""
    ramp = np.linspace(-1, 1, round(0.64 * rate))
    rows = [(value if name == "up" else -value, name) for name in names for value in ramp]
    lines = [
        f"{at / rate:.3f},{random.normal(value, 0.05):.3f},{random.normal(0, 0.05):.3f},{name}"
        for at, (value, name) in enumerate(rows)
    ]
    path.parent.mkdir(exist_ok=True)
    path.write_text("\n".join(["time (s),pitch,roll,label", *lines, ""]))


@pytest.mark.slow
def test_a_module_without_a_front_end_runs_a_long_log_of_another_rate(cli: Cli) -> None:
    random = np.random.default_rng(0)
    for number, name in enumerate(["up", "down"] * 12):
        write_ramp_log(cli.home / f"logs/{number}.csv", [name], 50, random)
    trained = cli("train", "logs", "--board", "nucleo-l4r5zi", "--window", "32", *QUICK)
    assert trained.status == 0, trained.err
    assert not list(cli.home.glob("*.features.toml"))

    write_ramp_log(cli.home / "later/1.csv", ["up", "down", "down", "up", "up"], 100, random)
    for samples in ("later/1.csv", "later"):
        ran = cli("run", MODULE, samples)
        assert "100.00% (5 of 5)" in ran.out, ran.out + ran.err
