"""A UDP socket that answers from the address that was asked (RFC 7252, section 5.3.2).

On a socket that listens on all addresses the kernel would choose the sender by its routes, and a
device drops what comes from another address than the one that it has contacted.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import socket
import sys
from collections.abc import Callable
from typing import Any

Address = tuple[Any, ...]
Receiver = Callable[[bytes, Address, str], None]  # a datagram, its sender, and our own host

_BUFFER_BYTES = 4 << 20  # a whole fleet may register at once; the kernel caps it
_MAX_BYTES = 1 << 16
_DATAGRAMS_PER_READ = 16
_IP_PKTINFO = 26 if sys.platform == "darwin" else 8  # Python 3.11 has no name for it


class Socket:
    """A non-blocking UDP server socket, bound to `address` and read by the running event loop."""

    def __init__(self, host: str, port: int, receiver: Receiver) -> None:
        """Bind the port. Raises OSError."""
        address_infos = socket.getaddrinfo(
            host, port, type=socket.SOCK_DGRAM, flags=socket.AI_PASSIVE
        )
        # `left` counts up to 0 at the last address, whose error is raised.
        for left, (family, kind, _, _, address) in enumerate(address_infos, 1 - len(address_infos)):
            try:
                with contextlib.ExitStack() as failed:
                    self._socket = failed.enter_context(socket.socket(family, kind))
                    self._socket.bind(address)
                    failed.pop_all()
                break
            except OSError:
                if not left:
                    raise
        self.address: Address = self._socket.getsockname()
        self._receiver = receiver
        self._is_ipv6 = family == socket.AF_INET6
        self._on_all_addresses = ipaddress.ip_address(self.address[0]).is_unspecified
        self._socket.setblocking(False)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _BUFFER_BYTES)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _BUFFER_BYTES)
        if self._on_all_addresses and self._is_ipv6:
            self._socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
        elif self._on_all_addresses:
            self._socket.setsockopt(socket.IPPROTO_IP, _IP_PKTINFO, 1)
        asyncio.get_running_loop().add_reader(self._socket, self._read)

    def send(self, datagram: bytes, address: Address, local_ip: str) -> None:
        """Send a datagram from our address `local_ip`, if known; drop it if sending fails."""
        source = []
        if self._on_all_addresses and local_ip:
            packed = socket.inet_pton(self._socket.family, local_ip)
            if self._is_ipv6:  # the structures are in6_pktinfo and in_pktinfo
                source.append((socket.IPPROTO_IPV6, socket.IPV6_PKTINFO, packed + bytes(4)))
            else:
                source.append((socket.IPPROTO_IP, _IP_PKTINFO, bytes(4) + packed + bytes(4)))
        with contextlib.suppress(OSError):
            self._socket.sendmsg([datagram], source, 0, address)

    def close(self) -> None:
        """Stop listening."""
        asyncio.get_running_loop().remove_reader(self._socket)
        self._socket.close()

    def _read(self) -> None:
        for _ in range(_DATAGRAMS_PER_READ):
            try:
                datagram, notes, _, sender = self._socket.recvmsg(_MAX_BYTES, socket.CMSG_SPACE(32))
            except OSError:
                return
            local_ip = self.address[0]
            # The ancillary data is an in6_pktinfo or in_pktinfo, with the address that was
            # contacted.
            for _, _, note in notes:
                local_ip = socket.inet_ntop(
                    self._socket.family, note[:16] if self._is_ipv6 else note[8:12]
                )
            self._receiver(datagram, sender, local_ip)
