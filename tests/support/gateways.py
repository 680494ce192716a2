"""A forward proxy and a server with a fixed answer, both on loopback."""

from __future__ import annotations

import base64
import contextlib
import select
import socket
import ssl
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import urlsplit


class _Server(ThreadingHTTPServer):
    daemon_threads = True
    tls: ssl.SSLContext | None
    requests: list[str]

    def finish_request(self, request: Any, client_address: Any) -> None:
        if self.tls is None:
            super().finish_request(request, client_address)
            return
        with self.tls.wrap_socket(request.dup(), True, do_handshake_on_connect=False) as secure:
            try:
                secure.do_handshake()
            except OSError:  # closing with unread data would reset the connection before the alert
                request.settimeout(5)
                while request.recv(1 << 16):
                    pass
            else:
                super().finish_request(secure, client_address)

    def handle_error(self, *_: Any) -> None:
        """Stay silent about clients that hang up."""


class _Handler(BaseHTTPRequestHandler):
    server: _Server

    def answer(self, status: int, body: bytes, headers: dict[str, str]) -> None:
        self.send_response_only(status)
        for name, value in {"Content-Length": str(len(body)), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body)

    def read_body(self) -> bytes:
        return self.rfile.read(int(self.headers.get("Content-Length", 0)))

    def log_message(self, *_: Any) -> None:
        pass


@contextlib.contextmanager
def _serve(handler: type[_Handler], tls: ssl.SSLContext | None) -> Iterator[_Server]:
    with _Server(("127.0.0.1", 0), handler) as server:
        server.tls, server.requests = tls, []
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


def fixed_answer(
    status: int = 200,
    body: bytes = b"",
    headers: dict[str, str] | None = None,
    tls: ssl.SSLContext | None = None,
) -> contextlib.AbstractContextManager[_Server]:
    """Give every request this answer. The server's `requests` are their lines and headers."""

    class Handler(_Handler):
        def do_GET(self) -> None:
            self.read_body()
            self.server.requests.append(f"{self.requestline}\n{self.headers}")
            is_stored = status == 200 and self.command == "PUT"
            self.answer(status, b"" if is_stored else body, headers or {})

        do_HEAD = do_PUT = do_POST = do_CONNECT = do_GET

    return _serve(Handler, tls)


def forward_proxy(
    login: str, tls: ssl.SSLContext | None = None
) -> contextlib.AbstractContextManager[_Server]:
    """Run a proxy (RFC 9110, 9.3.6 and 11.7) that needs `login`, and finds every host here."""
    expected = f"Basic {base64.b64encode(login.encode()).decode()}"

    class Handler(_Handler):
        def do_GET(self) -> None:
            body = self.read_body()
            if self.headers["Proxy-Authorization"] != expected:
                self.answer(407, b"", {"Proxy-Authenticate": "Basic"})
                return
            self.server.requests.append(self.requestline)
            del self.headers["Proxy-Authorization"]
            target = urlsplit(f"//{self.path}" if self.command == "CONNECT" else self.path)
            with socket.create_connection(("127.0.0.1", target.port)) as onward:
                if self.command == "CONNECT":
                    self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
                else:
                    lines = [f"{self.command} {target.path or '/'} HTTP/1.0"]
                    lines += [f"{name}: {value}" for name, value in self.headers.items()]
                    onward.sendall("\r\n".join([*lines, "", ""]).encode() + body)
                _relay(self.connection, onward)

        do_HEAD = do_PUT = do_POST = do_CONNECT = do_GET

    return _serve(Handler, tls)


def _relay(one: socket.socket, other: socket.socket) -> None:
    while ready := select.select([one, other], [], [], 10)[0]:
        data = ready[0].recv(1 << 16)
        if not data:
            return
        (other if ready[0] is one else one).sendall(data)
