"""A data set on the command line: `inspect` shows it, and `compile` and `run` read it alike."""

from __future__ import annotations

from itertools import product
from pathlib import Path

import numpy as np
from scipy.io import wavfile

from tests.support.cli.nearest_class_model import nearest_class
from tests.support.cli.runner import Cli
from tests.support.samples.data_set_layouts import (
    CLASSES,
    STEPS,
    by_path,
    by_person,
    take,
    text,
    write,
)


def test_a_named_column_of_labels_serves_inspect_compile_and_run(cli: Cli, tmp_path: Path) -> None:
    data = str(write(tmp_path / "logs", by_person("time (ms),x,y,z,doing")))
    shown = cli("inspect", data, "--label-column", "doing").out
    lines = [" ".join(line.split()) for line in shown.splitlines()]
    assert {"classes 3: idle, walk, wave", "rate 50 Hz"} <= {*lines}
    assert any(line.startswith("groups 2: 00, 01 (") for line in lines)
    assert {"shape 192 readings × 3 (x, y, z) in each recording", "walk 2 2 2.6"} <= {*lines}

    (model := tmp_path / "net.onnx").write_bytes(nearest_class())
    order = ("--board", "host", "--compiler", "native", "--first", "--labels", ",".join(CLASSES))
    limit = ("--data", data, "--label-column", "5", "--min-accuracy", "100%")
    done = cli("compile", str(model), *order, *limit, "--json")
    assert done.status == 0, done.err
    report = cli("run", "net-host.zip", data, "--json").json
    assert (report["samples"], report["accuracy"]) == (12, 1)


def test_run_gives_outputs_for_foreign_labels_and_does_not_judge_them(
    cli: Cli, tmp_path: Path
) -> None:
    (model := tmp_path / "net.onnx").write_bytes(nearest_class())
    order = ("--board", "host", "--compiler", "native", "--first", "--labels", ",".join(CLASSES))
    assert cli("compile", str(model), *order).status == 0

    kinds, labels = [0, 2, 1, 2, 0], ["idle", "?", "walk", "wave", "walk"]
    x = np.stack([take(kind, 0, STEPS) for kind in kinds])
    np.savez(tmp_path / "rows.npz", x=x, labels=labels, groups=[0, 0, 1, 1, 2])
    report = cli(
        "run",
        "net-host.zip",
        str(tmp_path / "rows.npz"),
        "--original",
        str(model),
        "--json",
        "--leave-out-classes",
    ).json
    assert np.argmax(report["outputs"], axis=-1).ravel().tolist() == kinds
    assert (report["labelled"], report["evaluation"]["samples"], report["accuracy"]) == (4, 4, 0.75)
    assert "1 of 5 samples were run but not scored" in str(report["remarks"])

    logs = by_path("{c}/{p}.csv") | {"extra/a.csv": text(take(2, 0), "x,y,z")}
    report = cli(
        "run", "net-host.zip", str(write(tmp_path / "logs", logs)), "--json", "--leave-out-classes"
    ).json
    assert (report["samples"], report["labelled"], report["accuracy"]) == (14, 12, 1)
    for file in report["files"]:
        named = file["file"].partition("/")[0]
        assert (file["samples"], file["predicted"]) == (2, None if named == "extra" else named)


def test_run_judges_a_folder_of_wav_files_by_its_people(cli: Cli, tmp_path: Path) -> None:
    (model := tmp_path / "net.onnx").write_bytes(nearest_class(axes=1))
    order = ("--board", "host", "--compiler", "native", "--first", "--labels", ",".join(CLASSES))
    assert cli("compile", str(model), *order).status == 0
    # All of one person's clips are taken for walk, and the files of the people take turns.
    for name, take_number, person in product(("idle", "walk", "extra"), range(6), range(4)):
        (folder := tmp_path / "clips" / name).mkdir(parents=True, exist_ok=True)
        level = 30_000 * (name == "walk" or person == 0)
        wavfile.write(folder / f"{take_number}_{person}.wav", 8000, np.full(STEPS, level, np.int16))

    def run(*options: str) -> dict:
        clips = str(tmp_path / "clips")
        return cli("run", "net-host.zip", clips, *options, "--leave-out-classes", "--json").json

    alone, grouped = run(), run("--file-pattern", "{label}/*_{group}")
    assert (grouped["samples"], grouped["labelled"], grouped["accuracy"]) == (72, 48, 42 / 48)
    assert sum(each["label"] is None for each in grouped["files"]) == 24
    lows = [each["evaluation"]["metrics"][0]["module"]["low"] for each in (alone, grouped)]
    assert lows[1] < lows[0] - 0.1
