"""No file that a user passes on has a row, a curve, a file's name or a person's code."""

from __future__ import annotations

import json
from pathlib import Path

import numpy as np
import pytest

from tests.support.cli.runner import Cli, Ran
from tests.support.marked_data import MARKER, find_leaks, write_patients, write_takes
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.module.training_report import TrainingReport
from tinymlaas.module.archive import read_archive
from tinymlaas.module.record import add_job_facts, read_record
from tinymlaas.storage import keys
from tinymlaas.storage.directory import DirectoryStore

BUILD = ("--board", "nucleo-f446re", "--name", "net", "--compiler", "native", "--first", "--json")
MODULE = "net-nucleo-f446re.zip"
QUICK = (*BUILD, "--effort", "0.1")
TAKES = ("--file-pattern", "{label}/{group}_*")
LOGS = (*TAKES, "--rate", "50")
TABLE = ("--table", "--group-column", "patient", "--columns", "bmi,pressure,glucose")
DIAGNOSIS = ("--label-column", "diagnosis")


def run(cli: Cli, *words: str | Path) -> Ran:
    done = cli(*words)
    assert done.status == 0, done.err
    return done


def list_files_to_pass_on(cli: Cli, folder: str, *evidence_options: str | Path) -> list[Path]:
    """Make evidence, exports and an image of the module in `folder`; return all files there."""
    module = cli.home / folder / MODULE
    run(cli, "evidence", module, *evidence_options)
    run(cli, "export", module, "--as", "arduino,cmake")
    image = cli("image", module)
    is_rejected = "its training was rejected" in image.err
    assert image.status == 0 or is_rejected, image.err
    files = [path for path in module.parent.rglob("*") if path.is_file()]
    suffixes = {path.suffix for path in files}
    assert {".zip", ".jsonl", ".h"} <= suffixes
    assert (".tmi" in suffixes) is not is_rejected
    return files


def test_the_search_finds_each_kind_of_leak(tmp_path: Path) -> None:
    table, rows = write_patients(tmp_path)
    np.savez_compressed(tmp_path / "rows.npz", np.float32(rows))
    (tmp_path / "curve.json").write_text(json.dumps(["0f" * 40 + " " + "a1" * 40]))
    assert find_leaks(tmp_path.iterdir(), rows) == {
        table.name: ["a name", "values as text"],
        "rows.npz/arr_0.npy": ["values as bytes"],
        "curve.json": ["a sketch"],
    }


@pytest.mark.parametrize(
    ("kind", "options"),
    [
        ("table", (*TABLE, *DIAGNOSIS)),
        pytest.param("table", (*TABLE, "--regression", "dose"), marks=pytest.mark.slow),
        pytest.param("logs", LOGS, marks=pytest.mark.slow),
        pytest.param("logs", (*LOGS, "--normal", "background"), marks=pytest.mark.slow),
        pytest.param("logs", (*LOGS, "--stream", "auto"), marks=pytest.mark.slow),
        pytest.param("sound", TAKES, marks=pytest.mark.slow),
    ],
    ids=["table", "regression", "logs", "anomalies", "stream", "sound"],
)
def test_only_the_result_of_a_training_shows_the_data(
    cli: Cli, kind: str, options: tuple[str, ...]
) -> None:
    if kind == "table":
        data, signals = write_patients(cli.home)
    else:
        data, signals = write_takes(cli.home, is_sound=kind == "sound")
    # The page shows the command, so the path that is typed has no marker.
    typed = data.rename(data.with_stem("data")).name
    command = ("train", typed, *options, *QUICK, "-o", "out")
    done = cli(*command, "--report", "out/report.html")
    assert done.json["module"], done.err  # one that has learnt nothing is written too
    (cli.home / "result.json").write_text(done.out)
    assert find_leaks([cli.home / "result.json"], signals)
    cli(*command, "--report", "report.html", "--report-data")
    assert 'id="recordings-shown"' in (cli.home / "report.html").read_text()
    assert find_leaks(list_files_to_pass_on(cli, "out"), signals) == {}


@pytest.mark.slow
def test_new_weights_hold_nothing_of_the_data(cli: Cli) -> None:
    folder, signals = write_takes(cli.home)
    data = folder / "train"
    run(cli, "train", data, *LOGS, *QUICK, "--updatable", "-o", "first")
    again = run(cli, "train", data, *LOGS, *QUICK, "--for", f"first/{MODULE}", "-o", "out")
    assert again.json["image"]
    assert find_leaks((cli.home / "out").iterdir(), signals) == {}


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("--max-loss", "5%")], ids=["quantised", "compressed"])
def test_a_compiled_module_holds_nothing_of_its_samples(cli: Cli, options: tuple[str, ...]) -> None:
    table, rows = write_patients(cli.home)
    model = run(cli, "train", table, *TABLE, *DIAGNOSIS, *QUICK).json["model"]
    heading, *lines = table.read_text().splitlines()
    table.write_text("\n".join([heading, *lines[::-1], ""]))  # a job leaves known rows out
    samples = ("--data", table, "--calibration", table)
    run(cli, "compile", model, *BUILD, *samples, *DIAGNOSIS, *options, "-o", "out")
    assert find_leaks(list_files_to_pass_on(cli, "out", *samples), rows) == {}


@pytest.mark.slow
def test_recheck_names_a_module_whose_record_has_the_preview(cli: Cli) -> None:
    table, _ = write_patients(cli.home)
    done = run(cli, "train", table, *TABLE, *DIAGNOSIS, *QUICK)
    assert "training data" not in run(cli, "recheck").out

    archive = read_archive((cli.home / MODULE).read_bytes())
    whole_report = TrainingReport.model_validate(done.json["training"])
    facts = read_record(archive).job_facts.model_copy(update={"training": whole_report})
    earlier = add_job_facts(archive, facts)  # as 0.5.0 wrote it
    DirectoryStore(cli.home / "store").put(keys.module_archive(sha256(earlier)), earlier)
    modules = run(cli, "recheck", "--json").json["modules"]
    assert [x["module"]["digest"] for x in modules if x.get("holds_data")] == [sha256(earlier)]
    printed = run(cli, "recheck").out
    assert sha256(earlier)[:16] in printed
    assert "holds some of its training data" in printed
    assert MARKER not in printed
