"""`train` and `run` state no figure that would mislead, and each stop has a way on."""

from __future__ import annotations

import re
from pathlib import Path

import numpy as np
import pytest

from tests.support.cli.runner import Cli
from tinymlaas.module.archive import read_archive
from tinymlaas.module.record import read_record

QUICKLY = ("--board", "host", "--effort", "0.1", "--compiler", "native", "--first", "--name", "net")
RATE = 50


def write_log(path: Path, readings: np.ndarray, *, has_stamps: bool = False) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    rows = np.c_[np.arange(len(readings)) / RATE, readings] if has_stamps else readings
    np.savetxt(path, rows, "%.5g", ",", header="time," * has_stamps + "x,y,z", comments="")


def make_tone(hertz: float, random: np.random.Generator) -> np.ndarray:
    phases = 2 * np.pi * hertz * np.arange(128)[:, None] / RATE + random.uniform(0, 6, 3)
    return np.sin(phases) + random.normal(0, 0.3, phases.shape)


def write_tones(
    folder: Path, hertz: dict[str, float], *, has_stamps: bool = False, seed: int = 0
) -> str:
    random = np.random.default_rng(seed)
    for name, frequency in hertz.items():
        for number in range(6):
            tone = make_tone(frequency, random)
            write_log(folder / name / f"{number}.csv", tone, has_stamps=has_stamps)
    return str(folder)


def read_training(cli: Cli):
    return read_record(read_archive((cli.home / "net-host.zip").read_bytes())).training


def find_line(output: str, label: str) -> str:
    lines = (" ".join(line.split()) for line in output.splitlines())
    return next(line for line in lines if line.startswith(label))


def test_a_copied_test_is_refused_and_can_be_ignored(cli: Cli, tmp_path: Path) -> None:
    for split in ("training", "testing"):
        write_tones(tmp_path / "data" / split, {"slow": 3, "fast": 6})
    (tmp_path / "data/training/jog").mkdir()
    command = ("train", str(tmp_path / "data"), *QUICKLY, "--window", "32")
    for way_on in ("--ignore-split", "--leave-out-classes"):
        refused = cli(*command)
        assert (refused.status, way_on in refused.err) == (2, True), refused.err
        command += (way_on,)
    done = cli(*command)
    assert "50.0%; left out: the class 'jog'" in " ".join(done.out.split()), done.err
    training = read_training(cli)
    assert (training.ignored_split, training.test_groups, training.rate) == (True, 12, None)

    # The features have a nominal 100 Hz, at which a fast tone would be a slow one.
    assert training.design["features"]["sample_rate"] == 100
    stamped = write_tones(
        tmp_path / "new", {"slow": 3, "fast": 6, "fsat": 6}, has_stamps=True, seed=1
    )
    refused = cli("run", "net-host.zip", stamped)
    assert (refused.status, "no class 'fsat'" in refused.err) == (2, True)
    figure = find_line(cli("run", "net-host.zip", stamped, "--leave-out-classes").out, "accuracy")
    assert figure == "accuracy 100.00% (48 of 48); left out: 24 samples, the class 'fsat'"


@pytest.mark.parametrize(
    "options", [(), pytest.param(("--stream",), marks=pytest.mark.slow)], ids=["windows", "stream"]
)
def test_near_copies_give_a_module_only_without_a_figure(cli: Cli, tmp_path: Path, options) -> None:
    random = np.random.default_rng(0)
    for name, hertz in {"slow": 3, "fast": 6}.items():
        tone = make_tone(hertz, random)
        for number in range(6):
            write_log(tmp_path / "data" / name / f"{number}.csv", tone * (1 + number / 10))
    command = ("train", str(tmp_path / "data"), *QUICKLY, "--rate", "50", *options)
    assert "add --untested" in cli(*command).err
    limited = cli(*command, "--untested", "--min-accuracy", "50%")
    assert (limited.status, "cannot be met" in limited.err) == (2, True)
    done = cli(
        *command,
        "--untested",
        "--ignore-split",
        "--details",
        "--report",
        "page.html",
        "--plot",
        "plot.png",
    )
    assert done.status == 0, done.err
    assert find_line(done.out, "accuracy").startswith("accuracy not measured")
    assert not re.search(r"\d\.\d%|recall", done.out)
    training = read_training(cli)
    assert (training.untested, training.accuracy, training.confusion) == (True, None, ())
    assert training.ignored_split
    assert [candidate.score for candidate in training.candidates] == [None]


@pytest.mark.slow
def test_a_limit_of_zero_lets_a_limited_module_be_retrained_untested(
    cli: Cli, tmp_path: Path
) -> None:
    data = write_tones(tmp_path / "data", {"slow": 3, "fast": 6})
    module = cli("train", data, *QUICKLY, "--min-accuracy", "50%", "--json").json["module"]
    command = ("train", data, "--for", module, "--untested")
    assert "give --min-accuracy 0" in cli(*command).err
    done = cli(*command, "--min-accuracy", "0")
    assert done.status == 0, done.err


def test_one_class_gives_an_anomaly_detector_and_says_so_first(cli: Cli, tmp_path: Path) -> None:
    done = cli("train", write_tones(tmp_path / "data", {"good": 3}), *QUICKLY, "--window", "32")
    for output in (done.out, done.err):
        assert "anomaly detection" in output.splitlines()[0]
