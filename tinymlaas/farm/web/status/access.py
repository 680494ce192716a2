"""Checks who may see the status page, using a token or an authenticating proxy's header."""

from __future__ import annotations

import contextlib
import hashlib
import hmac
import ipaddress
import re
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from starlette.requests import Request

from tinymlaas.contract.errors import UsageError
from tinymlaas.farm.web.status.reverse_proxy import PREFIX, REROUTED, is_https

TOKEN_VARIABLE = "TINYMLAAS_STATUS_TOKEN"  # noqa: S105 - the name of it
HEADER_VARIABLE = "TINYMLAAS_STATUS_PROXY_HEADER"
FROM_VARIABLE = "TINYMLAAS_STATUS_PROXY_FROM"
OFF = (
    f"the status page is off: set {TOKEN_VARIABLE}, or {HEADER_VARIABLE} and {FROM_VARIABLE} "
    "(docs/farm/run-a-farm.md#status-page); to compile or train a model, open /app/"
)
COOKIE = "tinymlaas_status"
SESSION_SECONDS = 12 * 3600
_TOKEN = re.compile(r"[!-~]{16,256}")
_HEADER = re.compile(r"[A-Za-z][A-Za-z0-9-]{0,63}")
# Not parsed by http.cookies, which gives up at another application's malformed cookie, and takes
# quadratic time on untrusted input (CVE-2024-7592). Some proxies join headers with commas.
_SESSION = re.compile(rf"(?<![^;,\s]){COOKIE}=([0-9]{{1,12}})\.([0-9a-f]{{64}})(?![^;,\s])")

Network = ipaddress.IPv4Network | ipaddress.IPv6Network


@dataclass(frozen=True)
class AccessSettings:
    """What grants access: a token, or a `header` that comes from one of `networks`."""

    token: str = ""
    header: str = ""
    networks: tuple[Network, ...] = ()


@dataclass(frozen=True)
class Visitor:
    """An admitted visitor; `name` comes from the proxy, `by_cookie` means they can sign out."""

    name: str = ""
    by_cookie: bool = False


def from_environment(environment: Mapping[str, str]) -> AccessSettings | None:
    """Return the access settings in the environment, None if the page is disabled.

    Raises:
        UsageError: something is missing or malformed; the message lists every fault.
    """
    token, header, sources = (
        environment.get(name, "").strip()
        for name in (TOKEN_VARIABLE, HEADER_VARIABLE, FROM_VARIABLE)
    )
    wrong = []
    if token and not _TOKEN.fullmatch(token):
        wrong.append(f"{TOKEN_VARIABLE} must be 16 to 256 characters of ASCII without spaces")
    if header and not _HEADER.fullmatch(header):
        wrong.append(f"{HEADER_VARIABLE} must be the name of a header, as in X-Forwarded-User")
    if bool(header) != bool(sources):
        wrong.append(
            f"{HEADER_VARIABLE} and {FROM_VARIABLE} must be set together: otherwise anyone who "
            "bypasses the proxy could set the header"
        )
    networks: list[Network] = []
    for network_text in filter(None, re.split(r"[,\s]+", sources)):
        try:
            networks.append(ipaddress.ip_network(network_text))
        except ValueError:
            wrong.append(
                f"{FROM_VARIABLE} must be networks as in 10.1.0.0/16, not '{network_text[:80]}'"
            )
    if wrong:
        raise UsageError(*wrong)
    return AccessSettings(token, header.lower(), tuple(networks)) if token or header else None


class VisitorGuard:
    """Authenticates visitors; secrets are compared in constant time."""

    def __init__(self, access: AccessSettings, now: Callable[[], float] = time.time) -> None:
        """Let in the visitors that `access` allows; `now` is in seconds since 1970."""
        self._access = access
        self._now = now

    @property
    def has_token(self) -> bool:
        """Whether one can sign in with a token."""
        return bool(self._access.token)

    def authenticate(self, request: Request) -> Visitor | None:
        """Return the request's visitor, None if it is not authenticated."""
        name = self._identity_from_proxy(request)
        if name is not None:
            return Visitor(name)
        if not self._access.token:
            return None
        scheme, _, credentials = request.headers.get("authorization", "").partition(" ")
        if scheme.lower() == "bearer" and self.is_valid_token(credentials.strip()):
            return Visitor()
        return Visitor(by_cookie=True) if self._has_valid_session(request) else None

    def is_valid_token(self, token: str) -> bool:
        """Return whether `token` is the status page's token, comparing in constant time."""
        return bool(self._access.token) and hmac.compare_digest(
            _digest(token), _digest(self._access.token)
        )

    def make_session_cookie(self, request: Request) -> str:
        """Return the cookie of a session that begins now. It does not reveal the token."""
        expiry = int(self._now()) + SESSION_SECONDS
        return _format_cookie(request, f"{expiry}.{self._sign(expiry)}", SESSION_SECONDS)

    @staticmethod
    def make_logout_cookie(request: Request) -> str:
        """Return the cookie that ends a session."""
        return _format_cookie(request, "", 0)

    def _identity_from_proxy(self, request: Request) -> str | None:
        names = request.headers.getlist(self._access.header)
        if len(names) != 1 or request.client is None:
            return None  # of two identity headers, the visitor may have sent one
        if request[REROUTED]:
            return None  # the proxy may have let the visitor in for another page
        try:
            peer = ipaddress.ip_address(request.client.host.partition("%")[0])
        except ValueError:
            return None
        if isinstance(peer, ipaddress.IPv6Address) and peer.ipv4_mapped is not None:
            peer = peer.ipv4_mapped
        if not any(peer in network for network in self._access.networks):
            return None
        name = names[0].strip()
        with contextlib.suppress(UnicodeError):  # headers come as ISO 8859-1; names are in UTF-8
            name = name.encode("iso-8859-1").decode()
        return name[:100] or None

    def _has_valid_session(self, request: Request) -> bool:
        cookies = "; ".join(request.headers.getlist("cookie"))  # split by HTTP/2 (RFC 9113, 8.2.3)
        # Another farm on this host, at a shorter path, has a cookie of the same name.
        return any(
            int(expiry) >= self._now() and hmac.compare_digest(signature, self._sign(int(expiry)))
            for expiry, signature in _SESSION.findall(cookies)
        )

    def _sign(self, expiry: int) -> str:
        message = f"tinymlaas status page until {expiry}".encode()
        return hmac.new(self._access.token.encode(), message, hashlib.sha256).hexdigest()


def _digest(text: str) -> bytes:
    return hashlib.sha256(text.encode(errors="replace")).digest()


def _format_cookie(request: Request, value: str, seconds: int) -> str:
    # Lax: with Strict, following a link to a job from a chat would need a new sign-in.
    path = request[PREFIX] or "/"
    cookie = f"{COOKIE}={value}; Max-Age={seconds}; Path={path}; HttpOnly; SameSite=Lax"
    return f"{cookie}; Secure" if is_https(request.headers) else cookie
