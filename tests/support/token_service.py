"""A stand-in for AWS's token service on the loopback, which a test can make fail.

Sources: STS API reference, AssumeRoleWithWebIdentity (response and errors) and "Common Errors".
"""

from __future__ import annotations

import http.server
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path

_CALL = "AssumeRoleWithWebIdentity"


class TokenService(http.server.ThreadingHTTPServer):
    """Gives out `user` and `secret` for `seconds`, or answers with `fault`: status and code."""

    def __init__(self, user: str, secret: str, token: Path) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.user, self.secret, self.seconds = user, secret, 3600.0
        self.fault: tuple[int, str] | None = None
        self.calls = 0
        token.write_text("a-token")
        self.variables = {
            "AWS_ACCESS_KEY_ID": "",
            "AWS_SECRET_ACCESS_KEY": "",
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_ENDPOINT_URL_STS": f"http://127.0.0.1:{self.server_port}",
            "AWS_ROLE_ARN": "arn:aws:iam::111122223333:role/farm",
            "AWS_WEB_IDENTITY_TOKEN_FILE": str(token),
            "AWS_DEFAULT_REGION": "us-east-1",
            "AWS_MAX_ATTEMPTS": "1",
        }


class _Handler(http.server.BaseHTTPRequestHandler):
    server: TokenService

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["content-length"]))
        own = self.server
        own.calls += 1
        expiry = datetime.now(UTC) + timedelta(seconds=own.seconds)
        status, text = (
            200,
            f"<{_CALL}Response><{_CALL}Result><Credentials><AccessKeyId>{own.user}</AccessKeyId>"
            f"<SecretAccessKey>{own.secret}</SecretAccessKey><SessionToken></SessionToken>"
            f"<Expiration>{expiry:%Y-%m-%dT%H:%M:%SZ}</Expiration></Credentials>"
            f"</{_CALL}Result></{_CALL}Response>",
        )
        if own.fault is not None:
            status, code = own.fault
            text = f"<ErrorResponse><Error><Code>{code}</Code></Error></ErrorResponse>"
        self.send_response(status)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *_: object) -> None:
        pass


@contextmanager
def token_service(user: str, secret: str, folder: Path) -> Iterator[TokenService]:
    with TokenService(user, secret, folder / "token") as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
