"""A network namespace for each pod, and a link for each pair of pods that may speak.

There is no bridge, no route by default and no forwarding: what is not linked cannot be reached.
Besides, each pod is linked with the node, as a kubelet reaches its pods: for probes, metrics and
clients of the farm. Names of services are in /etc/hosts in place of a DNS server.

The node has a namespace too. If the machine's own addresses changed, each Chromium on it would
drop its requests with ERR_NETWORK_CHANGED, also those of the tests that run beside these.
"""

from __future__ import annotations

import contextlib
import itertools
import secrets
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from tests.support.deploy.namespaces import network_of

_NODE = "203.0.113.1"  # of TEST-NET-3 (RFC 5737): nobody's
_NODE_NAME = "node"


@dataclass
class Network:
    """The pods' addresses and links."""

    prefix: str = field(default_factory=lambda: f"p{secrets.token_hex(3)}")
    subnet: str = "198.18.0."  # of the addresses for benchmarks (RFC 2544)
    node: str = _NODE
    addresses: dict[str, str] = field(default_factory=dict)
    _numbers: Iterator[int] = field(default_factory=lambda: itertools.count(1))
    _links: Iterator[int] = field(default_factory=itertools.count)

    @classmethod
    def with_ipv6(cls) -> Network:
        """Return one without IPv4, of the addresses for benchmarks (RFC 5180)."""
        subnet = "2001:2:0:1::"
        return cls(subnet=subnet, node=f"{subnet}ffff")

    @contextlib.contextmanager
    def enter_node(self) -> Iterator[None]:
        """Put this thread into the node's network. At the end, remove that and the pods'."""
        try:
            with network_of(Path("/run/netns", self._add_namespace(_NODE_NAME))):
                yield
        finally:
            for name in (*self.addresses, _NODE_NAME):  # links end with their namespaces
                with contextlib.suppress(subprocess.CalledProcessError):
                    _ip("netns", "delete", self.namespace(name))

    def namespace(self, pod: str) -> str:
        """Return the name of a pod's network namespace."""
        return f"{self.prefix}-{pod}"

    def add(self, pod: str) -> str:
        """Make a pod's network, linked with the node only; return its address."""
        address = self.addresses[pod] = f"{self.subnet}{next(self._numbers)}"
        self._add_namespace(pod)
        self.link(_NODE_NAME, pod)
        return address

    def link(self, one: str, other: str) -> None:
        """Let two pods speak with each other, or the node with a pod."""
        addresses = self.addresses | {_NODE_NAME: self.node}
        number = next(self._links)
        near_end, far_end = f"a{number}", f"b{number}"
        peer = ("peer", "name", far_end, "netns", self.namespace(other))
        _ip("-n", self.namespace(one), "link", "add", near_end, "type", "veth", *peer)
        _route(self.namespace(one), near_end, addresses[one], addresses[other])
        _route(self.namespace(other), far_end, addresses[other], addresses[one])

    def _add_namespace(self, name: str) -> str:
        namespace = self.namespace(name)
        _ip("netns", "add", namespace)
        _ip("-n", namespace, "link", "set", "lo", "up")
        return namespace


def in_url(address: str) -> str:
    """Return an address as a URL has it."""
    return f"[{address}]" if ":" in address else address


def _route(space: str, end: str, own: str, far: str) -> None:
    inside = ("-n", space)
    _ip(*inside, "link", "set", end, "up")
    _ip(*inside, "addr", "add", own, "dev", end, *(["nodad"] if ":" in own else []))
    _ip(*inside, "route", "add", far, "dev", end, "src", own)


def _ip(*words: str) -> None:
    subprocess.run(["ip", *words], check=True, capture_output=True)
