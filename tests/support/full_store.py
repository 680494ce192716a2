"""A proxy before the tests' S3 server, which answers large uploads as a full store does."""

from __future__ import annotations

import contextlib
import http.client
import http.server
import threading
import time
from collections.abc import Iterator
from typing import NamedTuple
from urllib.parse import urlsplit

# Status and code of MinIO (cmd/api-errors.go) and of Ceph (src/rgw/rgw_common.cc).
FULL_DISK = 507, "XMinioStorageFull"
QUOTAS = (400, "XMinioAdminBucketQuotaExceeded"), (403, "QuotaExceeded")


class Answered(NamedTuple):
    began: float
    ended: float
    method: str
    path: str


class FullStore(http.server.ThreadingHTTPServer):
    """Gives `answer` to uploads of more than `room` bytes, and lists their paths in `refused`.

    `requests` has the path and query of every request. Each takes `delay_seconds` longer, and is
    then added to `answered`.
    """

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, behind: str) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.behind = urlsplit(behind).netloc
        self.endpoint = f"http://127.0.0.1:{self.server_port}"
        self.answer, self.room = FULL_DISK, float("inf")
        self.refused: list[str] = []
        self.requests: list[str] = []
        self.delay_seconds = 0.0
        self.answered: list[Answered] = []


@contextlib.contextmanager
def full_store(behind: str) -> Iterator[FullStore]:
    """Serve the store at the endpoint `behind`, with room for everything at first."""
    with FullStore(behind) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


class _Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: FullStore

    def do_GET(self) -> None:
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        self.server.requests.append(self.path)
        began = time.monotonic()
        time.sleep(self.server.delay_seconds)
        if self.command == "PUT" and len(body) > self.server.room:
            self.server.refused.append(self.path)
            (status, code), headers = self.server.answer, {}
            data = f"<Error><Code>{code}</Code></Error>".encode()
        else:
            with contextlib.closing(http.client.HTTPConnection(self.server.behind)) as real:
                real.request(self.command, self.path, body, dict(self.headers))
                got = real.getresponse()
                status, data = got.status, got.read()
                headers = {name.lower(): value for name, value in got.getheaders()}
        self.server.answered.append(Answered(began, time.monotonic(), self.command, self.path))
        headers.pop("transfer-encoding", None)
        self.send_response_only(status)
        for each in ({"content-length": str(len(data))} | headers).items():
            self.send_header(*each)
        self.end_headers()
        self.wfile.write(data)

    do_HEAD = do_PUT = do_POST = do_DELETE = do_GET
