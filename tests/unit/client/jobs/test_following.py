"""The HTTP client follows jobs and rollouts through a proxy that holds or cuts their streams."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from tinymlaas import HttpClient
from tinymlaas.client.jobs.http import events
from tinymlaas.contract.client_errors import FarmUnavailable, NotFinished
from tinymlaas.contract.errors import Failure

TOKEN = "a-token-of-sixteen-or-more"
SECONDS = 60
HOLD = b"hold"  # the proxy sends nothing more, and keeps the connection
GATEWAY_TIMEOUT = b"HTTP/1.0 504 Gateway Time-out\r\n\r\n<html>"
OK = b"HTTP/1.0 200 OK\r\n\r\n"


class Proxy(ThreadingHTTPServer):
    """Gives the answers in `streams` and in `polls` in turn, and repeats the last of each."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.streams: list[bytes] = []
        self.polls: list[bytes] = []
        self.over = threading.Event()

    def client(self, patience: float = 0) -> HttpClient:
        return HttpClient(f"127.0.0.1:{self.server_port}", TOKEN, patience=patience)

    def watch(self, patience: float = 0, timeout: float = SECONDS) -> list[str]:
        return [each.status for each in self.client(patience).watch("j", timeout)]


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        answers = self.server.streams if self.path.endswith("/events") else self.server.polls
        answer = answers.pop(0) if answers[1:] else answers[0]
        self.wfile.write(answer.removesuffix(HOLD))
        if answer.endswith(HOLD):
            self.server.over.wait(SECONDS)


@pytest.fixture
def proxy(monkeypatch: pytest.MonkeyPatch) -> Iterator[Proxy]:
    monkeypatch.setattr(events, "_AGAIN_SECONDS", 0.01)
    with Proxy() as made:
        threading.Thread(target=made.serve_forever, args=(0.01,), daemon=True).start()
        yield made
        made.over.set()
        made.shutdown()


@pytest.fixture
def _impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(events, "_FIRST_EVENT_SECONDS", 0.3)
    monkeypatch.setattr(events, "_NEXT_EVENT_SECONDS", 0.3)


def job(state: str) -> bytes:
    return json.dumps({"job_id": "j", "tenant": "acme", "status": state}).encode()


def event(name: str, data: bytes) -> bytes:
    return b"event: %b\ndata: %b\n\n" % (name.encode(), data)


QUEUED = event("status", job("queued"))


@pytest.mark.usefixtures("_impatient")
@pytest.mark.parametrize(
    "stream", [HOLD, OK + HOLD, OK + QUEUED + QUEUED[:30] + HOLD, b"", OK, GATEWAY_TIMEOUT]
)
def test_a_job_is_polled_if_its_stream_does_not_arrive(proxy: Proxy, stream: bytes) -> None:
    proxy.streams = [stream]
    proxy.polls = [OK + job(each) for each in ("queued", "queued", "compiling", "done")]
    assert proxy.watch() == ["queued", "compiling", "done"]


def test_a_stream_that_is_always_cut_after_one_event_is_no_outage(proxy: Proxy) -> None:
    proxy.streams = [*[OK + QUEUED] * 5, OK + event("end", job("done"))]
    assert proxy.watch(patience=0) == ["queued", "done"]


def test_the_stream_is_tried_again_after_polling(
    proxy: Proxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(events, "_POLLING_SECONDS", 0.1)
    proxy.streams = [GATEWAY_TIMEOUT, OK + event("end", job("done"))]
    proxy.polls = [OK + job("queued")]
    assert proxy.watch() == ["queued", "done"]


def test_polling_ends_with_the_timeout_or_when_the_farm_stays_away(proxy: Proxy) -> None:
    proxy.streams, proxy.polls = [GATEWAY_TIMEOUT], [OK + job("queued")]
    with pytest.raises(NotFinished):
        proxy.watch(timeout=0.3)
    proxy.polls = [GATEWAY_TIMEOUT]
    with pytest.raises(FarmUnavailable, match="504"):
        proxy.watch(patience=0.1)


def test_a_stream_that_always_fails_after_its_first_event_is_given_up(proxy: Proxy) -> None:
    failed = json.dumps({"status": "error", "reasons": ["the store denies it"]}).encode()
    proxy.streams = [OK + QUEUED + event("error", failed)]
    with pytest.raises(Failure, match="the store denies it"):
        proxy.watch(patience=0.1)


@pytest.mark.usefixtures("_impatient")
def test_a_polled_rollout_ends_only_when_its_stream_does(proxy: Proxy) -> None:
    """It looks ended until its device server has carried out the command to go back."""

    def rollout(state: str) -> bytes:
        return json.dumps(
            {"rollout_id": "1" * 8, "model": "m", "version": 1, "state": state}
        ).encode()

    proxy.streams = [HOLD, HOLD, OK + event("end", rollout("back"))]
    proxy.polls = [OK + rollout(each) for each in ("done", "done", "done", "back")]
    watched = proxy.client().fleet.watch("1" * 8, SECONDS)
    assert [each.state for each in watched] == ["done", "back"]
