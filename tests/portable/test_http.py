"""The HTTP client with a server that answers as it is told; it needs only tinymlaas and pytest."""

from __future__ import annotations

import json
import socket
import threading
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from tinymlaas import HttpClient
from tinymlaas.contract.client_errors import FarmUnavailable
from tinymlaas.contract.errors import Failure, UsageError, VerificationError
from tinymlaas.module.signing import own_keyring
from tinymlaas.module.signing.provenance import LOCAL_BUILDER

TOKEN = "a-token-of-sixteen-or-more"


class Server(ThreadingHTTPServer):
    """Gives its `answers` in turn, and keeps what was `asked`."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.answers: list[tuple[int, bytes]] = []
        self.asked: list[tuple[str, bytes]] = []
        self.url = f"http://127.0.0.1:{self.server_port}"

    def server_bind(self) -> None:  # without its look-up of our name, which is slow on macOS
        self.socket.bind(self.server_address)
        self.server_port = self.socket.getsockname()[1]


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.server.asked.append(
            (self.path, self.rfile.read(int(self.headers.get("Content-Length", 0))))
        )
        status, body = self.server.answers.pop(0)
        self.send_response(status)
        self.send_header("Location", f"{self.server.url}/elsewhere")
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_GET


@pytest.fixture
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    monkeypatch.setenv("TINYMLAAS_KEYS", str(tmp_path / "mine"))
    monkeypatch.delenv("TINYMLAAS_KEYRING", raising=False)
    with Server() as made:
        threading.Thread(target=made.serve_forever, args=(0.01,), daemon=True).start()
        yield made
        made.shutdown()


def status(state: str, **more: object) -> bytes:
    return json.dumps({"job_id": "j", "tenant": "acme", "status": state, **more}).encode()


def keyring(folder: Path) -> tuple[int, bytes]:
    """Return the next version of the keyring in `folder` as an answer."""
    if folder.exists():
        own_keyring.rotate(folder, LOCAL_BUILDER, timedelta(days=1), None, datetime.now(UTC))
    else:
        own_keyring.create_key(folder, LOCAL_BUILDER, None, datetime.now(UTC))
    return 200, (folder / "keyring.json").read_bytes()


@pytest.mark.parametrize(
    ("given", "meant"),
    [
        ("localhost:9100", "http://localhost:9100"),
        ("Farm.Example.com/ml/v1/", "https://farm.example.com/ml"),
        (' "HTTP://[::1]:9100/"\r', "http://[::1]:9100"),
    ],
)
def test_http_client_normalises_its_url(given: str, meant: str) -> None:
    assert HttpClient(given, TOKEN).url == meant


@pytest.mark.parametrize("url", ["", "ftp://a", "http://a:port", "http://a b", "amqp://u:secret@a"])
def test_http_client_refuses_an_invalid_url(url: str) -> None:
    with pytest.raises(UsageError, match="URL") as raised:
        HttpClient(url, TOKEN)
    assert "secret" not in str(raised.value)


def test_a_missing_token_is_named() -> None:
    with pytest.raises(UsageError, match="TINYMLAAS_API_TOKEN"):
        HttpClient("localhost", " ")


def test_client_pins_the_farms_root_key_and_refuses_keyring_downgrades(
    server: Server, tmp_path: Path
) -> None:
    old, new = keyring(tmp_path / "farm"), keyring(tmp_path / "farm")
    stranger = keyring(tmp_path / "stranger")
    server.answers += [old, new, old, stranger, stranger]
    farm = HttpClient(server.url, TOKEN)
    assert "first connection to the farm" in farm.trust().remarks[0]
    rotated = farm.trust()
    assert (len(rotated.trusted), rotated.remarks) == (2, ())
    with pytest.raises(VerificationError, match="was seen before"):
        farm.trust()
    (known,) = (tmp_path / "mine" / "farms").iterdir()
    with pytest.raises(VerificationError, match=f"has changed its keys.*{known.name}"):
        farm.trust()
    known.unlink()
    assert farm.trust().remarks


def test_a_job_is_sent_again_under_its_id(server: Server) -> None:
    server.answers += [(200, b""), (502, b"<html>"), (202, status("queued"))]
    job = HttpClient(server.url, TOKEN).submit(b"a model\r\n", "rpi-pico")
    _, first, second = server.asked
    assert first == second
    assert job.id.encode() in first[1]
    assert b"\r\n\r\na model\r\n\r\n--" in first[1]


@pytest.mark.parametrize(("most", "count"), [(-1, 0), (0, 0), (1, 1)])
def test_no_more_jobs_are_listed_than_were_asked_for(server: Server, most: int, count: int) -> None:
    job = {"tenant": "acme", "job_id": "j", "state": "queued", "name": "net", "seconds": 1}
    server.answers = [(200, json.dumps({"tenant": "acme", "jobs": [job], "next": "c"}).encode())]
    found = HttpClient(server.url, TOKEN).jobs(most)
    assert (found.tenant, len(found.jobs), bool(found.next)) == ("acme", count, bool(count))
    assert server.asked[0][0] == "/v1/jobs?limit=1"


def test_event_stream_resumes_after_a_break_and_allows_newer_fields(server: Server) -> None:
    queued = b"event: status\r\ndata: %s\r\n\r\n:\r\n\r\n" % status("queued")
    end = b"event: end\ndata: %s\n\n" % status("rejected", newer=1)
    server.answers += [(200, queued + end[:20]), (200, queued + end)]
    seen = [each.status for each in HttpClient(server.url, TOKEN).watch("j", 60)]
    assert seen == ["queued", "rejected"]


@pytest.mark.parametrize("answer", [(200, b"<html>"), (302, b""), (404, b"nginx")])
def test_non_farm_server_is_reported_and_not_followed(
    server: Server, answer: tuple[int, bytes]
) -> None:
    server.answers.append(answer)
    with pytest.raises(Failure, match="is not the HTTP API of a farm"):
        HttpClient(server.url, TOKEN).status("j")
    assert len(server.asked) == 1


def test_unreachable_address_fails_without_waiting() -> None:
    with socket.create_server(("127.0.0.1", 0)) as ours:

        def hang_up() -> None:
            ours.accept()[0].close()

        threading.Thread(target=hang_up, daemon=True).start()
        farm = HttpClient(f"127.0.0.1:{ours.getsockname()[1]}", TOKEN, patience=1e6)
        with pytest.raises(FarmUnavailable, match="cannot be reached"):
            farm.status("j")
