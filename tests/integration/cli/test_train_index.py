"""`inspect --index` writes a table of the takes, and every entrance to training takes it."""

from __future__ import annotations

from pathlib import Path

import pytest

import tinymlaas
from tests.support.cli.runner import Cli
from tests.support.cli.tones import BOARD, QUICK
from tests.support.cli.unsorted_takes import CLASSES, correct_index, write_unsorted_takes
from tinymlaas.contract.errors import UsageError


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
    for options in ((), ("--index", "index.csv")):
        assert cli("affected", "--from", "takes", *options, "--json").json["modules"]
