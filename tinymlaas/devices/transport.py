"""Implements a UDP transport for aiocoap.

aiocoap's own server transports share their port with any other process (SO_REUSEPORT), and its
DTLS server cannot send requests to a client, which is what LwM2M consists of. This file alone uses
aiocoap's unofficial interface for transports.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import aiocoap
from aiocoap import interfaces
from aiocoap.util import hostportjoin

from tinymlaas.contract.errors import UsageError
from tinymlaas.devices.udp import Address, Socket

Traffic = Callable[[str, int], None]  # "sent" or "received", and the bytes of a datagram


class Peer(interfaces.EndpointAddress):  # type: ignore[misc]
    """The remote end of a CoAP exchange. `identity` and `key` are its DTLS credentials, if any."""

    scheme = "coap"
    is_multicast = is_multicast_locally = False
    identity: str | None = None
    key = b""
    # aiocoap's limits for one message. A block has 16 << maximum_block_size_exp bytes.
    maximum_block_size_exp = 6
    maximum_payload_size = 1024

    def __init__(self, port: Port, address: Address, local_ip: str = "") -> None:
        """Represent the device at `address`, which contacted `port` at our address `local_ip`."""
        self.port = port
        self.address = address
        self.own = local_ip

    @property
    def server_uri(self) -> str:
        """The CoAP URI at which this device reaches the server."""
        host, port = self.port.public or (self.own or self.port.address[0], self.port.address[1])
        return f"{self.scheme}://{hostportjoin(host.removeprefix('::ffff:'), port)}"

    @property
    def hostinfo(self) -> str:
        """The device's host and UDP port."""
        return str(hostportjoin(*self.address[:2]))

    @property
    def hostinfo_local(self) -> str:
        """The server's host and UDP port."""
        return self.port.hostinfo

    @property
    def uri_base(self) -> str:
        """The device's CoAP URI, without a path."""
        return f"{self.scheme}://{self.hostinfo}"

    @property
    def uri_base_local(self) -> str:
        """The server's CoAP URI, without a path."""
        return f"{self.scheme}://{self.hostinfo_local}"

    @property
    def blockwise_key(self) -> Peer:
        """The key that groups the blocks of one request."""
        return self

    def send(self, message: bytes) -> None:
        """Send one CoAP message."""
        self.port.transmit(message, self)


class PlainPeer(Peer):
    """A peer without a session: it is known by its address alone."""

    def __eq__(self, other: object) -> bool:
        return type(other) is PlainPeer and self.address[:2] == other.address[:2]

    def __hash__(self) -> int:
        return hash(self.address[:2])


class Port:
    """Plain CoAP on a UDP port; implements aiocoap's `MessageInterface`.

    `public` is the host and port that devices contact, if that is not the port's own `address`.
    """

    hostinfo = ""
    address: Address = ()
    public: tuple[str, int] | None = None
    _socket: Socket
    _manager: Any = None

    def __init__(self, traffic: Traffic) -> None:
        """Store the callback that counts traffic; the UDP port is not bound until `open`."""
        self._traffic = traffic

    async def open(self, context: aiocoap.Context, host: str, port: int) -> None:
        """Listen, and serve `context` from now on.

        Raises:
            UsageError: the address cannot be used.
        """

        async def bind(manager: Any) -> Port:
            self._socket = Socket(host, port, self._on_datagram)
            self._manager = manager
            manager._continue_backlog = partial(_continue_backlog, manager)
            return self

        try:
            await context._append_tokenmanaged_messagemanaged_transport(bind)
        except (OSError, OverflowError, UnicodeError) as error:
            reason = getattr(error, "strerror", None) or error
            raise UsageError(
                f"cannot listen on UDP port {port} of {host}: {reason}. Stop the program that uses "
                "it, or choose another address"
            ) from None
        self.address = self._socket.address
        self.hostinfo = hostportjoin(*self.address[:2])

    def _on_datagram(self, datagram: bytes, address: Address, local_ip: str) -> None:
        self._traffic("received", len(datagram))
        if self._manager is not None and datagram:
            self.receive(datagram, address, local_ip)

    def receive(self, datagram: bytes, address: Address, local_ip: str) -> None:
        """Deliver the CoAP message in a datagram that arrived at our address `local_ip`."""
        self.deliver(PlainPeer(self, address, local_ip), datagram)

    def deliver(self, peer: Peer, data: bytes) -> None:
        """Hand a message to aiocoap; a malformed one is dropped (RFC 7252, section 4.2)."""
        try:
            message = aiocoap.Message.decode(data, remote=peer)
        except (aiocoap.error.UnparsableMessage, ValueError):
            return
        self._manager.dispatch_message(message)

    def transmit(self, datagram: bytes, peer: Peer) -> None:
        """Send a datagram."""
        if self._manager is not None:
            self._traffic("sent", len(datagram))
            self._socket.send(datagram, peer.address, peer.own)

    def cancel_requests_to(self, peer: Peer) -> None:
        """End all requests to a peer that will not answer."""
        if self._manager is not None:
            self._manager.dispatch_error(aiocoap.error.NetworkError("the peer is gone"), peer)

    def send(self, message: aiocoap.Message) -> None:
        """Send a message for aiocoap."""
        message.remote.send(message.encode())

    async def recognize_remote(self, remote: object) -> bool:
        """Tell aiocoap whether `remote` is reached by this port."""
        return isinstance(remote, Peer) and remote.port is self

    async def determine_remote(self, message: aiocoap.Message) -> None:
        """Do not resolve URIs for aiocoap: requests go only to peers that contacted us."""

    async def shutdown(self) -> None:
        """Stop listening."""
        self._manager = None
        self._socket.close()


def _continue_backlog(manager: Any, remote: Peer) -> None:
    """Send a peer's next confirmable message, now that its exchange has ended.

    aiocoap looks through the exchanges of all peers for this, after each answer. But a peer has
    only one at a time (RFC 7252, 4.7), and a fleet has thousands.
    """
    if backlog := manager._backlogs.get(remote):
        manager._send_initially(*backlog.pop(0))
    else:
        manager._backlogs.pop(remote, None)
