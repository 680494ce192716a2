"""Implements DTLS 1.2 with a pre-shared key for each device, using OpenSSL.

A device's identity is its name. Sources: RFC 6347 (cookies: 4.2.1; a new handshake beside a
session: 4.2.8), and LwM2M 1.1 transport bindings, 5.2.8.1, for the two cipher suites it requires.
"""

from __future__ import annotations

import asyncio
import contextlib
import hmac
import secrets
import time
from collections.abc import Callable, Mapping
from typing import Any

from cryptography.hazmat.bindings.openssl.binding import Binding
from OpenSSL import SSL

from tinymlaas.devices.transport import Address, Peer, Port, Traffic

# OpenSSL offers CCM with its 8-byte tag only at security level 0; the list allows nothing weaker.
_CIPHERS = b"PSK-AES128-GCM-SHA256:PSK-AES128-CCM:PSK-AES128-CCM8:PSK-AES128-CBC-SHA256:@SECLEVEL=0"
_DTLS_1_2 = 0xFEFD
_MTU, _LARGEST = 1232, 1 << 16
_HANDSHAKE, _APPLICATION_DATA = 22, 23
_RANDOM = slice(27, 59)  # of a ClientHello: after record header, message header and version
_HANDSHAKE_SECONDS = 60.0
_MOST_HANDSHAKES = 2000


class Session(Peer):
    """A handshake, and then the session that it has made. `key` is the key that it uses."""

    scheme = "coaps"

    def __init__(self, port: Port, address: Address, context: SSL.Context, random: bytes) -> None:
        """Begin with the ClientHello that has `random`."""
        super().__init__(port, address)
        self.random, self.key, self.began = random, b"", time.monotonic()
        self.connection = SSL.Connection(context)
        self.connection.set_app_data(address)
        self.connection.set_accept_state()

    def send(self, message: bytes) -> None:
        """See `Peer.send`; a message to a session that has ended is lost."""
        with contextlib.suppress(SSL.Error):
            self.connection.send(message)
        self.flush()

    def flush(self) -> None:
        """Send what OpenSSL has written. A flight without certificates fits one datagram."""
        with contextlib.suppress(SSL.WantReadError):
            self.port.transmit(self.connection.bio_read(_LARGEST), self.address)


class SecurePort(Port):
    """CoAP over DTLS on a UDP port. `shaken` is told whether each handshake succeeded."""

    _current: Session  # the session whose handshake OpenSSL is working on

    def __init__(self, traffic: Traffic, shaken: Callable[[bool], None]) -> None:
        """Start without keys; see `set_keys`."""
        super().__init__(traffic)
        self._shaken = shaken
        self._keys: Mapping[str, bytes] = {}
        self._handshakes: dict[Address, Session] = {}
        self._sessions: dict[Address, Session] = {}
        self._by_identity: dict[str | None, Session] = {}
        self._secret = secrets.token_bytes(32)
        self._context = context = SSL.Context(SSL.DTLS_SERVER_METHOD)
        context.set_min_proto_version(_DTLS_1_2)
        context.set_cipher_list(_CIPHERS)
        # No resumption: it would let a device in without checking its current key.
        context.set_options(SSL.OP_NO_QUERY_MTU | SSL.OP_NO_TICKET | SSL.OP_NO_RENEGOTIATION)
        context.set_session_cache_mode(SSL.SESS_CACHE_OFF)
        context.set_cookie_generate_callback(self._cookie)
        context.set_cookie_verify_callback(
            lambda connection, cookie: hmac.compare_digest(cookie, self._cookie(connection))
        )
        # pyOpenSSL has no method for pre-shared keys; the binding below it has the function.
        binding: Any = Binding()
        install = binding.lib.SSL_CTX_set_psk_server_callback
        self._ffi = binding.ffi
        self._callback = self._ffi.callback(self._ffi.typeof(install).args[1], self._find_key)
        install(context._context, self._callback)

    def set_keys(self, keys: Mapping[str, bytes]) -> None:
        """Accept these keys, by identity, and end the sessions that use any other."""
        self._keys = keys
        for session in [each for each in self._sessions.values() if not self._valid(each)]:
            self._end(session)

    def receive(self, datagram: bytes, address: Address) -> None:
        """See `Port.receive`."""
        handshake, session = self._handshakes.get(address), self._sessions.get(address)
        hello = datagram[0] == _HANDSHAKE and datagram[3:5] + datagram[13:14] == b"\0\0\1"
        known = [each.random for each in (handshake, session) if each is not None]
        if hello and datagram[_RANDOM] not in known:
            self._listen(datagram, address)
        elif handshake is not None and datagram[0] != _APPLICATION_DATA:
            handshake.connection.bio_write(datagram)
            self._shake(handshake)
        elif session is not None:
            session.connection.bio_write(datagram)
            self._read(session)

    def _cookie(self, connection: SSL.Connection) -> bytes:
        return hmac.digest(self._secret, repr(connection.get_app_data()).encode(), "sha256")[:16]

    def _find_key(self, _: Any, identity: Any, buffer: Any, size: int) -> int:
        session = self._current
        session.identity = name = self._ffi.string(identity).decode(errors="replace")
        session.key = self._keys.get(name, b"")[:size]
        self._ffi.memmove(buffer, session.key, len(session.key))
        return len(session.key)

    def _valid(self, session: Session) -> bool:
        return self._keys.get(session.identity or "") == session.key

    def _listen(self, datagram: bytes, address: Address) -> None:
        """Keep no state for a client until a cookie proves that it owns its address."""
        session = Session(self, address, self._context, datagram[_RANDOM])
        session.connection.bio_write(datagram)
        try:
            session.connection.DTLSv1_listen()
        except SSL.Error:
            session.flush()
            return
        session.connection.set_ciphertext_mtu(_MTU)
        if len(self._handshakes) >= _MOST_HANDSHAKES:
            self._fail(next(iter(self._handshakes.values())))
        self._handshakes[address] = session
        self._shake(session)
        self._repeat(session)

    def _repeat(self, session: Session) -> None:
        """Send the last flight again whenever that is due, until the handshake has ended."""
        if self._handshakes.get(session.address) is not session:
            return
        if time.monotonic() - session.began > _HANDSHAKE_SECONDS:
            self._fail(session)
            return
        with contextlib.suppress(SSL.Error):
            session.connection.DTLSv1_handle_timeout()
        session.flush()
        asyncio.get_running_loop().call_later(1.0, self._repeat, session)

    def _shake(self, session: Session) -> None:
        self._current = session
        try:
            session.connection.do_handshake()
        except SSL.WantReadError:
            pass
        except SSL.Error:
            self._fail(session)
        else:
            self._establish(session)
        session.flush()

    def _fail(self, session: Session) -> None:
        del self._handshakes[session.address]
        self._shaken(False)

    def _establish(self, session: Session) -> None:
        if not self._valid(session):  # the key was withdrawn during the handshake
            self._fail(session)
            return
        del self._handshakes[session.address]
        for old in {self._sessions.get(session.address), self._by_identity.get(session.identity)}:
            if old is not None:
                self._end(old)
        self._sessions[session.address] = self._by_identity[session.identity] = session
        self._shaken(True)

    def _read(self, session: Session) -> None:
        try:
            while True:
                self.deliver(session, session.connection.recv(_LARGEST))
        except SSL.WantReadError:
            session.flush()  # our last flight again, if the client has missed it
        except SSL.Error:
            self._end(session)

    def _end(self, session: Session) -> None:
        del self._sessions[session.address], self._by_identity[session.identity]
        session.connection.set_shutdown(SSL.SENT_SHUTDOWN | SSL.RECEIVED_SHUTDOWN)
        self.abandon(session)
