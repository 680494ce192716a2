"""The programs of docs/service/client.md, run as they are against a farm of real processes."""

from __future__ import annotations

import atexit
import base64
import functools
import json
import os
import re
import secrets
import shutil
import subprocess
import sys
import tempfile
import time
import zipfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import jsonschema
import onnx
import pytest
from typer.testing import CliRunner

from tests.integration.broker.helpers import count
from tests.integration.client.amqp.farms import SECONDS, Losing, Place, through_proxy
from tests.support.project.project import ROOT
from tests.support.stub_compiler import FAST, model
from tests.support.waiting import until
from tinymlaas.broker.connection import connect
from tinymlaas.cli.app import app
from tinymlaas.module.signing.keys import load_public_key

EXAMPLES = ROOT / "examples" / "publish"
GO_PACKAGES = ("rabbitmq/amqp091-go", "minio/minio-go")
GO_SOURCES = Path("/usr/share/gocode")  # where Debian's packages put the sources of libraries


@functools.cache
def scratch() -> Path:
    """A folder that goes with this process; what is built in it serves all tests."""
    folder = tempfile.TemporaryDirectory(prefix="tinymlaas-test-publish-")
    atexit.register(folder.cleanup)
    return Path(folder.name)


def python() -> list[str]:
    return [sys.executable, str(EXAMPLES / "python" / "publish.py")]


@functools.cache
def go() -> list[str]:
    """Build it with Debian's packages, which need GOPATH in the place of modules."""
    if not shutil.which("go"):
        pytest.skip("no go: scripts/cluster-tools.sh")
    for name in GO_PACKAGES:
        if not (GO_SOURCES / "src" / "github.com" / name).exists():
            pytest.skip(f"no {name}: scripts/cluster-tools.sh")
    program = scratch() / "publish"
    built = {"GO111MODULE": "off", "GOPATH": str(GO_SOURCES), "GOCACHE": str(scratch() / "cache")}
    subprocess.run(
        ["go", "build", "-o", program, "."],
        cwd=EXAMPLES / "go",
        env=os.environ | built,
        check=True,
        timeout=600,
    )
    return [str(program)]


@functools.cache
def javascript() -> list[str]:
    if not shutil.which("npm"):
        pytest.skip("no npm: scripts/cluster-tools.sh")
    folder = scratch() / "javascript"
    shutil.copytree(EXAMPLES / "javascript", folder, ignore=shutil.ignore_patterns("node_modules"))
    command = ["npm", "install", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error"]
    installed = subprocess.run(
        command, cwd=folder, capture_output=True, text=True, check=False, timeout=600
    )
    if installed.returncode:
        pytest.skip(f"npm could not install amqplib: {installed.stderr.strip()[-300:]}")
    return ["node", str(folder / "publish.js")]


LANGUAGES = [
    python,
    pytest.param(go, marks=pytest.mark.slow),
    pytest.param(javascript, marks=pytest.mark.slow),
]
Command = Callable[[], Sequence[str]]


def signers(place: Place) -> list[str]:
    keys = Path(place.running.environment["TINYMLAAS_KEYS"])
    return sorted(str(file) for file in keys.glob("builder-*.pub"))


def variables(place: Place, **changes: str) -> dict[str, str]:
    """What the farm's `env` file exports, for the test's own tenant."""
    kept = {k: v for k, v in os.environ.items() if not k.startswith("TINYMLAAS_")}
    farm = place.running.environment
    farm = {k: v for k, v in farm.items() if k.startswith(("AWS_", "TINYMLAAS_"))}
    return kept | farm | {"TINYMLAAS_TENANT": os.environ["TINYMLAAS_TENANT"]} | changes


def publish(
    command: Command, place: Place, *arguments: str, **changes: str
) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [*command(), *arguments],
        env=variables(place, **changes),
        capture_output=True,
        text=True,
        check=False,
        timeout=SECONDS,
    )


def large_model(file: Path) -> Path:
    """Write a model of more bytes than travel inside a message."""
    loaded = onnx.load_model_from_string(model())
    loaded.doc_string = "x" * (48 * 1024)
    file.write_bytes(loaded.SerializeToString())
    return file


@pytest.mark.parametrize("command", LANGUAGES)
@pytest.mark.parametrize("large", [False, True], ids=["inline", "uploaded"])
def test_a_model_becomes_a_verified_module(
    command: Command, large: bool, place: Place, tmp_path: Path
) -> None:
    file = tmp_path / "model.onnx"
    if large:
        large_model(file)
    else:
        file.write_bytes(model())
    out = tmp_path / "module.zip"
    result = publish(command, place, str(file), FAST, str(out), *signers(place))
    assert result.returncode == 0, result.stdout + result.stderr
    assert result.stdout.startswith("sent: job ")
    assert f"verified: {out}, {out.stat().st_size} bytes" in result.stdout
    job = result.stdout.split()[2]
    again = CliRunner().invoke(app, ["fetch", job, "-o", str(tmp_path / "again")])
    assert again.exit_code == 0, again.output
    (fetched,) = (tmp_path / "again").glob("*.zip")
    assert fetched.read_bytes() == out.read_bytes()


@pytest.mark.slow
def test_go_client_sees_a_confirm_that_arrives_before_publish_returns(
    place: Place, tmp_path: Path
) -> None:
    """Version 1.5 can lose such a confirm: https://github.com/rabbitmq/amqp091-go/issues/182."""
    if not shutil.which("strace"):
        pytest.skip("no strace: scripts/cluster-tools.sh")
    trace = tmp_path / "trace"
    # With -D the client is our child, so a timeout kills it and not only strace.
    slow_writes = ["strace", "-Df", "-o", str(trace), "-e", "inject=write:delay_exit=200ms"]
    file, out = tmp_path / "model.onnx", tmp_path / "module.zip"
    file.write_bytes(model())
    arguments = [str(file), FAST, str(out), *signers(place)]
    result = publish(lambda: [*slow_writes, *go()], place, *arguments)
    assert result.returncode == 0, result.stdout + result.stderr
    assert f"verified: {out}" in result.stdout
    assert "(DELAYED)" in trace.read_text()


@pytest.mark.parametrize("command", LANGUAGES)
def test_example_client_reports_a_farm_refusal(
    command: Command, place: Place, tmp_path: Path
) -> None:
    file, out = tmp_path / "model.onnx", tmp_path / "module.zip"
    file.write_bytes(model())
    result = publish(command, place, str(file), "no-such-board", str(out), *signers(place))
    assert result.returncode == 2, result.stdout + result.stderr
    assert "rejected:" in result.stderr
    assert "no-such-board" in result.stderr
    assert not out.exists()


@pytest.mark.parametrize("command", LANGUAGES)
def test_example_client_discards_a_module_with_an_untrusted_signature(
    command: Command, place: Place, tmp_path: Path
) -> None:
    """Nor is one by a trusted key that may speak for another builder only."""
    file, out = tmp_path / "model.onnx", tmp_path / "module.zip"
    file.write_bytes(model())
    (signer,) = (each for each in signers(place) if "builder-prepare" not in str(each))
    of_another = tmp_path / "builder-other.pub"
    of_another.write_bytes(Path(signer).read_bytes())
    result = publish(command, place, str(file), FAST, str(out), str(of_another))
    assert result.returncode == 1, result.stdout + result.stderr
    assert "the module is not signed by a trusted key" in result.stderr
    assert not out.exists()


@pytest.mark.slow
@pytest.mark.parametrize("command", LANGUAGES)
def test_example_client_discards_a_module_altered_in_the_bucket(
    command: Command, place: Place, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The client reads a copy, since its job would make the farm repair the original."""
    monkeypatch.setenv("TINYMLAAS_TENANT", f"t-{secrets.token_hex(8)}")  # nobody else's module
    file, out = tmp_path / "model.onnx", tmp_path / "module.zip"
    file.write_bytes(model(5))
    arguments = (str(file), FAST, str(out), *signers(place))
    assert publish(command, place, *arguments).returncode == 0

    result = publish(command, place, *arguments, TINYMLAAS_S3_BUCKET=copy_modules(place))
    assert result.returncode == 0, result.stdout + result.stderr
    out.unlink()
    for altered in ("archive", "signature"):
        copy = copy_modules(place, altered)
        result = publish(command, place, *arguments, TINYMLAAS_S3_BUCKET=copy)
        assert result.returncode == 1, f"{altered}\n{result.stdout}{result.stderr}"
        assert "the module is not signed by a trusted key" in result.stderr
        assert not out.exists()


@pytest.mark.slow
def test_javascript_follows_the_keyring_as_verify_does(place: Place, tmp_path: Path) -> None:
    """A copy of the keys is changed, so the farm goes on signing with the old key."""
    file, out, keys = tmp_path / "model.onnx", tmp_path / "module.zip", tmp_path / "keys"
    file.write_bytes(model())
    ring = keys / "keyring.json"
    schema = json.loads((ROOT / "tinymlaas/contract/schemas/keyring.schema.json").read_text())

    def tinymlaas(*arguments: str) -> int:
        env = {"TINYMLAAS_KEYS": str(keys), "TINYMLAAS_KEYRING": None}
        return CliRunner().invoke(app, arguments, env=env).exit_code

    def payload() -> dict[str, Any]:
        return json.loads(base64.b64decode(json.loads(ring.read_text())["payload"]))

    def run(*more: str) -> subprocess.CompletedProcess[str]:
        return publish(javascript, place, str(file), FAST, str(out), str(ring), *more)

    def start_again() -> None:
        shutil.rmtree(keys, ignore_errors=True)
        shutil.copytree(place.running.environment["TINYMLAAS_KEYS"], keys)

    start_again()
    job = run().stdout.split()[2]
    assert tinymlaas("fetch", job, "-o", str(tmp_path / "fetched")) == 0
    (module,) = (tmp_path / "fetched").glob("*.zip")
    (old,) = (k["fingerprint"] for k in payload()["keys"] if "stub" in k["builders"][0])
    for change, accepted in {
        "rotate --builder stub --overlap 30d": True,
        "rotate --builder stub --overlap 1s": False,
        f"revoke {old} --reason lost": False,
        "threshold 2": False,
    }.items():
        start_again()
        assert tinymlaas("keys", "new", "--builder", "other") == 0
        assert tinymlaas("keys", *change.split()) == 0
        jsonschema.validate(payload(), schema)
        time.sleep(1)
        assert (tinymlaas("verify", str(module), "--keyring", str(ring)) == 0) == accepted, change
        ran = run()
        assert ("not signed by a trusted key" not in ran.stderr) == accepted, change
        assert (ran.returncode == 0) == accepted, ran.stderr

    start_again()
    assert run(load_public_key(payload()["root"].encode()).fingerprint).returncode == 0
    assert "another root" in run(old).stderr
    changed = base64.b64encode(json.dumps(payload() | {"version": 99}).encode()).decode()
    ring.write_text(json.dumps(json.loads(ring.read_text()) | {"payload": changed}))
    assert "not signed by its root" in run().stderr


def copy_modules(place: Place, altered: str | None = None) -> str:
    """Copy the tenant's modules into a folder of the bucket, and return ``bucket/folder``.

    With `altered`, one bit of each ``archive`` or each ``signature`` differs in the copy.
    """
    store = place.running.store
    given = f"tenants/{os.environ['TINYMLAAS_TENANT']}/modules/"
    listed = store.client.list_objects_v2(Bucket=store.bucket, Prefix=given)["Contents"]
    for key in (each["Key"] for each in listed):
        data = bytearray(store.client.get_object(Bucket=store.bucket, Key=key)["Body"].read())
        if altered == "signature" and key.endswith("intoto.jsonl"):
            envelope = json.loads(data)
            signature = bytearray(base64.b64decode(envelope["signatures"][0]["sig"]))
            signature[-1] ^= 1
            envelope["signatures"][0]["sig"] = base64.b64encode(signature).decode()
            data = bytearray(json.dumps(envelope).encode())
        elif altered == "archive" and key.endswith("module.zip"):
            data[-1] ^= 1
        store.client.put_object(Bucket=store.bucket, Key=f"copy/{key}", Body=bytes(data))
    return f"{store.bucket}/copy"


@pytest.mark.parametrize("command", LANGUAGES)
def test_example_client_reports_an_unroutable_request(
    command: Command, place: Place, tmp_path: Path
) -> None:
    """The exchange is there and no queue behind it: only `mandatory` tells."""

    file, out = tmp_path / "model.onnx", tmp_path / "module.zip"
    file.write_bytes(model())
    prefix = "nobody."
    exchange = f"{prefix}tinymlaas.requests"
    with connect(place.running.amqp_url, "test") as connection:
        connection.channel().exchange_declare(exchange, "topic", durable=True)
    arguments = [str(file), FAST, str(out), *signers(place)]
    try:
        result = publish(command, place, *arguments, TINYMLAAS_QUEUE_PREFIX=prefix)
    finally:  # by a connection anew: one that nobody reads from dies of its heartbeat meanwhile
        with connect(place.running.amqp_url, "test") as connection:
            connection.channel().exchange_delete(exchange)
    assert result.returncode == 1, result.stdout + result.stderr
    assert "is a farm running?" in result.stderr


@pytest.mark.slow
@pytest.mark.parametrize("command", LANGUAGES)
def test_example_client_reports_permanent_errors_without_retrying(
    command: Command, place: Place, tmp_path: Path
) -> None:
    file, out = tmp_path / "model.onnx", tmp_path / "module.zip"
    file.write_bytes(model())
    host = place.running.amqp_url.rpartition("@")[2]
    cases = {
        "ACCESS.REFUSED|not allowed": {"TINYMLAAS_AMQP_URL": f"amqp://nobody:wrong@{host}"},
        "NOT.FOUND": {"TINYMLAAS_QUEUE_PREFIX": "nowhere."},
        "farm/env sets TINYMLAAS_AMQP_URL": {"TINYMLAAS_AMQP_URL": ""},
    }
    for said, changes in cases.items():
        result = publish(command, place, str(file), FAST, str(out), *signers(place), **changes)
        assert result.returncode == 1, result.stdout + result.stderr
        assert re.search(said, result.stderr.splitlines()[-1]), result.stderr
        assert "connecting again" not in result.stderr
        assert "Traceback" not in result.stderr
        assert not out.exists()


@pytest.mark.slow
@pytest.mark.parametrize("command", LANGUAGES)
def test_a_request_that_is_lost_on_its_way_is_sent_again(
    command: Command, place: Place, tmp_path: Path
) -> None:
    file, out = tmp_path / "model.onnx", tmp_path / "module.zip"
    file.write_bytes(model())
    arguments = [str(file), FAST, str(out), *signers(place)]
    with through_proxy(Losing) as (settings, _):
        result = publish(command, place, *arguments, TINYMLAAS_AMQP_URL=settings.amqp_url)
    assert result.returncode == 0, result.stdout + result.stderr
    assert "connecting again" in result.stderr
    assert result.stdout.count("sent: job ") == 1
    assert out.exists()


@pytest.mark.slow
@pytest.mark.parametrize("command", LANGUAGES)
def test_example_client_survives_a_lost_connection(
    command: Command, place: Place, tmp_path: Path
) -> None:
    """No worker inspects the model: the end cannot have come before the connection is cut."""
    file, out = tmp_path / "model.onnx", tmp_path / "module.zip"
    # The farm would answer at once for a model that it has seen in another language.
    file.write_bytes(model(100 + [python, go, javascript].index(command)))
    (worker,) = place.running.workers["prepare"]
    arguments = [str(file), FAST, str(out), *signers(place)]
    with through_proxy() as (settings, proxy):
        worker.terminate()
        worker.await_end(SECONDS)
        try:
            process = subprocess.Popen(
                [*command(), *arguments],
                env=variables(place, TINYMLAAS_AMQP_URL=settings.amqp_url),
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                text=True,
            )
            assert process.stdout is not None
            first = process.stdout.readline()
            assert first.startswith("sent: job ")
            proxy.cut()
            proxy.mend()
        finally:
            worker.start()
        try:
            said, complained = process.communicate(timeout=SECONDS)
        finally:
            process.kill()
    assert process.returncode == 0, said + complained
    assert said.startswith(first), "the same job, sent again"
    assert "connecting again" in complained
    assert out.exists()


def test_results_wait_in_a_durable_queue_while_their_service_is_down(
    place: Place, tmp_path: Path
) -> None:
    file, out = tmp_path / "model.onnx", tmp_path / "modules"
    file.write_bytes(model())
    durable = [sys.executable, "-B", str(EXAMPLES / "python" / "durable.py")]
    queue, url = f"tenant.{os.environ['TINYMLAAS_TENANT']}.results", place.running.amqp_url
    for job, board in (("good", FAST), ("bad", "no-such-board")):
        sent = publish(lambda: durable, place, "send", job, str(file), board)
        assert sent.returncode == 0, sent.stderr
    until(lambda: count(url, queue) == 2, SECONDS)
    command = [*durable, "receive", str(out), *signers(place)]
    with subprocess.Popen(command, env=variables(place), stdout=subprocess.PIPE, text=True) as run:
        assert run.stdout is not None
        lines = sorted(run.stdout.readline() for _ in range(2))
        run.kill()
    with connect(url, "test") as connection:
        connection.channel().queue_delete(queue)
    assert lines[0].startswith("rejected: job bad: ")
    assert lines[1] == f"verified: {out / 'good.zip'}\n"
    assert zipfile.is_zipfile(out / "good.zip")
