"""`inspect --index` writes a table of the takes, and every entrance to training takes it."""

from __future__ import annotations

import csv
from pathlib import Path

import numpy as np
import pytest

import tinymlaas
from tests.integration.cli.runner import Cli
from tests.integration.cli.test_train import BOARD, QUICK
from tinymlaas.contract.errors import UsageError

CLASSES = ["fast", "slow"]


def write_unsorted_takes(folder: Path) -> Path:
    """Write 24 takes whose names say nothing. The odd ones are fast, and the last is useless."""
    random = np.random.default_rng(0)
    (takes := folder / "takes").mkdir()
    for take in range(24):
        tone = np.sin((0.3 + 0.6 * (take % 2)) * np.arange(60)[:, None] + random.uniform(0, 7, 2))
        readings = random.normal(tone, 0.2)
        np.savetxt(takes / f"{take}.csv", readings, "%.3f", ",", header="ax,ay", comments="")
    return takes


def correct_index(path: Path) -> None:
    """Fill in the classes and people, and leave the last take out, as in a spreadsheet."""
    with path.open(encoding="utf-8-sig", newline="") as file:
        rows = list(csv.DictReader(file))
    for row in rows:
        take = int(Path(row["file"]).stem)
        row |= {"class": "fast" if take % 2 else "slow", "group": f"person{take // 4}"}
        row["used"] = "no" if take == 23 else "yes"
    with path.open("w", newline="") as file:
        writer = csv.DictWriter(file, rows[0], delimiter=";")
        writer.writeheader()
        writer.writerows(rows)


def test_inspect_writes_an_index_and_never_overwrites_a_corrected_one(cli: Cli) -> None:
    write_unsorted_takes(cli.home)
    index = cli.home / "index.csv"
    first = cli("inspect", "takes", "--index", index, "--json")
    assert (first.json["recordings"], "wrote" in first.err) == (24, True)
    correct_index(index)
    corrected = index.read_bytes()
    second = cli("inspect", "takes", "--index", index, "--json").json
    assert (second["classes"], second["recordings"], len(second["groups"])) == (CLASSES, 23, 6)
    assert index.read_bytes() == corrected


def test_a_bad_index_is_refused_before_the_training(tmp_path: Path) -> None:
    takes = write_unsorted_takes(tmp_path)
    (tmp_path / "index.csv").write_text("file,class\n0.csv,slow\n../index.csv,fast\n")
    for index, reason in (("index.csv", "index.csv, line 3"), ("none.csv", "there is no file")):
        with pytest.raises(UsageError, match=reason):
            tinymlaas.train(takes, BOARD, tmp_path, index=tmp_path / index)
    with pytest.raises(UsageError, match="path of a CSV file"):
        tinymlaas.inspect_data(takes, index=[("0.csv", "slow")])


@pytest.mark.slow
def test_train_follows_the_index_and_an_audit_finds_its_module(cli: Cli) -> None:
    tinymlaas.inspect_data(write_unsorted_takes(cli.home), index=cli.home / "index.csv")
    correct_index(cli.home / "index.csv")
    done = cli("train", "takes", "--index", "index.csv", *QUICK, "--json", "--report", "r.html")
    assert done.status == 0, done.err
    report = done.json["training"]
    assert (report["classes"], report["test_groups"]) == (CLASSES, 6)
    assert "--index index.csv" in (cli.home / "r.html").read_text()
    assert cli("affected", "--from", "takes", "--index", "index.csv", "--json").json["modules"]
    assert not cli("affected", "--from", "takes", "--json").json["modules"]
