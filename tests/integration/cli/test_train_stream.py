"""`tinymlaas train --stream`, from takes to the events that firmware and `detect` report."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest
from scipy.io import wavfile

from tests.integration.cli.sensor_example import run_sensor_example
from tests.support.cli.runner import Cli
from tests.support.module.exports.detector_firmware import Firmware, splice
from tinymlaas.module import image
from tinymlaas.module.archive import read_archive
from tinymlaas.module.record import read_record
from tinymlaas.module.weights_image import decode_weights

MODULE = "takes-nucleo-l4r5zi.zip"
QUICK = ("--board", "nucleo-l4r5zi", "--compiler", "native", "--first", "--effort", "0.4", "--json")
# The first and the last frequency of each class's chirp, in cycles a reading.
CHIRPS = {"rise": (0.03, 0.25), "fall": (0.25, 0.03), "hum": (0.12, 0.12)}


def write_takes(folder: Path, rate: int, seed: int, count: int = 24) -> None:
    """Write takes of 1.5 s with a chirp of 0.5 s: WAV files at 4 kHz, and otherwise logs."""
    random = np.random.default_rng(seed)
    for name, (first, last) in CHIRPS.items():
        (folder / name).mkdir(parents=True)
        for take in range(count):
            x = random.normal(0, 0.01, (rate * 3 // 2, 2))
            phases = 2 * np.pi * np.linspace(first, last, rate // 2).cumsum()
            start = random.integers(rate // 4, rate * 3 // 4)
            x[start : start + len(phases)] += 0.3 * np.sin(phases[:, None] + [0, 1])
            if rate == 4000:
                wavfile.write(folder / name / f"{take}.wav", rate, (x[:, 0] * 32767).astype("i2"))
            else:
                path = folder / name / f"{take}.csv"
                np.savetxt(path, x * [1, 500], "%.4f", ",", header="ax,gz", comments="")


@pytest.mark.slow
@pytest.mark.parametrize("rate", [100, 4000])
def test_firmware_and_detect_find_the_events_and_new_weights_fit(cli: Cli, rate: int) -> None:
    write_takes(cli.home / "takes", rate, seed=0)
    write_takes(cli.home / "later", rate, seed=1)
    options = ("--rate", str(rate), "--background", "hum", "--updatable", "--export", "cmake")
    done = cli("train", "--stream", "takes", *options, *QUICK)
    assert done.status == 0, done.err
    stated = done.json["training"]["stream"]
    assert stated["spliced_seconds"] > stated["recorded_seconds"] == 0

    firmware = Firmware(cli.home / "takes-cmake")
    assert sorted(firmware.classes) == ["fall", "rise"]
    stream, events = splice(cli.home / "later", firmware, minutes=3)
    found, false_alarms = firmware.count(stream, events)
    assert len(run_sensor_example(cli.home / "takes-cmake", stream)[0]) == found + false_alarms
    assert found >= 46
    assert false_alarms <= 2

    measured = cli("detect", MODULE, "later", "--json")
    assert measured.status == 0, measured.err
    assert measured.json["detector"] == stated["detector"]
    assert measured.json["events"] == 48
    assert measured.json["point"]["misses"] <= 2

    again = cli("train", "later", "--for", MODULE, *QUICK)
    assert again.status == 0, again.err
    assert (
        again.json["training"]["comparison"]["basis"] == "48 held-out events that are new to both"
    )
    weights = decode_weights(image.decode((cli.home / again.json["image"]).read_bytes()))
    assert weights.code_id == read_record(read_archive((cli.home / MODULE).read_bytes())).code_id
