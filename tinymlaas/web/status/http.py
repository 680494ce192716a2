"""The status page's HTTP responses, and the headers that secure them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from http import HTTPStatus

TEXT = "text/plain; charset=utf-8"
HTML = "text/html; charset=utf-8"
MAX_FORM_BYTES = 4096
FORM = "tinymlaas.form"
"""The key in a request's ASGI scope of its body, which is read before a thread is occupied."""

# Only our own resources, no inline script or style, no framing by other sites.
SECURE = {
    "Content-Security-Policy": (
        "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; "
        "connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
    ),
    "X-Frame-Options": "DENY",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "same-origin",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Permissions-Policy": "camera=(), geolocation=(), microphone=()",
    "Cache-Control": "no-store",
}


@dataclass(frozen=True)
class HttpResponse:
    """A response: `body` whole, or piece by piece with its `length` in bytes."""

    status: HTTPStatus
    kind: str = TEXT
    body: bytes | Iterator[bytes] = b""
    headers: Mapping[str, str] = field(default_factory=dict)
    length: int | None = None

    def with_security_headers(self) -> HttpResponse:
        """Return the response with the standard security headers added; its own take precedence."""
        return replace(self, headers={**SECURE, **self.headers})


def text_answer(status: HTTPStatus, line: str, **headers: str) -> HttpResponse:
    """Return a one-line plain-text response. Underscores in header names become hyphens."""
    http_headers = {name.replace("_", "-"): value for name, value in headers.items()}
    return HttpResponse(status, TEXT, f"{line}\n".encode(), http_headers)


def redirect_to(path: str, **headers: str) -> HttpResponse:
    """Return a 303 redirect to `path` on this server; a path prefix is added as it is sent."""
    return text_answer(HTTPStatus.SEE_OTHER, "see the header Location", Location=path, **headers)


class Busy(Exception):
    """Too many requests at once; the caller should try again in a moment."""
