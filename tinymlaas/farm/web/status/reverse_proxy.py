"""Adapts requests and answers to a reverse proxy, which may serve the farm under a path prefix.

Routes and templates are written for the root: the prefix is taken off and put back here.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from starlette.datastructures import Headers
from starlette.types import Message, Scope, Send

from tinymlaas.contract.errors import UsageError

PREFIX_VARIABLE = "TINYMLAAS_HTTP_PREFIX"
PREFIX = "tinymlaas.prefix"
"""The key of a request's path prefix in its ASGI scope; the prefix is empty or like ``/ml``."""
REROUTED = "tinymlaas.rerouted"
"""The key of whether a header, which the visitor may have sent, has changed the request's path."""
_MAX_PREFIX_CHARS = 200
# None of these characters needs escaping in a URL, a cookie or a page.
_SEGMENTS = re.compile(r"(/[A-Za-z0-9_~-][A-Za-z0-9._~-]*)*")
# With such a prefix, a path would not tell whether the proxy has removed it.
_OWN_PATH = re.compile(
    r"/(app|app/example|backlog|healthz|login|logout|metrics|readyz|static)"
    r"|/(fleets|jobs|tenants|v1)(/.*)?"
)
_LINK = re.compile(rb' (?:action|href|src)="(?=/)')
_PROXY_HEADERS = ("forwarded", "via", "x-forwarded-", "x-real-ip")


def parse_prefix(text: str) -> str:
    """Return a path prefix with a slash at its start and none at its end.

    Raises:
        UsageError: it is no plain path, or is one of the farm's own.
    """
    prefix = f"/{text.strip().removeprefix('/')}".removesuffix("/")
    if len(prefix) > _MAX_PREFIX_CHARS or not _SEGMENTS.fullmatch(prefix):
        raise UsageError(
            f"{PREFIX_VARIABLE} must be only a path, as in /tinymlaas, of up to "
            f"{_MAX_PREFIX_CHARS} letters, digits and -._~/; not {text[:80]!a}"
        )
    if _OWN_PATH.fullmatch(prefix):
        raise UsageError(f"{PREFIX_VARIABLE}: the farm itself uses {prefix}; choose another path")
    return prefix


def remove_prefix(scope: Scope, configured: str) -> Scope:
    """Return `scope` with the proxy's path prefix removed from its path, and kept under `PREFIX`.

    The prefix is the `configured` one, or else the header ``X-Forwarded-Prefix``.
    """
    prefix = configured or _forwarded_prefix(Headers(scope=scope))
    path = scope["path"]
    if f"{path}/".startswith(f"{prefix}/"):
        path = path.removeprefix(prefix) or "/"
    is_rerouted = not configured and path != scope["path"]
    return {**scope, "path": path, PREFIX: prefix, REROUTED: is_rerouted}


def _forwarded_prefix(headers: Headers) -> str:
    # Anyone may send this header: it changes only their own answer, and cannot name another host.
    try:
        return parse_prefix(headers.get("x-forwarded-prefix", ""))
    except UsageError:
        return ""


def prefix_locations(send: Send, prefix: str) -> Send:
    """Return `send`, but with `prefix` before the path in each ``Location`` header."""

    async def send_prefixed(message: Message) -> None:
        if message["type"] == "http.response.start":
            message["headers"] = [
                (name, prefix.encode() + value if name == b"location" else value)
                for name, value in message["headers"]
            ]
        await send(message)

    return send_prefixed


def prefix_links(page: bytes, prefix: str) -> bytes:
    """Put `prefix` before a page's absolute paths. Users' text never matches: `"` is escaped."""
    return _LINK.sub(lambda match: match[0] + prefix.encode(), page) if prefix else page


def is_proxied(scope: Scope) -> bool:
    """Return whether a request shows signs of a proxy; nginx before 1.29.7 speaks HTTP/1.0."""
    has_proxy_header = any(name.startswith(_PROXY_HEADERS) for name in Headers(scope=scope))
    return has_proxy_header or bool(scope[PREFIX]) or scope["http_version"] == "1.0"


def is_https(headers: Mapping[str, str]) -> bool:
    """Return whether the visitor has reached the first of the proxies over TLS."""
    return headers.get("x-forwarded-proto", "").partition(",")[0].strip().lower() == "https"
