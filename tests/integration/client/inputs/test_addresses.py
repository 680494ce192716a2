"""Models are fetched from a local HTTPS server and a local S3 server."""

from __future__ import annotations

import base64
import hashlib
import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from http.server import HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import pytest

from tests.integration.client.inputs import files
from tests.support import running
from tests.support.certificates import Authority
from tinymlaas import Options, TinymlaasError
from tinymlaas.client.orders import model_addresses
from tinymlaas.client.orders.model_files import load_job_model

SECRET = "s3cr3t"
LOGIN = f"Basic {base64.b64encode(f'me:{SECRET}'.encode()).decode()}"


class Handler(SimpleHTTPRequestHandler):
    """Serves files to a login or a signed query. Like S3, it refuses a request that has both."""

    def do_GET(self) -> None:
        query = parse_qs(urlsplit(self.path).query, keep_blank_values=True)
        if (self.headers["Authorization"] == LOGIN) == (query.get("sig") == [SECRET]):
            self.send_error(403)
        elif "to" in query or "cut" in query:
            self.send_response(302 if "to" in query else 200)
            self.send_header("Location", query.get("to", [""])[0])
            self.send_header("Content-Length", "10")
            self.end_headers()
        else:
            super().do_GET()


@contextmanager
def serve(folder: Path, authority: Authority) -> Iterator[str]:
    with HTTPServer(("127.0.0.1", 0), partial(Handler, directory=folder)) as server:
        context = authority.issue("127.0.0.1").server_context()
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "served").mkdir()
    files.write_mlflow(tmp_path / "served")
    return tmp_path / "served"


@pytest.fixture
def authority(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Authority:
    made = Authority(tmp_path)
    monkeypatch.setenv("TINYMLAAS_CA_FILE", str(made.file))
    monkeypatch.setenv("NETRC", str(tmp_path / "netrc"))
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    return made


@pytest.fixture
def host(folder: Path, authority: Authority) -> Iterator[str]:
    with serve(folder, authority) as address:
        yield address


def load(model: str | Path):
    return load_job_model(model, Options())


@pytest.mark.parametrize(
    ("login", "query"), [(f"me:{SECRET}@", ""), ("", f"?sig={SECRET}"), ("", "")]
)
def test_model_comes_with_its_weights(login, query, host, folder, tmp_path) -> None:
    if not login and not query:
        (tmp_path / "netrc").write_text(f"machine 127.0.0.1 login me password {SECRET}\n")
    found = load(f"https://{login}{host}/net.onnx{query}")
    assert (found.name, found.data) == ("net.onnx", load(folder / "net.onnx").data)
    assert found.prepared.address == f"https://{host}/net.onnx"


def test_login_is_not_passed_on_to_another_server(host, folder, authority) -> None:
    with serve(folder, authority) as other:
        target = f"https://{other}/{files.TFLITE.name}?sig={SECRET}"
        found = load(f"https://me:{SECRET}@{host}/latest?to={target}")
    assert (found.name, found.data) == ("latest", files.TFLITE.read_bytes())


@pytest.mark.parametrize(
    ("address", "reason"),
    [
        ("https://{host}/gone?sig={secret}", "404"),
        ("https://you:{secret}@{host}/net.onnx", "403.*netrc"),
        ("https://{host}/a?sig={secret}&to=http://{host}/", "not https"),
        ("https://{host}/a?sig={secret}&to=", "more than 5 times"),
        ("https://{host}/a?sig={secret}&cut", "cannot fetch"),
        ("https://{host}/net.onnx?sig={secret}", "its weights.*has more than"),
        ("https://127.0.0.1:{secret}/x@{host}/a", "malformed"),
        ("http://{host}/a?sig={secret}", "https:// or s3://"),
        ("models:/kws/3", "mlflow artifacts download"),
    ],
)
def test_errors_name_the_cause_and_no_secret(address, reason, host, monkeypatch) -> None:
    monkeypatch.setattr(model_addresses, "MAX_DOWNLOAD_BYTES", 1000)
    with pytest.raises(TinymlaasError, match=reason) as error:
        load(address.format(host=host, secret=SECRET))
    assert SECRET not in str(error.value)


@pytest.mark.slow
def test_provenance_and_report_name_the_address(cli, host, folder, authority) -> None:
    address = f"https://{host}/net.onnx"
    cli.environment["TINYMLAAS_CA_FILE"] = str(authority.file)
    options = ["--board=host", "--compiler=native", "--first", "--report=report.html"]
    ran = cli("compile", f"{address}?sig={SECRET}", *options)
    assert ran.status == 0, ran.err
    (envelope,) = cli.home.glob("*.intoto.jsonl")
    statement = base64.b64decode(json.loads(envelope.read_text())["payload"]).decode()
    digest = hashlib.sha256((folder / "net.onnx").read_bytes()).hexdigest()
    inputs = json.loads(statement)["predicate"]["buildDefinition"]["resolvedDependencies"]
    assert {"name": "fetched-from", "uri": address, "digest": {"sha256": digest}} in inputs
    report = (cli.home / "report.html").read_text()
    assert f"compile {address}" in report
    assert SECRET not in ran.out + ran.err + statement + report
    assert cli("rebuild", "net-host.zip", "--model", f"{address}?sig={SECRET}").status == 0
    refused = cli("inspect", address, "--json")
    assert (refused.status, "403" in refused.json["reasons"][0]) == (2, True)


@pytest.mark.slow
def test_own_bucket_is_read_with_aws_credentials_and_not_the_farms(folder, monkeypatch) -> None:
    variables = running.s3_variables()
    variables["AWS_ENDPOINT_URL"] = variables["TINYMLAAS_S3_ENDPOINT"]
    for name, value in (variables | {"AWS_EC2_METADATA_DISABLED": "true"}).items():
        monkeypatch.setenv(name, value)
    store = running.s3_store()
    for file in folder.iterdir():
        key = f"run #1/{file.name}"
        store.client.put_object(Bucket=store.bucket, Key=key, Body=file.read_bytes())
    for name in ("ENDPOINT", "ACCESS_KEY_ID", "SECRET_ACCESS_KEY"):
        monkeypatch.setenv(f"TINYMLAAS_S3_{name}", "the farm's")
    try:
        for rest in ("", "/", "/net.onnx"):
            found = load(f"s3://{store.bucket}/run #1{rest}")
            assert found.data == load(folder / "net.onnx").data
            assert found.prepared.address == f"s3://{store.bucket}/run%20%231{rest}"
        with pytest.raises(TinymlaasError, match="no such object"):
            load(f"s3://{store.bucket}/run")
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
        with pytest.raises(TinymlaasError, match="credentials of AWS"):
            load(f"s3://{store.bucket}/run #1")
    finally:
        running.empty(store)
