"""How the HTTP server behaves behind a load balancer: idle connections, and draining."""

from __future__ import annotations

import json
import re
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from unittest.mock import Mock

import pytest

from tests.support.http_api import SECONDS
from tests.support.waiting import until
from tinymlaas.contract.job.job_status import JobStatus
from tinymlaas.farm import http_server
from tinymlaas.farm.http_server import HttpServer
from tinymlaas.farm.web.api import application, tokens
from tinymlaas.farm.web.api.application import Api
from tinymlaas.farm.web.status.application import Health, Pages

TOKEN = "the-token-of-tenant-acme"
HEADERS = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}
ORDER = b'{"model": {"content": "eA=="}}'


class Served:
    """A server whose only job stays queued."""

    def __init__(self, stack: ExitStack) -> None:
        over, self.waiting, self._stack = threading.Event(), [], stack
        stack.callback(over.set)

        def wait(*_: object) -> Iterator[JobStatus]:
            self.waiting.append(1)
            over.wait(10 * SECONDS)
            return iter([JobStatus(job_id="a", tenant="acme", status="done")])

        queued = JobStatus(job_id="a", tenant="acme", status="queued")
        client = Mock(tenant="acme", status=lambda _: queued, watch=wait, result=wait)
        client.submit.return_value = Mock(id="a", result=wait)
        api = Api(tokens.from_environment({tokens.TOKENS_VARIABLE: f"acme={TOKEN}"}), Mock())
        api.open(lambda _: client, Mock(), Mock())
        well = Health(True, "well")
        self.server = HttpServer(Pages(Mock(), lambda: well, lambda: well, api=api), "127.0.0.1", 0)

    def connect(self) -> HTTPConnection:
        made = HTTPConnection(self.server.url.removeprefix("http://"), timeout=SECONDS)
        made.connect()
        return self._stack.enter_context(closing(made))

    def begin_upload(self) -> HTTPConnection:
        """Return a request whose body the server is waiting for."""
        made = self.connect()
        more = {"Content-Length": str(len(ORDER)), "Expect": "100-continue"}
        made.request("POST", "/v1/jobs", None, HEADERS | more)
        assert b" 100 " in made.sock.recv(100, socket.MSG_PEEK)
        return made


@pytest.fixture
def served() -> Iterator[Served]:
    with ExitStack() as stack:
        yield Served(stack)


def test_an_idle_connection_is_not_held_to_the_time_limit_of_a_request(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(http_server, "_REQUEST_SECONDS", 0.2)
    connection = served.connect()
    for _ in range(2):  # before its first request, and after one
        time.sleep(0.5)
        connection.request("GET", "/healthz")
        assert connection.getresponse().read() == b"well\n"
    connection.sock.sendall(b"GET /hea")
    assert connection.sock.recv(100) == b""


@pytest.mark.parametrize(("token", "status"), [(TOKEN, 429), ("unknown", 401)])
def test_a_client_that_sends_its_whole_body_first_gets_the_refusal(
    served: Served, monkeypatch: pytest.MonkeyPatch, token: str, status: int
) -> None:
    """So does Python's urllib, which also asks to close the connection afterwards."""
    monkeypatch.setattr(application, "REQUESTS_OF_A_TENANT", 0)
    connection = served.connect()
    headers = HEADERS | {"Authorization": f"Bearer {token}", "Connection": "close"}
    connection.request("POST", "/v1/jobs", bytes(20 << 20), headers)
    answer = connection.getresponse()
    assert answer.status == status
    assert json.load(answer)["reasons"]


def test_idle_connection_is_eventually_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    assert http_server._IDLE_SECONDS > 600, "the keep-alive of Google Cloud's load balancers"
    monkeypatch.setattr(http_server, "_IDLE_SECONDS", 0.2)
    with ExitStack() as stack:
        assert Served(stack).connect().sock.recv(100) == b""


def test_draining_finishes_uploads_and_ends_requests_that_only_wait(served: Served) -> None:
    idle, stream, poll, submit = (served.connect() for _ in range(4))
    stream.request("GET", "/v1/jobs/a/events", None, HEADERS)
    poll.request("GET", "/v1/jobs/a?wait=600", None, HEADERS)
    submit.request("POST", "/v1/jobs?wait=600", ORDER, HEADERS)
    upload = served.begin_upload()
    until(lambda: len(served.waiting) == 3)
    draining = threading.Thread(target=served.server.drain, args=(10 * SECONDS,), daemon=True)
    draining.start()
    events = stream.getresponse().read().decode()
    assert re.findall("event: (.*)", events) == ["status", "error"]
    assert '"retryable":true' in events
    assert json.load(poll.getresponse())["status"] == "queued"
    assert submit.getresponse().status == 202
    assert idle.sock.recv(100) == b""
    assert draining.is_alive()
    upload.send(ORDER)
    answer = upload.getresponse()
    assert (answer.status, answer.headers["Connection"]) == (202, "close")
    draining.join(SECONDS)
    assert not draining.is_alive()


def test_draining_has_a_time_limit(served: Served, caplog: pytest.LogCaptureFixture) -> None:
    served.begin_upload()
    served.server.drain(0.3)
    assert "stopping with unfinished requests" in caplog.text
