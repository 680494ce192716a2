"""Recordings with a file for each sensor, from the refusal to the test of the trained module."""

from __future__ import annotations

import re
import shlex
import zipfile
from pathlib import Path

import numpy as np
import pytest

from tests.support.cli.runner import Cli

HERTZ = {"run": 3.1, "walk": 1.7}


def record(folder: Path, seed: int) -> None:
    """Write an accelerometer at 50 Hz that shows nothing, and a gyroscope at 104 Hz."""
    random = np.random.default_rng(seed)
    for label, hertz in HERTZ.items():
        (folder / label).mkdir(parents=True)
        for take in range(6):
            for sensor, rate, amplitude in (("acc", 50, 0), ("gyr", 104, 1)):
                seconds = random.uniform(0, 0.5) + np.arange(8 * rate) / rate
                angles = 2 * np.pi * hertz * seconds[:, None] + random.uniform(0, 7, 3)
                values = amplitude * np.sin(angles) + random.normal(0, 0.2, angles.shape)
                path = folder / label / f"session{take}_{sensor}.csv"
                np.savetxt(
                    path, np.c_[seconds, values], "%.4f", ",", header="time,x,y,z", comments=""
                )


@pytest.mark.slow
def test_the_offered_pattern_trains_and_tests_a_module_of_both_sensors(cli: Cli):
    record(cli.home / "logs", 0)
    record(cli.home / "later", 1)
    train = ("train", "logs", "--board", "host", "--effort", "0.1", "--json")
    (reason,) = cli(*train).json["reasons"]
    option = shlex.split(re.search("--file-pattern '.*?'", reason)[0])
    trained = cli(*train, *option).json
    assert "no-accuracy" not in [entry["code"] for entry in trained.get("codes", ())]
    module = trained["module"]
    header = zipfile.ZipFile(cli.home / module).read("include/logs.h").decode()
    assert re.findall(r"LOGS_AXIS_([A-Z]{3}_[XYZ])\b", header)[:6] == [
        f"{sensor}_{axis}" for sensor in ("ACC", "GYR") for axis in "XYZ"
    ]
    assert cli("run", module, "later", *option, "--json").json["accuracy"] > 0.95
