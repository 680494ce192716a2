"""A real scheduler that is told to stop finishes its requests, and its clients carry on."""

from __future__ import annotations

import base64
import json
import socket
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.support.farm import farm
from tests.support.http_api import SECONDS
from tests.support.stub_compiler import FAST, install, model
from tests.support.waiting import until
from tinymlaas import HttpClient

pytestmark = pytest.mark.slow

TOKEN = "the-token-of-tenant-acme"


def test_a_job_whose_upload_spans_sigterm_is_accepted_and_finished(tmp_path: Path) -> None:
    file = {"filename": "net.onnx", "content": base64.b64encode(model()).decode()}
    order = json.dumps({"model": file, "board": FAST, "compiler": "stub", "job_id": "late"})
    headers = {
        "Authorization": f"Bearer {TOKEN}",
        "Content-Type": "application/json",
        "Content-Length": str(len(order)),
        "Expect": "100-continue",
    }
    compilers = [install(tmp_path / "stub").folder]
    with farm(
        tmp_path / "farm", ["stub"], compilers=compilers, TINYMLAAS_API_TOKENS=f"acme={TOKEN}"
    ) as running:
        first, second = running.schedulers[0], running.scheduler()
        second.await_page("/readyz", "standby")
        address = first.url.removeprefix("http://")
        with (
            closing(HTTPConnection(address, timeout=SECONDS)) as idle,
            closing(HTTPConnection(address, timeout=SECONDS)) as upload,
        ):
            idle.connect()
            upload.request("POST", "/v1/jobs", None, headers)
            assert b" 100 " in upload.sock.recv(100, socket.MSG_PEEK)
            first.terminate()
            assert idle.sock.recv(1) == b"", "it has begun to drain"
            upload.send(order.encode())
            assert upload.getresponse().status == 202
        until(lambda: "stopped; unfinished requests stay" in first.log.read_text())
        assert "stopping with unfinished requests" not in first.log.read_text()
        assert HttpClient(second.url, TOKEN).result("late", SECONDS).status == "done"
