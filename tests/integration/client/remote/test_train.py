"""`train --farm`, beside a training on this machine."""

from __future__ import annotations

import shutil
import signal
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
from requests import Response

from tests.integration.client.remote.conftest import TOKEN
from tests.portable.tour import digests
from tests.support.cli.runner import Cli
from tests.support.cli.tones import BOARD, MODULE, QUICK, write_tones
from tests.support.cli.unsorted_takes import CLASSES, correct_index, write_unsorted_takes
from tests.support.http_api import Http
from tests.support.marked_data import MARKER, find_leaks, write_takes
from tinymlaas import HttpClient
from tinymlaas.contract.models.evaluation import Evaluation


@pytest.mark.slow
def test_a_farm_trains_the_module_that_a_laptop_does(laptop: Cli, user: Cli, url: str) -> None:
    write_tones(user.home)
    words = ("train", "tones.npz", *QUICK, "--min-accuracy", "50%")  # which the record holds
    here = laptop(*words, "-o", "here", cwd=user.home)
    there = user(*words, "-o", "there", "--farm", url, "--report", "report.html")
    assert (here.status, there.status) == (0, 0), there.err
    ours, theirs = digests(user.home / "here"), digests(user.home / "there")
    assert ours.pop(f"{MODULE}.intoto.jsonl") != theirs.pop(f"{MODULE}.intoto.jsonl")
    assert ours == theirs
    assert "Test windows by class" in (user.home / "report.html").read_text()

    refused = user(*words, "--max-flash", "100", "--farm", url)
    assert (refused.status, len(refused.lines)) == (2, 1), refused.err


@pytest.mark.slow
def test_ctrl_c_cancels_a_training_and_frees_its_worker(user: Cli, url: str) -> None:
    write_tones(user.home)
    farm, words = HttpClient(url, TOKEN), ("train", "tones.npz", "--board", BOARD, "--farm", url)
    command = [sys.executable, "-m", "tinymlaas", *words, "--effort", "100", "--label", "k=long"]
    with subprocess.Popen(
        command, env=user.environment, cwd=user.home, stderr=subprocess.PIPE
    ) as process:
        assert any(b"%, " in line for line in process.stderr)
        (job,) = farm.jobs(labels="k=long").jobs
        process.send_signal(signal.SIGINT)
        assert process.wait() == -signal.SIGINT
    assert farm.result(job.job_id, 90).status == "cancelled"
    assert user("train", "tones.npz", *QUICK, "--farm", url, "--deadline", "5m").status == 0


@pytest.mark.slow
def test_a_module_that_was_trained_over_http_holds_nothing_of_the_data(
    url: str, tmp_path: Path
) -> None:
    folder, signals = write_takes(tmp_path)
    zipped = Path(shutil.make_archive(str(folder), "zip", folder / "train"))
    fields = {"board": BOARD, "compiler": "native", "name": "net", "rate": "50"}
    fields |= {"file_pattern": "{label}/{group}_*", "training": '{"effort": 0.1}'}
    http = Http(url, TOKEN)
    files = {"model": (zipped.name, zipped.read_bytes())}
    job_id = http("POST", "/v1/jobs", 202, files=files, data=fields).json()["job_id"]
    assert MARKER in HttpClient(url, TOKEN).result(job_id, 300).model_dump_json()
    parts = ("module", "provenance", "exports/cmake")
    downloads = [tmp_path / Path(part).name for part in parts]
    for part, path in zip(parts, downloads, strict=True):
        path.write_bytes(http("GET", f"/v1/jobs/{job_id}/{part}", 200).content)
    assert find_leaks(downloads, signals) == {}


@pytest.mark.slow
def test_a_farm_reads_an_upload_through_its_index(user: Cli, url: str) -> None:
    takes = write_unsorted_takes(user.home)
    index = user.home / "index.csv"
    user("inspect", takes, "--index", index)
    correct_index(index)
    zipped = Path(shutil.make_archive(str(takes), "zip", user.home, takes.name))
    http = Http(url, TOKEN)
    farm = HttpClient(url, TOKEN)
    fields = {"board": BOARD, "compiler": "native", "training": '{"effort": 0.1}'}

    def submit(index_content: bytes, status: int = 202, **changes: str | None) -> Response:
        files = {"model": (zipped.name, zipped.read_bytes()), "index": (index.name, index_content)}
        return http("POST", "/v1/jobs", status, files=files, data=fields | changes)

    job = farm.result(submit(index.read_bytes()).json()["job_id"], 300)
    assert (list(job.training.classes), job.data_set.recordings) == (CLASSES, 23)
    assert http("GET", f"/v1/jobs/{job.job_id}/form", 200).json()["files"]["index"] == index.name
    by_client = user("train", takes, "--index", index, *QUICK, "--farm", url, "--json")
    assert by_client.json["training"] == job.training.model_dump(mode="json")

    refused = farm.result(submit(b"file,class\nnone.csv,slow\n").json()["job_id"], 300)
    assert "index.csv, line 2" in refused.reasons[0]
    assert "describes the recordings" in submit(index.read_bytes(), 400, training=None).text


def write_noisy_logs(folder: Path, classes: tuple[str, str], noise: float, length: int) -> Path:
    """Write logs of two tones, with their class as ``level``; return them as a ZIP file."""
    random = np.random.default_rng(length)
    for take in range(24):
        path = folder / classes[take % 2] / f"{take}.csv"
        path.parent.mkdir(parents=True, exist_ok=True)
        steps = np.arange(length)[:, None]
        tone = np.sin((0.3 + 0.3 * (take % 2)) * steps + random.uniform(0, 1, 2)) + take % 2
        rows = np.c_[20 * steps, random.normal(tone, noise), np.full(length, take % 2)]
        np.savetxt(path, rows, "%.3f", ",", header="time_ms,ax,ay,level", comments="")
    return Path(shutil.make_archive(str(folder), "zip", folder.parent, folder.name))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "metric"),
    [
        ((), "accuracy"),
        (("--window", "4"), "accuracy"),
        (("--table",), "accuracy"),
        (("--regression", "level"), "r2"),
        (("--normal", "normal"), "false-alarms"),
    ],
    ids=["short takes", "raw windows", "table", "regression", "anomalies"],
)
def test_a_test_on_new_recordings_gives_the_figure_of_run(
    user: Cli, url: str, options: tuple[str, ...], metric: str
) -> None:
    classes = ("normal", "anomaly") if "--normal" in options else ("slow", "fast")
    takes = write_noisy_logs(user.home / "takes", classes, noise=0.2, length=48)
    later = write_noisy_logs(user.home / "later", classes, noise=1.5, length=48 if options else 40)
    label = f"training={user.home.parent.name}"
    words = ("train", takes, *options, "--columns", "ax,ay", *QUICK, "--label", label)
    trained = user(*words, "--farm", url, "--json")
    assert trained.json["module"], trained.err
    farm = HttpClient(url, TOKEN)
    (training,) = farm.jobs(labels=label).ended

    files = {"data": (later.name, later.read_bytes())}
    sent = Http(url, TOKEN)("POST", f"/v1/jobs/{training.job_id}/test", 202, files=files)
    test = farm.result(sent.json()["job_id"], 300)
    assert test.chosen is not None, test.reasons
    ran = user("run", trained.json["module"], later, "--json")
    assert ran.status == 0, ran.err
    by_run = Evaluation.model_validate(ran.json["evaluation"])
    ours, theirs = (
        next(x for x in evaluation.all_metrics if x.name == metric and x.part is None)
        for evaluation in (test.candidates[test.chosen].evaluation, by_run)
    )
    assert ours.samples == theirs.samples
    assert ours.module.value == pytest.approx(theirs.module.value, abs=1e-4)


@pytest.mark.slow
def test_a_test_on_new_recordings_takes_an_index(user: Cli, url: str) -> None:
    takes = write_noisy_logs(user.home / "takes", ("slow", "fast"), noise=0.2, length=48)
    label = f"training={user.home.parent.name}"
    words = ("train", takes, "--columns", "ax,ay", "--window", "48", *QUICK, "--label", label)
    assert user(*words, "--farm", url).status == 0
    farm = HttpClient(url, TOKEN)
    (training,) = farm.jobs(labels=label).ended
    index = "file,class\n" + "\n".join(f"{take}.csv,slow" for take in range(6))
    later = write_noisy_logs(user.home / "later", ("slow", "fast"), noise=0.2, length=49)
    files = {"data": (later.name, later.read_bytes()), "index": ("takes.csv", index.encode())}
    sent = Http(url, TOKEN)("POST", f"/v1/jobs/{training.job_id}/test", 202, files=files)
    test = farm.result(sent.json()["job_id"], 300)
    assert test.chosen is not None, test.reasons
    metrics = test.candidates[test.chosen].evaluation.all_metrics
    accuracy = next(x for x in metrics if x.name == "accuracy" and x.part is None)
    assert (accuracy.samples, accuracy.module.value) == (6, 0.5)  # the index calls all of them slow
