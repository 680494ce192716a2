"""A module is tested by `run`, `detect` and `compile --data` on the takes that `train` reads."""

from __future__ import annotations

import csv
from pathlib import Path

import numpy as np
import pytest

from tests.support.cli.runner import Cli

BUILD = ("--board", "nucleo-f446re", "--name", "net", "--compiler", "native", "--first", "--json")
MODULE = "net-nucleo-f446re.zip"
HERTZ = {"shake": 9, "wave": 3, "idle": 0}


def write_days(folder: Path, seed: int) -> Path:
    """Write two logs whose clocks begin at 3 s, and list 12 takes of each by its stamps."""
    random = np.random.default_rng(seed)
    folder.mkdir()
    rows = ["file,start_stamp,end_stamp,label"]
    for day in ("monday.csv", "friday.csv"):
        readings = random.normal(0, 0.05, (5000, 3))
        for number in range(12):
            label = [*HERTZ][number % 3]
            phases = 2 * np.pi * (HERTZ[label] * np.arange(150)[:, None] / 100 + random.random(3))
            readings[100 + 400 * number :][:150] += np.sin(phases) * (label != "idle")
            rows.append(f"{day},{4 + 4 * number},{5.5 + 4 * number},{label}")
        table = np.c_[3 + np.arange(5000) / 100, readings]
        np.savetxt(folder / day, table, "%.3f", ",", header="time_s,x,y,z", comments="")
    (folder / "labels.csv").write_text("\n".join(rows))
    return folder


def write_index_without_friday(cli: Cli) -> None:
    assert cli("inspect", "later", "--index", "takes.csv").status == 0
    with (cli.home / "takes.csv").open(newline="") as file:
        rows = list(csv.DictReader(file))
    with (cli.home / "takes.csv").open("w", newline="") as file:
        writer = csv.DictWriter(file, rows[0])
        writer.writeheader()
        writer.writerows(row | {"used": "no"} if "friday" in row["file"] else row for row in rows)


@pytest.mark.slow
def test_run_and_compile_read_a_list_with_times_and_an_index(cli: Cli) -> None:
    write_days(cli.home / "days", 0)
    write_days(cli.home / "later", 1)
    report = ("--report", "r.html", "--report-data")
    trained = cli("train", "days", *BUILD, "--effort", "0.1", "--window", "128", *report)
    assert trained.status == 0, trained.err
    page = (cli.home / "r.html").read_text()
    assert page.index("This report holds some of your data") < page.index('id="choice"')
    ran = cli("run", MODULE, "later", "--json").json
    assert (ran["samples"], ran["accuracy"]) == (24, 1)
    write_index_without_friday(cli)
    ran = cli("run", MODULE, "later", "--index", "takes.csv", "--json").json
    assert (ran["samples"], [file["file"] for file in ran["files"]]) == (12, ["monday.csv"])

    (model,) = cli.home.glob("*.onnx")
    features = [f"--features={path}" for path in cli.home.glob("*.toml")]
    options = ("--labels", "idle,shake,wave", "--data", "later", "--index", "takes.csv", *features)
    built = cli("compile", model, *BUILD, *options, "-o", "again", "--report", "again.html")
    assert built.status == 0, built.err
    metrics = built.json["candidates"][built.json["chosen"]]["evaluation"]["metrics"]
    assert [x["samples"] for x in metrics if x["name"] == "accuracy" and not x.get("part")] == [12]
    assert "--index takes.csv" in (cli.home / "again.html").read_text()


@pytest.mark.slow
def test_detect_reads_a_list_with_times_and_an_index(cli: Cli) -> None:
    write_days(cli.home / "days", 0)
    later = write_days(cli.home / "later", 1)
    trained = cli("train", "--stream", "days", *BUILD, "--effort", "0.2")
    assert trained.status == 0, trained.err
    report = cli("detect", MODULE, "later", "--json").json
    assert (report["files"], report["events"]) == (2, 16)
    assert report["seconds"] == pytest.approx(100, abs=1)
    assert report["point"]["misses"] <= 2
    write_index_without_friday(cli)
    report = cli("detect", MODULE, "later", "--index", "takes.csv", "--json").json
    assert (report["files"], report["events"]) == (1, 8)
    assert report["point"]["misses"] <= 1

    (later / "labels.csv").write_text("file,start,end,label\nmonday.csv,4,5.5,shake")
    for options in ((), ("--events", "later/labels.csv")):
        refused = cli("detect", MODULE, "later", *options)
        assert (refused.status, "fit two clocks" in refused.err) == (2, True)
