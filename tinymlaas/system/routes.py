"""Describes how an HTTP server is reached, and whether it or a proxy has caused a failure.

boto3, OpenTelemetry's exporter and our own client all send with urllib3, and take their pools of
connections from here.
"""

from __future__ import annotations

import contextlib
import os
import re
import ssl
from collections.abc import Mapping
from dataclasses import dataclass
from http import HTTPStatus
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from tinymlaas.contract.errors import UsageError
from tinymlaas.system import tls
from tinymlaas.system.proxies import Proxy, find_proxy, suggest_bypass

if TYPE_CHECKING:
    import urllib3

_INGRESS_ADVICE = {
    413: "raise its limit on the size of a request (nginx: client_max_body_size)",
    502: "check that the server behind it runs, and the address that it has for it",
    503: "check that the server behind it runs and is ready",
    504: "check that the server behind it runs, or raise its timeout (nginx: proxy_read_timeout)",
}


@dataclass(frozen=True)
class Route:
    """How to connect to a server: its URL without login and path, any proxy, and TLS settings."""

    origin: str
    proxy: Proxy | None
    trust: tls.TlsSettings

    @property
    def is_secure(self) -> bool:
        """Whether TLS protects the whole way to the server."""
        return self.origin.startswith("https:")

    @property
    def proxy_can_answer(self) -> bool:
        """Whether a response may be the proxy's own; inside a TLS tunnel it cannot."""
        return self.proxy is not None and not self.is_secure

    def describe(self) -> str:
        """Return the server, its proxy and its CAs in one line, without any password."""
        way = "directly" if self.proxy is None else f"through {self.proxy}"
        return f"{self.origin}, {way}; {self.trust.describe() if self.is_secure else 'no TLS'}"

    def explain_failure(self, error: BaseException) -> str:
        """Explain a connection `error` to the user, in a text that calls the server "it"."""
        from urllib3.exceptions import ProxyError

        causes = list(tls.causes_of(error))
        for cause in causes:  # http.client has no type for it
            if refused := re.match(r"Tunnel connection failed: (\d{3})", str(cause)):
                return self._explain_proxy_status(int(refused[1]), str(self.proxy))
        if (
            any(isinstance(wrapped_error, ProxyError) for wrapped_error in causes)
            and self.proxy is not None
        ):
            reason = tls.explain_failure(error, None) or _system_reason(causes)
            bypass = suggest_bypass(self.origin)
            return f"{self.proxy} fails: {reason}; correct {self.proxy.setting}, or {bypass}"
        reason = tls.explain_failure(error, self.trust.certificate_setting) or _system_reason(
            causes
        )
        return reason if self.proxy is None else f"{reason} (through {self.proxy})"

    def explain_answer(self, status: int, headers: Mapping[str, str], body: bytes) -> str | None:
        """Explain an HTTP error response that comes from a proxy or an ingress, and how to fix it.

        The result is None if nothing points to a proxy or an ingress.
        """
        product = re.match(r"[\w./-]{1,40}", headers.get("Server", ""), re.ASCII)
        product_suffix = f" ({product[0]})" if product else ""
        if self.proxy_can_answer and status == HTTPStatus.PROXY_AUTHENTICATION_REQUIRED:
            return self._explain_proxy_status(status, str(self.proxy))
        if self.proxy_can_answer and status != HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
            responder = f"{self.proxy}, or a server behind it{product_suffix},"
            return self._explain_proxy_status(status, responder)
        advice = _INGRESS_ADVICE.get(status)
        if status == HTTPStatus.BAD_REQUEST and b"SSL certificate" in body:  # nginx's 495 and 496
            advice = tls.ask_for_certificate(self.trust.certificate_setting)
        responder = f"{self.proxy} or an ingress" if self.proxy_can_answer else "an ingress"
        return advice and f"{responder}{product_suffix} answers {format_status(status)}: {advice}"

    def _explain_proxy_status(self, status: int, responder: str) -> str:
        advice = f"allow the host on the proxy, or {suggest_bypass(self.origin)}"
        if status == HTTPStatus.PROXY_AUTHENTICATION_REQUIRED:
            advice = "check the login in its URL, as in http://USER:PASSWORD@HOST:PORT"
        elif status >= HTTPStatus.INTERNAL_SERVER_ERROR:
            advice = f"check that the server runs, or {suggest_bypass(self.origin)}"
        return f"{responder} answers {format_status(status)}: {advice}"


class Pools:
    """Holds urllib3's connection pools for a route, and replaces them when certificates change."""

    def __init__(self, route: Route, pool_classes: Any = None, **options: Any) -> None:
        """Create the pools with `options`. Raises UsageError if a certificate's file is bad."""
        self._route = route
        self._pool_classes = pool_classes
        self._options = options
        self._context = self._current_context()
        self._manager = self._create_manager()

    def current(self) -> urllib3.PoolManager:
        """Return the pool manager, after creating a new one if a certificate file has changed."""
        with contextlib.suppress(UsageError):  # a certificate is renewed, and its key not yet
            if (context := self._current_context()) is not self._context:
                self._context = context
                self._manager = self._create_manager()
        return self._manager

    def close(self) -> None:
        """Close the idle connections."""
        self._manager.clear()

    def _current_context(self) -> ssl.SSLContext | None:
        return tls.shared_context(self._route.trust, "http") if self._route.is_secure else None

    def _create_manager(self) -> urllib3.PoolManager:
        import urllib3

        proxy = self._route.proxy
        options = self._options | {"ssl_context": self._context}
        if proxy is None:
            manager = urllib3.PoolManager(**options)
        else:
            if proxy.url.startswith("https:"):
                proxy_context = tls.shared_context(tls.read_settings(), "http")
                # Without a tunnel, the only TLS connection is that to the proxy.
                options |= {
                    "proxy_ssl_context": proxy_context,
                    "ssl_context": self._context or proxy_context,
                }
            manager = urllib3.ProxyManager(proxy.url, proxy_headers=proxy.headers, **options)
        manager.pool_classes_by_scheme = self._pool_classes or manager.pool_classes_by_scheme
        return manager


def find_route(
    url: str, trust: tls.TlsSettings, environment: Mapping[str, str] = os.environ
) -> Route:
    """Return how to reach `url`: its origin, the proxy that `environment` sets, and `trust`.

    Raises:
        UsageError: `url` or the proxy's URL is malformed. Neither is quoted.
    """
    try:
        parts = urlsplit(url)
        _ = parts.port  # the start of a password, if that has an unescaped slash
    except ValueError:
        raise UsageError(
            "the URL's host or port is malformed. Write the server's address as "
            "SCHEME://HOST:PORT; in a password, write / as %2F"
        ) from None
    origin = f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}"
    return Route(origin, find_proxy(url, environment), trust)


def format_status(status: int) -> str:
    """Return an HTTP status with its standard phrase; a server's own might repeat a secret."""
    try:
        return f"{status} {HTTPStatus(status).phrase}"
    except ValueError:
        return str(status)


def _system_reason(causes: list[BaseException]) -> str:
    """Return the operating system's words for a failure, without those of the wrappers."""
    for cause in reversed(causes):
        if isinstance(cause, ssl.SSLError):
            return f"TLS fails ({getattr(cause, 'reason', None) or type(cause).__name__})"
        if isinstance(cause, OSError) and cause.args and isinstance(cause.args[0], int | str):
            return cause.strerror or str(cause)
    return f"its answer is interrupted, or is not HTTP ({type(causes[-1]).__name__})"
