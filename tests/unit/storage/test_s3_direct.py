"""Requests that go past boto3's client, to a server that misbehaves."""

from __future__ import annotations

import http.server
import io
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSPreparedRequest, AWSRequest, AWSResponse
from botocore.credentials import Credentials
from botocore.exceptions import ClientError, CredentialRetrievalError
from urllib3 import HTTPResponse

from tinymlaas.contract.errors import StoreError
from tinymlaas.storage.s3_client import Driver, errors
from tinymlaas.storage.s3_direct import DirectS3, Response, _is_written, direct_for


class Server(http.server.ThreadingHTTPServer):
    """Answers what `say` returns, as it is, and counts connections."""

    daemon_threads = True
    say = b""
    connections = 0
    requests = 0

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)

    def direct(self, bucket: str = "bucket") -> DirectS3:
        base = f"http://127.0.0.1:{self.server_address[1]}/{bucket}/"
        return DirectS3(base, "us-east-1", Credentials("user", "secret"))


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Server

    def setup(self) -> None:
        super().setup()
        self.server.connections += 1

    def do_GET(self) -> None:
        self.server.requests += 1
        self.rfile.read(int(self.headers.get("content-length", 0)))
        say = self.server.say  # as soon as it is written the test may change it
        self.wfile.write(say)
        self.wfile.flush()
        self.close_connection = b"close" in say

    do_PUT = do_HEAD = do_GET

    def log_message(self, format: str, *args: object) -> None:
        pass


def said(status: int, body: bytes = b"", length: int | None = None, more: str = "") -> bytes:
    length = len(body) if length is None else length
    return f"HTTP/1.1 {status} X\r\nContent-Length: {length}\r\n{more}\r\n".encode() + body


@pytest.fixture
def server() -> Iterator[Server]:
    with Server() as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def test_a_connection_is_used_again(server: Server) -> None:
    direct = server.direct()
    server.say = said(200, b"data")
    assert [direct.get("k") for _ in range(5)] == [Response(200, b"data", 4)] * 5
    assert server.connections == 1
    server.say = said(200, b"data", more="Connection: close\r\n")
    assert direct.get("k") == direct.get("k") == Response(200, b"data", 4)
    assert server.connections == 2


@pytest.mark.parametrize(
    ("answer", "body", "connections"),
    [
        (said(200, more='ETag: "1"\r\n'), b"", 1),
        (said(200, b"<ok/>"), b"<ok/>", 1),
        (said(200, b"<ok/>", more="X-Content-Length: 0\r\n"), b"<ok/>", 1),
        (said(200, more="Connection: close\r\n"), b"", 3),
        (b"HTTP/1.1 100 Continue\r\n\r\n" + said(200), b"", 1),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n", b"x", 1),
    ],
)
def test_the_answer_to_a_write_is_read_to_its_end(
    server: Server, answer: bytes, body: bytes, connections: int
) -> None:
    """The ways in which a response ends: RFC 9112, 6.3 and 9.6."""
    direct = server.direct()
    server.say = answer
    found = [direct.put("k", b"data") for _ in range(3)]
    assert [each and (each.status, each.body) for each in found] == [(200, body)] * 3
    assert server.connections == connections


def test_only_the_whole_of_a_usual_answer_goes_unparsed() -> None:
    whole = said(200, more='ETag: "1"\r\n')
    assert [size for size in range(len(whole) + 1) if _is_written(whole[:size])] == [len(whole)]
    assert not _is_written(whole + b"x")


@pytest.mark.parametrize(
    ("verb", "answer"),
    [
        ("get", said(500, b"oops")),
        ("get", said(307, more="Location: http://127.0.0.1:1/\r\n")),
        ("get", said(403, b"<Code>RequestTimeTooSkewed</Code>")),
        ("get", said(404, b"<Code>NoSuchBucket</Code>")),
        ("get", said(200, b"da", length=4, more="Connection: close\r\n")),  # broken off
        ("get", b"what?\r\n\r\nclose"),
        ("head", said(409)),
        ("put", said(404, b"<Code>NoSuchBucket</Code>")),
        ("put", said(503)),
    ],
)
def test_what_is_not_expected_is_left_to_the_driver(
    server: Server, verb: str, answer: bytes
) -> None:
    direct = server.direct()
    server.say = answer
    arguments = ("k", b"data") if verb == "put" else ("k",)
    assert getattr(direct, verb)(*arguments) is None


def test_after_an_error_the_driver_does_all_for_a_while(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    direct = server.direct()
    server.say = said(500)
    assert direct.get("k") is None
    server.say = said(200, b"data")
    assert direct.get("k") is None
    assert server.requests == 1
    later = time.monotonic() + 60
    monkeypatch.setattr("tinymlaas.storage.s3_direct.time.monotonic", lambda: later)
    assert direct.get("k") == Response(200, b"data", 4)


def test_a_connection_that_the_server_has_closed_costs_one_request(server: Server) -> None:
    direct = server.direct()
    server.say = said(200, b"data")
    assert direct.get("k") is not None
    ((_, connection),) = direct._idle
    connection.sock.shutdown(2)
    assert direct.get("k") is None
    assert direct.get("k") == Response(200, b"data", 4)


@pytest.mark.parametrize("given", [("user\n", "secret"), ("user", "secret", "token\n")])
def test_a_credential_with_the_end_of_its_line_is_not_sent(server: Server, given: tuple) -> None:
    server.say = said(200, b"data")
    base = f"http://127.0.0.1:{server.server_address[1]}/bucket/"
    assert DirectS3(base, "us-east-1", Credentials(*given)).get("k") is None
    assert server.connections == 0


@pytest.mark.parametrize("origin", ["https://S3.example:443", "http://s3:80", "http://[::1]:443"])
def test_the_host_is_signed_as_the_driver_signs_it(origin: str) -> None:
    direct = DirectS3(f"{origin}/bucket/", "us-east-1", Credentials("user", "secret"))
    signer = S3SigV4Auth(Credentials("user", "secret"), "s3", "us-east-1")
    theirs = signer.headers_to_sign(AWSRequest("GET", f"{origin}/bucket/k"))
    assert direct._signed("GET", "/bucket/k", b"", {})["host"] == theirs["host"]


def test_nobody_is_there() -> None:
    direct = DirectS3("http://127.0.0.1:9/b/", "us-east-1", Credentials("user", "secret"))
    assert direct.put("k", b"") is None


def test_only_the_driver_knows_its_way_through_a_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("HTTPS_PROXY", "https_proxy", "ALL_PROXY", "all_proxy", "NO_PROXY", "no_proxy"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "user")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")
    driver = Driver("https://s3.example:444/", "us-east-1")
    assert direct_for(driver, "bucket") is not None
    assert direct_for(driver, "Bucket of mine") is None
    monkeypatch.setenv("https_proxy", "http://127.0.0.1:1")
    assert direct_for(driver, "bucket") is None
    monkeypatch.setenv("no_proxy", "s3.example")
    assert direct_for(driver, "bucket") is not None


@pytest.mark.parametrize(
    ("style", "endpoint", "bucket", "base"),
    [
        ("", "http://127.0.0.1:1/", "bucket", "http://127.0.0.1:1/bucket/"),
        ("", None, "bucket", "https://bucket.s3.eu-west-3.amazonaws.com/"),
        ("", None, "my.bucket", "https://s3.eu-west-3.amazonaws.com/my.bucket/"),
        ("auto", "https://s3.example", "bucket", "https://s3.example/bucket/"),
        ("path", None, "bucket", "https://s3.eu-west-3.amazonaws.com/bucket/"),
        ("Virtual", "https://s3.example:444/s3", "bucket", "https://bucket.s3.example:444/s3/"),
        ("virtual", "https://s3.example", "my.bucket", "https://s3.example/my.bucket/"),
        ("virtual", "http://127.0.0.1:1", "bucket", "http://127.0.0.1:1/bucket/"),
        ("virtual", "http://[::1]:1", "bucket", "http://[::1]:1/bucket/"),
    ],
)
def test_keys_are_where_the_driver_has_them(
    monkeypatch: pytest.MonkeyPatch, style: str, endpoint: str | None, bucket: str, base: str
) -> None:
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "user")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")
    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.setenv("TINYMLAAS_S3_ADDRESSING", style)
    driver = Driver(endpoint, "eu-west-3")
    made: list[str] = []
    monkeypatch.setattr("tinymlaas.storage.s3_direct.DirectS3", lambda base, *_: made.append(base))
    direct_for(driver, bucket)
    client = driver.client()
    asked: list[str] = []

    def seen(request: AWSPreparedRequest, **_: object) -> AWSResponse:
        asked.append(request.url)
        return AWSResponse(request.url, 200, {}, HTTPResponse(io.BytesIO(), preload_content=False))

    client.meta.events.register("before-send.s3.HeadObject", seen)
    client.head_object(Bucket=bucket, Key="a/b")
    assert asked == [f"{made[0]}a/b"] == [f"{base}a/b"]


def test_without_credentials_boto3_says_what_is_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Driver, "credentials", lambda self: None)
    assert direct_for(Driver("http://127.0.0.1:9", None), "bucket") is None


class Expired:
    """Temporary credentials that cannot be renewed."""

    def get_frozen_credentials(self) -> None:
        raise CredentialRetrievalError(provider="test", error_msg="no")


def test_credentials_that_cannot_be_renewed_are_left_to_the_driver() -> None:
    assert DirectS3("http://127.0.0.1:9/b/", "us-east-1", Expired()).get("k") is None


def test_a_profile_that_is_not_there_is_one_line(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_PROFILE", "nonexistent")
    with pytest.raises(StoreError, match="nonexistent"):
        direct_for(Driver(None, None), "bucket")


CONFIG = """
[default]
services = mine
endpoint_url = http://of-the-profile
[services mine]
s3 =
  endpoint_url = http://of-s3
[profile plain]
endpoint_url = http://of-the-profile
"""


@pytest.mark.parametrize(
    ("variables", "endpoint"),
    [
        ({"AWS_ENDPOINT_URL": "http://all", "AWS_ENDPOINT_URL_S3": "http://s3"}, "http://s3"),
        ({"AWS_ENDPOINT_URL": "http://all"}, "http://all"),
        ({}, "http://of-s3"),
        ({"AWS_PROFILE": "plain"}, "http://of-the-profile"),
        ({"AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": "true", "AWS_ENDPOINT_URL": "http://all"}, None),
    ],
)
def test_the_endpoint_is_where_all_of_awss_programs_have_it(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, variables: dict[str, str], endpoint: str | None
) -> None:
    (tmp_path / "config").write_text(CONFIG)
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    driver = Driver(None, "us-east-1")
    assert driver.endpoint == endpoint
    url = driver.client().meta.endpoint_url
    assert url == endpoint or (endpoint is None and "amazonaws.com" in url)
    assert Driver("http://ours", None).endpoint == "http://ours"


def test_a_wrong_clock_is_named() -> None:
    answer = {
        "Error": {"Code": "RequestTimeTooSkewed"},
        "ResponseMetadata": {"HTTPStatusCode": 403},
    }
    with (
        pytest.raises(StoreError, match="this machine's clock is wrong: it says 20"),
        errors("a", "b"),
    ):
        raise ClientError(answer, "GetObject")
