"""A network namespace for each pod, and a link for each pair of pods that may speak.

There is no bridge, no route by default and no forwarding: what is not linked cannot be reached.
Besides, each pod is linked with the machine, as a node's kubelet reaches its pods: for probes,
metrics and clients of the farm. Names of services are in /etc/hosts in place of a DNS server.
"""

from __future__ import annotations

import contextlib
import itertools
import secrets
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass, field

_NODE = "203.0.113.1"  # the machine's, of TEST-NET-3 (RFC 5737): nobody's


@dataclass
class Network:
    """The pods' addresses and links."""

    prefix: str = field(default_factory=lambda: f"p{secrets.token_hex(3)}")
    # Of the addresses for benchmarks (RFC 2544); by chance, as another test may have some too.
    subnet: str = field(default_factory=lambda: f"198.18.{secrets.randbelow(256)}.")
    node: str = _NODE
    addresses: dict[str, str] = field(default_factory=dict)
    _numbers: Iterator[int] = field(default_factory=lambda: itertools.count(1))
    _links: Iterator[int] = field(default_factory=itertools.count)

    @classmethod
    def with_ipv6(cls) -> Network:
        """Return one without IPv4, of the addresses for benchmarks (RFC 5180)."""
        subnet = f"2001:2:0:{1 + secrets.randbelow(9999)}::"
        return cls(subnet=subnet, node=f"{subnet}ffff")

    def namespace(self, pod: str) -> str:
        """Return the name of a pod's network namespace."""
        return f"{self.prefix}-{pod}"

    def add(self, pod: str) -> str:
        """Make a pod's network, linked with the machine only; return its address."""
        namespace = self.namespace(pod)
        address = self.addresses[pod] = f"{self.subnet}{next(self._numbers)}"
        _ip("netns", "add", namespace)
        _ip("-n", namespace, "link", "set", "lo", "up")
        here, there = self._link("", namespace)
        _route("", here, self.node, address)
        _route(namespace, there, address, self.node)
        return address

    def link(self, one: str, other: str) -> None:
        """Let two pods speak with each other."""
        spaces = self.namespace(one), self.namespace(other)
        ends = self._link(*spaces)
        here, there = self.addresses[one], self.addresses[other]
        for space, end, own, far in zip(spaces, ends, (here, there), (there, here), strict=True):
            _route(space, end, own, far)

    def _link(self, one: str, other: str) -> tuple[str, str]:
        number = next(self._links)
        ends = f"{self.prefix}a{number}", f"{self.prefix}b{number}"
        _ip("link", "add", ends[0], "type", "veth", "peer", "name", ends[1])
        for space, end in zip((one, other), ends, strict=True):
            if space:
                _ip("link", "set", end, "netns", space)
            _ip(*(("-n", space) if space else ()), "link", "set", end, "up")
        return ends

    def remove(self) -> None:
        """Take all away; links end with their namespaces."""
        for pod in list(self.addresses):
            with contextlib.suppress(subprocess.CalledProcessError):
                _ip("netns", "delete", self.namespace(pod))


def in_url(address: str) -> str:
    """Return an address as a URL has it."""
    return f"[{address}]" if ":" in address else address


def _route(space: str, end: str, own: str, far: str) -> None:
    inside = ("-n", space) if space else ()
    _ip(*inside, "addr", "add", own, "dev", end, *(["nodad"] if ":" in own else []))
    _ip(*inside, "route", "add", far, "dev", end, "src", own)


def _ip(*words: str) -> None:
    subprocess.run(["ip", *words], check=True, capture_output=True)
