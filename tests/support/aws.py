"""An S3 server that answers as AWS documents it, by the policies that roles are given.

Small: objects in memory, reads, conditional writes, deletes. What it is for is whom it says 403 to.
Sources: API reference, GetObject and HeadObject, "Permissions" (403 for a missing object unless the
caller may list the bucket); PutObject, ``If-None-Match``; error responses, "AccessDenied".
"""

from __future__ import annotations

import http.server
import re
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from fnmatch import fnmatchcase
from typing import Any
from urllib.parse import unquote, urlsplit

BUCKET = "tinymlaas"
_USER = re.compile(r"Credential=([^/]+)/")


class Aws(http.server.ThreadingHTTPServer):
    """`policies` by user; a user's access key id is its name, signatures are not checked."""

    daemon_threads = True

    def __init__(self, policies: Mapping[str, Mapping[str, Any]], explains: bool = False) -> None:
        """With `explains`, refusals name the action, as those within one organisation do."""
        super().__init__(("127.0.0.1", 0), _Handler)
        self.policies = policies
        self.explains = explains
        self.objects: dict[str, bytes] = {}
        self.lock = threading.Lock()
        self.required: dict[str, str] = {}  # headers without which the bucket denies an upload

    @property
    def endpoint(self) -> str:
        return f"http://127.0.0.1:{self.server_address[1]}"

    def allows(self, user: str, action: str, key: str) -> bool:
        bucket = f"arn:aws:s3:::{BUCKET}"
        resource = bucket if action == "s3:ListBucket" else f"{bucket}/{key}"
        for statement in self.policies[user]["Statement"]:
            prefixes = statement.get("Condition", {}).get("StringLike", {}).get("s3:prefix", ["*"])
            if (
                any(fnmatchcase(action, each) for each in statement["Action"])
                and any(fnmatchcase(resource, each) for each in statement["Resource"])
                and any(fnmatchcase(key, each) for each in prefixes)
            ):
                return True
        return False


@contextmanager
def serving(server: Aws) -> Iterator[Aws]:
    thread = threading.Thread(target=server.serve_forever, args=(0.01,))
    thread.start()
    try:
        yield server
    finally:
        server.shutdown()
        thread.join()
        server.server_close()


class _Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Aws

    def do_GET(self) -> None:
        key = self._key()
        if not key:  # HeadBucket: its request has no prefix, so no condition on one is met
            self._fail(403, "AccessDenied")
            return
        found = self.server.objects.get(key)
        if not self._allowed("s3:GetObject"):
            return
        if found is None and self._allowed("s3:ListBucket"):
            self._fail(404, "NoSuchKey")
        elif found is not None:
            self._say(200, found)

    do_HEAD = do_GET

    def do_PUT(self) -> None:
        data = self.rfile.read(int(self.headers["content-length"]))
        if not self._allowed("s3:PutObject"):
            return
        if any(self.headers.get(name) != value for name, value in self.server.required.items()):
            self._fail(403, "AccessDenied")
            return
        with self.server.lock:
            there = self._key() in self.server.objects
            if there and self.headers.get("if-none-match") == "*":
                self._fail(412, "PreconditionFailed")
                return
            self.server.objects[self._key()] = data
        self._say(200, b"")

    def do_DELETE(self) -> None:
        if self._allowed("s3:DeleteObject"):
            self.server.objects.pop(self._key(), None)
            self._say(204, b"")

    def _key(self) -> str:
        return unquote(urlsplit(self.path).path).removeprefix(f"/{BUCKET}").lstrip("/")

    def _allowed(self, action: str) -> bool:
        named = _USER.search(self.headers.get("authorization", ""))
        user = named[1] if named else ""
        if user not in self.server.policies:
            self._fail(403, "InvalidAccessKeyId")
            return False
        if self.server.allows(user, action, self._key()):
            return True
        why = f"User: arn:aws:iam::1:user/{user} is not authorized to perform: {action} on resource"
        self._fail(403, "AccessDenied", why if self.server.explains else "Access Denied")
        return False

    def _fail(self, status: int, code: str, message: str = "") -> None:
        self._say(
            status, f"<Error><Code>{code}</Code><Message>{message}</Message></Error>".encode()
        )

    def _say(self, status: int, body: bytes) -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Last-Modified", "Fri, 18 Dec 2026 00:00:00 GMT")
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        pass
