"""Decides from HTTPS_PROXY, HTTP_PROXY and NO_PROXY which proxy, if any, a request goes through."""

from __future__ import annotations

import base64
import ipaddress
import os
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from urllib.parse import unquote_to_bytes, urlsplit

from tinymlaas.contract.errors import UsageError
from tinymlaas.system.host import is_linux, is_loopback

NO_PROXY_VARIABLE = "NO_PROXY"
_VARIABLES = {"http": "HTTP_PROXY", "https": "HTTPS_PROXY"}
_PORTS = {"http": 80, "https": 443}
# The login ends at the last @, because passwords are often written without percent-encoding.
# The groups are the scheme, the login, the host and the port.
_PROXY_URL = re.compile(
    r"(?:(https?)://|//|(?![a-z0-9]+://))(?:(.*)@)?([\w.-]+|\[[0-9a-f:.]+\])(?::(\d{1,5}))?(?:/.*)?",
    re.IGNORECASE | re.ASCII,
)


@dataclass(frozen=True)
class Proxy:
    """A proxy's `url` without its login, the `setting` that names it, and the login's headers."""

    url: str
    setting: str
    headers: Mapping[str, str] = field(repr=False)

    def __str__(self) -> str:
        return f"the proxy {self.url} ({self.setting})"


def find_proxy(url: str, environment: Mapping[str, str] = os.environ) -> Proxy | None:
    """Return the proxy for `url`, or None to connect directly, as always to this machine itself.

    Raises:
        UsageError: the proxy's URL is malformed. It is not quoted, since it may hold a password.
    """
    parts = urlsplit(url)
    host = (parts.hostname or "").rstrip(".")
    if parts.scheme not in _VARIABLES or is_loopback(host):
        return None
    excluded = environment.get(_no_proxy_name(environment), "").lower().replace(",", " ").split()
    if any(_matches(pattern, host, parts.port or _PORTS[parts.scheme]) for pattern in excluded):
        return None
    name = _VARIABLES[parts.scheme]
    name = name.lower() if name.lower() in environment else name
    if name in environment or is_linux():
        text = environment.get(name, "").strip()
    else:
        name = "the system's settings"
        text = _system_proxy(parts.scheme, host)
    return _parse_proxy(text, name) if text else None


def suggest_bypass(url: str) -> str:
    """Return the advice on how to reach `url` without the proxy."""
    return f"add {urlsplit(url).hostname} to {_no_proxy_name(os.environ)}"


def _no_proxy_name(environment: Mapping[str, str]) -> str:
    lower = NO_PROXY_VARIABLE.lower()
    differs = environment.get(lower, "").strip() not in ("", environment.get(NO_PROXY_VARIABLE))
    return lower if differs else NO_PROXY_VARIABLE


def _system_proxy(scheme: str, host: str) -> str:
    """Return the proxy in the settings of macOS or Windows, or ""."""
    import urllib.request

    proxy_url = urllib.request.getproxies().get(scheme, "")
    return "" if not proxy_url or urllib.request.proxy_bypass(host) else proxy_url


def _parse_proxy(text: str, setting: str) -> Proxy:
    match = _PROXY_URL.fullmatch(text.strip("\"'"))
    if match is None or int(match[4] or 0) > 65535:
        raise UsageError(f"{setting} must be http://HOST:PORT or http://USER:PASSWORD@HOST:PORT")
    scheme = (match[1] or "http").lower()
    login = match[2]
    host = match[3]
    headers = {}
    if login:
        pair = unquote_to_bytes(os.fsencode(login if ":" in login else f"{login}:"))
        headers["Proxy-Authorization"] = f"Basic {base64.b64encode(pair).decode()}"
    return Proxy(f"{scheme}://{host}:{match[4] or _PORTS[scheme]}", setting, headers)


def _matches(entry: str, host: str, port: int) -> bool:
    """Return whether an entry of NO_PROXY covers a host. Names are not resolved.

    The rules are those of curl's CURLOPT_NOPROXY, with the ports and ``*.domain`` of Go's
    golang.org/x/net/http/httpproxy.
    """
    if entry == "*":
        return True
    if with_port := re.fullmatch(r"(\[.*\]|[^:]*):([0-9]{1,5})", entry):
        if int(with_port[2]) != port:
            return False
        entry = with_port[1]
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        domain = entry.removeprefix("*.").strip(".")
        return host.endswith(f".{domain}") or (host == domain and not entry.startswith("*."))
    try:
        return address in ipaddress.ip_network(re.sub(r"[][]", "", entry), strict=False)
    except ValueError:
        return False
