"""`tinymlaas store gc` over a laptop's folder."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from tinymlaas.cli import store as cli_store
from tinymlaas.cli.app import app
from tinymlaas.contract.errors import UsageError
from tinymlaas.storage import keys
from tinymlaas.storage.directory import DirectoryStore

DAY = 24 * 3600.0


@pytest.fixture
def store(tmp_path: Path) -> DirectoryStore:
    """A store with an old blob that a young outcome names, an old one that nothing does, and a
    young one.
    """
    store = DirectoryStore(tmp_path / "store")
    for data in (b"needed", b"old", b"young"):
        store.put(keys.blob_of(data), data)
    named = json.dumps({"log": keys.sha256(b"needed")}).encode()
    store.put_if_absent(keys.action_outcome("cc", "a" * 64), named)
    for data in (b"needed", b"old"):
        path = tmp_path / "store" / keys.blob_of(data).path
        os.utime(path, (time.time() - 40 * DAY,) * 2)
    return store


def environment(folder: Path) -> dict[str, str]:
    return {"HOME": str(folder), "TINYMLAAS_STORE": str(folder / "store")}


def test_gc_removes_only_unreferenced_objects(store: DirectoryStore, tmp_path: Path) -> None:
    variables = environment(tmp_path)
    tried = cli_store.collect_garbage(timedelta(days=30), dry_run=True, environment=variables)
    assert (tried.dry_run, tried.removed, tried.kept) == (True, 1, 3)
    assert tried.keys == (keys.blob_of(b"old").path,)
    assert store.head(keys.blob_of(b"old")) is not None
    done = cli_store.collect_garbage(timedelta(days=30), environment=variables)
    assert done == tried.model_copy(update={"dry_run": False})
    assert store.head(keys.blob_of(b"old")) is None
    assert store.get(keys.blob_of(b"needed")) == b"needed"
    assert cli_store.collect_garbage(timedelta(days=30), environment=variables).removed == 0


def test_gc_local_uses_the_folder_even_if_a_bucket_is_configured(
    store: DirectoryStore, tmp_path: Path
) -> None:
    variables = environment(tmp_path) | {
        "TINYMLAAS_S3_BUCKET": "b",
        "TINYMLAAS_S3_ENDPOINT": "http://127.0.0.1:9",
    }
    report = cli_store.collect_garbage(
        timedelta(days=30), dry_run=True, local=True, environment=variables
    )
    assert report.store == str(tmp_path / "store")


def test_gc_refuses_an_age_that_could_affect_running_jobs(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="at least"):
        cli_store.collect_garbage(timedelta(minutes=59), environment=environment(tmp_path))


def test_store_gc_dry_run_prints_its_summary(store: DirectoryStore, tmp_path: Path) -> None:
    command = [sys.executable, "-m", "tinymlaas", "store", "gc", "--older-than", "30d", "--dry-run"]
    variables = {**os.environ, **environment(tmp_path)}
    variables.pop("TINYMLAAS_S3_BUCKET", None)
    ran = subprocess.run(command, env=variables, capture_output=True, text=True, check=True)
    assert ran.stdout.splitlines() == [
        f"store       {tmp_path / 'store'}",
        "to remove   1 of its objects, 3 B",
        "kept        3, 86 B",
    ]


def run_store(tmp_path: Path, *arguments: str, **variables: str) -> Any:
    unset = {name: None for name in os.environ if name.startswith(("TINYMLAAS_", "XDG_"))}
    env = unset | {"HOME": str(tmp_path)} | variables
    return CliRunner().invoke(app, ["store", *arguments], env=env)


@pytest.mark.parametrize("command", ["gc --older-than 1d", "sign", "backup new", "restore old"])
@pytest.mark.parametrize("server", ["TINYMLAAS_S3_ENDPOINT", "TINYMLAAS_AMQP_URL"])
def test_a_farms_server_without_its_bucket_is_an_error(
    command: str, server: str, tmp_path: Path
) -> None:
    ran = run_store(tmp_path, *command.split(), **{server: "unused"})
    assert isinstance(ran.exception, UsageError)
    assert f"TINYMLAAS_S3_BUCKET is not set, although {server} is" in str(ran.exception)


def test_the_local_store_is_used_in_silence_only_if_it_is_asked_for(tmp_path: Path) -> None:
    gc, named = ("gc", "--older-than", "1d"), {"TINYMLAAS_STORE": str(tmp_path / "store")}
    assert "your own store, not a farm's" in run_store(tmp_path, *gc).stderr
    assert "not a farm's" in run_store(tmp_path, *gc, **named, TINYMLAAS_API_URL="unused").stderr
    for ran in (run_store(tmp_path, *gc, "--local"), run_store(tmp_path, *gc, **named)):
        assert (ran.exit_code, ran.stderr) == (0, "")


def test_an_empty_backup_is_an_error_unless_it_is_asked_for(tmp_path: Path) -> None:
    folder = tmp_path / "nightly"
    refused = run_store(tmp_path, "backup", str(folder))
    assert not folder.exists()
    assert "add --allow-empty" in str(refused.exception)
    assert run_store(tmp_path, "backup", str(folder), "--allow-empty").exit_code == 0
    assert run_store(tmp_path, "restore", str(folder)).exit_code == 0


def test_package_import_loads_the_client_lazily() -> None:
    code = (
        "import sys, tinymlaas; before = set(sys.modules); "
        "assert not {'pika', 'pydantic', 'boto3'} & before; "
        "from tinymlaas import Client; assert Client.__name__ == 'Client'; "
        "assert 'boto3' not in sys.modules and 'tensorflow' not in sys.modules; "
        "assert not hasattr(tinymlaas, 'Nothing')"
    )
    subprocess.run([sys.executable, "-c", code], check=True)
