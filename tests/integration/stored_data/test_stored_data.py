"""Stores, keys, buckets and queued requests of all releases open, from their frozen bytes.

`scripts/stored_data.py` adds a release. Never make its file again to let a test pass.
"""

from __future__ import annotations

import hashlib
import json
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from scripts.stored_data import BOARD, MODEL, TOKEN
from tests.support.cli.runner import Cli
from tests.support.farm import farm
from tinymlaas.broker.connection import connect
from tinymlaas.contract.job.client_messages import CompileRequested, JobEnded
from tinymlaas.contract.job.job_status import finished_job_status
from tinymlaas.contract.results.report import to_json_output
from tinymlaas.contract.wire import parse, parse_stored
from tinymlaas.storage import keys

RELEASES = sorted(Path(__file__).parent.glob("*.tar.xz"))
MODULE = "digits-nucleo-l4r5zi.zip"
INCIDENTAL = {"keyring", "location"}  # they name the home folder and the bucket
DAYS_LEFT = re.compile(r" \(\d+ days left\)")  # `keys list` counts them from today


@pytest.fixture(params=RELEASES, ids=lambda path: path.name.removesuffix(".tar.xz"))
def frozen(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    """A folder with what a release has stored."""
    folder = tmp_path / "frozen"
    folder.mkdir()
    subprocess.run(["tar", "-xf", request.param], cwd=folder, check=True)
    return folder


@pytest.fixture
def laptop(frozen: Path) -> Cli:
    """Today's command line in the release's home folder."""
    cli = Cli(frozen / "laptop", frozen / "laptop/.cache")
    del cli.environment["TINYMLAAS_STORE"]
    return cli


def read_answers(frozen: Path, machine: str) -> dict[str, Any]:
    return json.loads((frozen / "answers.json").read_text())[machine]


def succeed(cli: Cli, *arguments: str, **variables: str) -> Any:
    process = cli(*arguments, "--json", **variables)
    assert process.status == 0, process.err
    return process.json


def remove_days_left(value: Any) -> Any:
    return DAYS_LEFT.sub("", value) if isinstance(value, str) else value


def list_losses(former: Any, present: Any, path: str = "") -> Iterator[str]:
    """Yield each value of a release's answer that today's answer lacks or has changed."""
    if isinstance(former, dict) and isinstance(present, dict):
        for name in former.keys() - INCIDENTAL:
            yield from list_losses(former[name], present.get(name), f"{path}.{name}")
    elif isinstance(former, list) and isinstance(present, list) and len(former) == len(present):
        for index, pair in enumerate(zip(former, present, strict=True)):
            yield from list_losses(*pair, f"{path}[{index}]")
    elif remove_days_left(former) != remove_days_left(present):
        yield f"{path}: {former!r} is now {present!r}"


def test_a_laptops_keys_and_store_open(frozen: Path, laptop: Cli) -> None:
    for command, answer in read_answers(frozen, "laptop").items():
        if not command.startswith("run "):
            assert [*list_losses(answer, succeed(laptop, *command.split()), command)] == []
    # Its key was rotated since, and the overlap lasts.
    succeed(laptop, "verify", MODULE)
    listing = succeed(laptop, "affected", "--from", MODEL)
    digest = hashlib.sha256((laptop.home / MODULE).read_bytes()).hexdigest()
    assert digest in [module["digest"] for module in listing["modules"]]
    assert listing["unreadable"] == []


def test_a_buckets_records_and_a_queued_request_are_read_whole(frozen: Path) -> None:
    answers = read_answers(frozen, "farm")
    for job, state in (("built", "done"), ("too-large", "rejected")):
        body = (frozen / "farm/bucket" / keys.job_result("default", job).path).read_bytes()
        record = parse_stored(body, JobEnded)
        status = to_json_output(finished_job_status(record.data, "s3://bucket", record.user_notes))
        assert status["status"] == state
        assert [*list_losses(answers[f"status {job}"], status, job)] == []
    request = (frozen / "farm/request").read_bytes()
    order = parse(request, CompileRequested).data
    assert order.labels == ({"team": "b"} if b"team" in request else None)


@pytest.mark.slow
def test_a_laptop_runs_its_module_as_before_and_compiles_into_its_store(
    frozen: Path, laptop: Cli
) -> None:
    former = read_answers(frozen, "laptop")[f"run {MODULE} samples.npz"]
    present = succeed(laptop, "run", MODULE, "samples.npz")
    assert (present["outputs"], present["accuracy"]) == (former["outputs"], former["accuracy"])
    assert laptop("export", MODULE, "--as", "cmake").status == 0
    result = succeed(
        laptop, "compile", MODEL, *BOARD, "--compiler", "native", "--first", "-o", "new"
    )
    succeed(laptop, "verify", result["module"])
    succeed(laptop, "store", "backup", "backup")


@pytest.mark.slow
def test_a_farm_serves_a_releases_bucket_and_ends_its_queued_request(
    frozen: Path, cli: Cli
) -> None:
    variables = {"TINYMLAAS_WEBHOOK_HOSTS": "localhost", "TINYMLAAS_API_TOKENS": f"default={TOKEN}"}
    bucket = frozen / "farm/bucket"
    with farm(frozen / "farm", ["native"], schedulers=0, workers=0, **variables) as running:
        for path in filter(Path.is_file, bucket.rglob("*")):
            key = keys.Key(path.relative_to(bucket).as_posix())
            running.store.overwrite(key, path.read_bytes())
        scheduler = running.scheduler()
        running.await_ready()
        api = {"TINYMLAAS_API_URL": scheduler.url, "TINYMLAAS_API_TOKEN": TOKEN}
        losses = []
        answers = read_answers(frozen, "farm")
        if not (bucket / "tenants/default/history").exists():  # its scheduler has listed them
            answers.pop("jobs", None)
        for command, answer in answers.items():
            user = running.environment | (api if command.startswith("webhooks") else {})
            losses += list_losses(answer, cli(*command.split(), "--json", **user).json, command)
        assert losses == []
        succeed(cli, "fetch", "built", **running.environment)

        with connect(running.amqp_url, "test") as connection:
            request = (frozen / "farm/request").read_bytes()
            connection.channel().basic_publish(running.names.requests, "compile.default", request)
        for pool in ("native", "prepare"):
            running.worker(pool)
        running.await_ready()
        assert cli("watch", "queued", **running.environment).status == 0
