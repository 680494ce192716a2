"""The example with a sensor, from recordings to both firmwares."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.integration.module.exports import builds
from tests.support.cli.runner import Cli
from tests.support.project.project import ROOT


@pytest.mark.slow
def test_sketch_and_zephyr_application_classify_the_stream(cli: Cli, tmp_path: Path) -> None:
    folder, command = tmp_path / "motion", [sys.executable, "-m", "examples.motion"]
    said = subprocess.check_output([*command, folder], cwd=ROOT, env=cli.environment, text=True)
    windows = re.findall(r"^window \d+: (\w+) \(was (\w+)\)$", said, re.MULTILINE)
    right = sum(found == truth for found, truth in windows)
    assert len(windows) == 4 * len([*folder.glob("recordings/test/*/*.csv")])
    assert right / len(windows) > 0.6, "of seven classes"
    assert f"accuracy: {right} of {len(windows)} windows" in said
    stated = float(re.search(r"^accuracy +([\d.]+)%", said, re.MULTILINE)[1])
    assert 100 * right / len(windows) == pytest.approx(stated, abs=10), "on all of these logs"
    printed = re.findall(r"^(?:window |accuracy:).*", said, re.MULTILINE)
    assert builds.cmake_m4(folder / "zephyr").splitlines() == printed
