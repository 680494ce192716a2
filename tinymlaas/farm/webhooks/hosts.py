"""Decides which URLs and IP addresses webhooks may be sent to, by the operator's allow list.

    hooks.example.com        HTTPS to this host, on port 443
    *.example.com, *         to any host below it, or any at all, if its address is public
    http://ci.internal:8080  plain HTTP, or another port; the port * is any
    10.2.0.0/16              a private network that the hosts of a * may be in

Tenants choose the URLs, and with a * they may also control what a name resolves to. So the
addresses are checked at each attempt, and the connection goes to one that was checked.
"""

from __future__ import annotations

import contextlib
import ipaddress
import re
from collections.abc import Mapping
from dataclasses import dataclass
from urllib.parse import quote, urlsplit

from tinymlaas.contract.errors import UsageError

HOSTS_VARIABLE = "TINYMLAAS_WEBHOOK_HOSTS"
_PORTS = {"https": 443, "http": 80}
_NAME = r"[a-z0-9_-]+(?:\.[a-z0-9_-]+)*"
_ENTRY = re.compile(rf"(?:(https?)://)?(\*|(?:\*\.)?{_NAME}|\[[0-9a-f:.]+\])(?::(\d{{1,5}}|\*))?/?")
# They carry an IPv4 address, which a gateway connects to: NAT64 (RFC 6052), and IPv4-mapped.
_CARRIERS = (ipaddress.ip_network("64:ff9b::/96"), ipaddress.ip_network("::ffff:0:0/96"))
# Of IPv6 only this is routed in public, without 6to4 and Teredo, which lead anywhere.
_GLOBAL = ipaddress.ip_network("2000::/3")
_SIX_TO_FOUR = ipaddress.ip_network("2002::/16")
# Where AWS serves a machine's metadata over IPv6.
_AWS_SERVICES = ipaddress.ip_network("fd00:ec2::/32")

Address = ipaddress.IPv4Address | ipaddress.IPv6Address
Network = ipaddress.IPv4Network | ipaddress.IPv6Network


@dataclass(frozen=True)
class AllowedUrl:
    """An allowed webhook URL. `named` is true if the allow list has its host without a ``*``."""

    secure: bool
    host: str
    port: int
    path: str
    named: bool


@dataclass(frozen=True)
class _Origin:
    scheme: str
    host: str
    port: int | None

    def matches(self, scheme: str, host: str, port: int) -> bool:
        same = host.endswith(self.host[1:]) if self.host[0] == "*" else host == self.host
        return same and scheme == self.scheme and self.port in (None, port)


@dataclass(frozen=True)
class AllowedHosts:
    """The operator's allow list of webhook hosts and networks. An empty one disables webhooks."""

    origins: tuple[_Origin, ...] = ()
    networks: tuple[Network, ...] = ()

    def check_url(self, url: str) -> AllowedUrl:
        """Parse a webhook's `url` and check it against the allow list, without a DNS lookup.

        Raises:
            UsageError: it is malformed, or not allowed.
        """
        try:
            parts = urlsplit(url)
            host = (parts.hostname or "").encode("idna").decode().removesuffix(".")
            port = _PORTS[parts.scheme] if parts.port is None else parts.port
            path_and_query = f"{parts.path or '/'}?{parts.query}".removesuffix("?")
            path = quote(path_and_query, safe="/?&=%:@!$'()*+,;[]")
        except (ValueError, KeyError):
            host = ""
        if not re.fullmatch(rf"{_NAME}|[0-9a-f:.]+", host) or not port or "@" in parts.netloc:
            raise UsageError(
                "url: write https://HOST/PATH, without a user or password, as the webhook's address"
            )
        matching_origins = [
            origin for origin in self.origins if origin.matches(parts.scheme, host, port)
        ]
        is_named = any(origin.host == host for origin in matching_origins)
        target = AllowedUrl(parts.scheme == "https", host, port, path, is_named)
        if not matching_origins or not all(
            self.allows_address(target, address) for address in _parse_ip(host)
        ):
            raise UsageError(
                f"url: this farm may not send to {parts.scheme}://{parts.netloc[:100]}; "
                f"its operator can allow that in {HOSTS_VARIABLE}"
            )
        return target

    def allows_address(self, target: AllowedUrl, address: Address) -> bool:
        """Return whether the farm may connect to `address`, to which `target` resolves."""
        if any(address in carrier for carrier in _CARRIERS):
            address = ipaddress.IPv4Address(int(address) & 0xFFFFFFFF)
        # A cloud's metadata service is link-local, and no list opens it.
        if address.is_link_local or address in _AWS_SERVICES:
            return False
        if address.is_multicast or address.is_unspecified:
            return False
        routed = address.version == 4 or (address in _GLOBAL and address not in _SIX_TO_FOUR)
        public = address.is_global and routed
        return public or target.named or any(address in network for network in self.networks)


def from_environment(environment: Mapping[str, str]) -> AllowedHosts:
    """Read the allow list of webhook hosts and networks from the environment.

    Raises:
        UsageError: an entry is malformed.
    """
    origins = []
    networks = []
    for entry in environment.get(HOSTS_VARIABLE, "").lower().replace(",", " ").split():
        if match := _ENTRY.fullmatch(entry):
            scheme = match[1] or "https"
            port = None if match[3] == "*" else int(match[3] or _PORTS[scheme])
            origins.append(_Origin(scheme, match[2].strip("[]"), port))
            continue
        try:
            networks.append(ipaddress.ip_network(entry, strict=False))
        except ValueError:
            raise UsageError(
                f"{HOSTS_VARIABLE}: '{entry[:80]}' is neither a host, as in hooks.example.com, "
                "*.example.com or http://ci:8080, nor a network, as in 10.2.0.0/16"
            ) from None
    if networks and not origins:
        raise UsageError(f"{HOSTS_VARIABLE} has only networks: add the hosts, or * for any")
    return AllowedHosts(tuple(origins), tuple(networks))


def _parse_ip(host: str) -> list[Address]:
    with contextlib.suppress(ValueError):
        return [ipaddress.ip_address(host)]
    return []
