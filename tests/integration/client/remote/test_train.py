"""`train --farm`, beside a training on this machine."""

from __future__ import annotations

import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from requests import Response

from tests.integration.cli.runner import Cli
from tests.integration.cli.test_train import BOARD, MODULE, QUICK, write_tones
from tests.integration.cli.test_train_index import CLASSES, correct_index, write_unsorted_takes
from tests.integration.client.remote.conftest import TOKEN
from tests.portable.tour import digests
from tests.support.http_api import Http
from tests.support.marked_data import MARKER, find_leaks, write_takes
from tinymlaas import HttpClient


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
    zipped = Path(shutil.make_archive(str(folder), "zip", folder))
    fields = {"board": BOARD, "compiler": "native", "name": "net", "rate": "50"}
    fields |= {"file_pattern": "{label}/{group}_*", "training": '{"effort": 0.1}'}
    http = Http(url, TOKEN)
    files = {"model": (zipped.name, zipped.read_bytes())}
    job_id = http("POST", "/v1/jobs", 202, files=files, data=fields).json()["job_id"]
    assert MARKER in HttpClient(url, TOKEN).result(job_id, 300).training.model_dump_json()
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
    assert "add the field training" in submit(index.read_bytes(), 400, training=None).text
