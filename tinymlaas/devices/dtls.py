"""Implements DTLS 1.2 with a pre-shared key for each device, using OpenSSL.

Sources: RFC 6347 (cookies: 4.2.1; a new handshake beside a session: 4.2.8; invalid records are
dropped: 4.1.2.7), RFC 6066, 4 (a client may ask for small records, as Zephyr does by default),
and LwM2M 1.1 transport bindings, 5.2.8.1, for the two cipher suites it requires.
OpenSSL has no Connection ID (RFC 9146), and cannot store a session that is in use.
"""

from __future__ import annotations

import asyncio
import contextlib
import heapq
import hmac
import itertools
import secrets
import socket
import time
from collections.abc import Callable, Mapping
from typing import Any

from cryptography.hazmat.bindings.openssl.binding import Binding
from OpenSSL import SSL

from tinymlaas.devices.refusals import RejectionLog
from tinymlaas.devices.transport import Peer, Port, Traffic
from tinymlaas.devices.udp import Address

# OpenSSL offers CCM with its 8-byte tag only at security level 0; the list allows nothing weaker.
_CIPHERS = b"PSK-AES128-GCM-SHA256:PSK-AES128-CCM:PSK-AES128-CCM8:PSK-AES128-CBC-SHA256:@SECLEVEL=0"
_DTLS_1_2 = 0xFEFD
_MTU = 1232
_MAX_MESSAGE_BYTES = 1 << 16
# The content types of DTLS records.
_HANDSHAKE = 22
_APPLICATION_DATA = 23
_RANDOM = slice(27, 59)  # of a ClientHello: after record header, message header and version
_SEQUENCE = slice(3, 11)  # of a record: its epoch and number
# A datagram from a new port is tried on existing sessions only if it is one whole record of
# application data (DTLS 1.2, epoch 1), longer than any nonce and tag. Only a wrong key can then
# make its decryption fail.
_DATA_HEADER = b"\x17\xfe\xfd\0\1"
_HEADER_BYTES = 13
_TRIED_BYTES = range(25, 4096)
_SERVER_HELLO = 2  # the type of that handshake message
_MESSAGE_HEADER_BYTES = 12
_MAX_FRAGMENT_LENGTH = 1  # the number of that extension in RFC 6066, not a length
_HANDSHAKE_SECONDS = 60.0
_KEY_SECONDS = 5.0  # after this, an unfinished handshake is logged as probably having a wrong key
_MAX_HANDSHAKES = 2000
# A record from a new port is tried on at most 32 sessions, chosen from the 1,000 of its host that
# were last heard from. Anybody can send such records, so the tries per second are limited too.
_MAX_DECRYPTION_TRIES = 32
_MAX_NEIGHBOURS = 1000
_TRIES_A_SECOND = 2000


class Session(Peer):
    """A DTLS connection with one device, from its handshake on.

    `sequence` is the epoch and sequence number of the newest record received.
    """

    scheme = "coaps"

    def __init__(
        self, port: Port, address: Address, local_ip: str, context: SSL.Context, random: bytes
    ) -> None:
        """Create the server's side of a DTLS handshake; `random` is the ClientHello's nonce."""
        super().__init__(port, address, local_ip)
        self.random = random
        self.began = time.monotonic()
        self.sequence = 1 << 48  # epoch 1, record 0
        self.connection = SSL.Connection(context)
        self.connection.set_app_data(address)
        self.connection.set_accept_state()

    def send(self, message: bytes) -> None:
        """See `Peer.send`; a message to a session that has ended is lost."""
        with contextlib.suppress(SSL.Error):
            self.connection.send(message)
        self.flush()

    def flush(self) -> None:
        """Send OpenSSL's pending DTLS output. A flight without certificates fits one datagram."""
        try:
            datagram = self.connection.bio_read(_MAX_MESSAGE_BYTES)
        except SSL.WantReadError:
            return
        if limit := _max_fragment_bytes(datagram):
            # OpenSSL ends the session if a message exceeds the limit. Block sizes and the limit are
            # powers of two, so half the limit is the largest block with room for the CoAP header.
            self.maximum_payload_size = min(limit // 2, Peer.maximum_payload_size)
            # A block has 16 << exponent bytes.
            self.maximum_block_size_exp = self.maximum_payload_size.bit_length() - 5
        self.port.transmit(datagram, self)


class SecurePort(Port):
    """Serves CoAP over DTLS on a UDP port; `shaken` is called with each handshake's success.

    A device keeps its newest session and also the one for which `is_registered` is true, because a
    download may use a separate connection. A handshake waits for the task that `refresh_keys`
    returns, if it returns one.
    """

    _current: Session  # the session whose handshake OpenSSL is working on

    def __init__(
        self,
        traffic: Traffic,
        shaken: Callable[[bool], None],
        refusals: RejectionLog,
        is_registered: Callable[[Peer], bool],
    ) -> None:
        """Start without keys; see `set_keys`."""
        super().__init__(traffic)
        self._on_handshake = shaken
        self._refusals = refusals
        self._is_registered = is_registered
        self._keys: Mapping[str, bytes] = {}
        self.refresh_keys: Callable[[], asyncio.Task[None] | None] = lambda: None
        self._handshakes: dict[Address, Session] = {}
        self._sessions: dict[Address, Session] = {}
        self._by_identity: dict[str | None, set[Session]] = {}
        self._by_host: dict[str, dict[Session, None]] = {}  # the one last heard from is last
        # The current second of the clock, and the trial decryptions that were charged to it.
        self._second = self._tries = 0
        self._secret = secrets.token_bytes(32)  # the key of the cookies
        self._context = context = SSL.Context(SSL.DTLS_SERVER_METHOD)
        context.set_min_proto_version(_DTLS_1_2)
        context.set_cipher_list(_CIPHERS)
        # No resumption: it would let a device in without checking its current key.
        context.set_options(SSL.OP_NO_QUERY_MTU | SSL.OP_NO_TICKET | SSL.OP_NO_RENEGOTIATION)
        context.set_session_cache_mode(SSL.SESS_CACHE_OFF)
        context.set_cookie_generate_callback(self._make_cookie)
        context.set_cookie_verify_callback(
            lambda connection, cookie: hmac.compare_digest(cookie, self._make_cookie(connection))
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
        for session in [peer for peer in self._sessions.values() if not self._has_valid_key(peer)]:
            self._close_session(session)

    def receive(self, datagram: bytes, address: Address, local_ip: str) -> None:
        """See `Port.receive`."""
        handshake = self._handshakes.get(address)
        session = self._sessions.get(address)
        # A ClientHello is a handshake record of epoch 0 whose message has the type 1.
        hello = datagram[0] == _HANDSHAKE and datagram[3:5] + datagram[13:14] == b"\0\0\1"
        known_nonces = [peer.random for peer in (handshake, session) if peer is not None]
        # A ClientHello with a known nonce is a repetition, and starts no new handshake.
        if hello and datagram[_RANDOM] not in known_nonces:
            self._handle_new_client(datagram, address, local_ip)
        elif handshake is not None and datagram[0] != _APPLICATION_DATA:
            handshake.connection.bio_write(datagram)
            self._continue_handshake(handshake)
        elif session is not None:
            session.connection.bio_write(datagram)
            self._deliver_decrypted_messages(session, datagram)
        elif datagram[0] == _APPLICATION_DATA and not self._follow_new_port(
            datagram, address, local_ip
        ):
            reason = "it has no session, as after a restart or a new address: it needs a handshake"
            self._refusals.log_rejection("DTLS", "", Peer(self, address).hostinfo, reason)

    def _follow_new_port(self, datagram: bytes, address: Address, local_ip: str) -> bool:
        """Move the session that can decrypt a record from a new port, which a NAT has given it.

        As with a Connection ID, only a record that is newer than all before moves a session.
        """
        size = len(datagram) - _HEADER_BYTES
        if size not in _TRIED_BYTES or not datagram.startswith(_DATA_HEADER):
            return False
        # The header's last two bytes are the record's length.
        if size != int.from_bytes(datagram[_HEADER_BYTES - 2 : _HEADER_BYTES]):
            return False
        if self._second != (second := int(time.monotonic())):
            self._second = second
            self._tries = 0
        if self._tries >= _TRIES_A_SECOND:
            return False
        sequence = int.from_bytes(datagram[_SEQUENCE])
        neighbours = itertools.islice(reversed(self._by_host.get(address[0], {})), _MAX_NEIGHBOURS)
        older = (neighbour for neighbour in neighbours if neighbour.sequence < sequence)
        self._tries += _MAX_DECRYPTION_TRIES
        for session in heapq.nlargest(
            _MAX_DECRYPTION_TRIES, older, key=lambda neighbour: neighbour.sequence
        ):
            # With CBC OpenSSL ends a session at a record that is not its own.
            if "CBC" in (session.connection.get_cipher_name() or "CBC"):
                continue
            session.connection.bio_write(datagram)
            try:
                session.connection.recv(1, socket.MSG_PEEK)
            except SSL.Error:
                continue
            self._sessions[address] = self._sessions.pop(session.address)
            session.address = address
            session.own = local_ip
            self._deliver_decrypted_messages(session, datagram)
            return True
        return False

    def _make_cookie(self, connection: SSL.Connection) -> bytes:
        return hmac.digest(self._secret, repr(connection.get_app_data()).encode(), "sha256")[:16]

    def _find_key(self, _: Any, identity: Any, buffer: Any, size: int) -> int:
        """Copy the key of `identity` to OpenSSL's `buffer`; return its length, or 0 if unknown."""
        session = self._current
        session.identity = name = self._ffi.string(identity).decode(errors="replace")
        session.key = self._keys.get(name, b"")[:size]
        self._ffi.memmove(buffer, session.key, len(session.key))
        return len(session.key)

    def _has_valid_key(self, session: Session) -> bool:
        return self._keys.get(session.identity or "") == session.key

    def _handle_new_client(self, datagram: bytes, address: Address, local_ip: str) -> None:
        """Keep no state for a client until a cookie proves that it owns its address."""
        session = Session(self, address, local_ip, self._context, datagram[_RANDOM])
        session.connection.bio_write(datagram)
        try:
            session.connection.DTLSv1_listen()
        except SSL.Error:
            session.flush()
            return
        session.connection.set_ciphertext_mtu(_MTU)
        if len(self._handshakes) >= _MAX_HANDSHAKES:
            self._fail(next(iter(self._handshakes.values())), "too many handshakes are under way")
        self._handshakes[address] = session
        if (refreshing := self.refresh_keys()) is None:
            self._answer_hello(session)
        else:
            refreshing.add_done_callback(lambda _: self._answer_hello(session))

    def _answer_hello(self, session: Session) -> None:
        if self._handshakes.get(session.address) is session:
            self._continue_handshake(session)
            self._retransmit(session)

    def _retransmit(self, session: Session) -> None:
        """Retransmit the last DTLS handshake flight whenever due, until the handshake ends."""
        if self._handshakes.get(session.address) is not session:
            return
        waited = time.monotonic() - session.began
        if waited > _HANDSHAKE_SECONDS:
            self._fail(session, "" if session.key else "it did not finish the handshake")
            return
        if session.key and waited > _KEY_SECONDS:  # OpenSSL drops what it cannot decrypt
            self._log_refusal(session, "its handshake does not finish: it probably has another key")
        with contextlib.suppress(SSL.Error):
            session.connection.DTLSv1_handle_timeout()
        session.flush()
        asyncio.get_running_loop().call_later(1.0, self._retransmit, session)

    def _continue_handshake(self, session: Session) -> None:
        """Let OpenSSL process the handshake data received so far, and send its answer."""
        self._current = session
        try:
            session.connection.do_handshake()
        except SSL.WantReadError:
            pass
        except SSL.Error as error:
            self._fail(session, _handshake_failure_reason(session, error))
        else:
            self._establish_session(session)
        session.flush()

    def _log_refusal(self, session: Session, reason: str) -> None:
        self._refusals.log_rejection("DTLS", session.identity or "", session.hostinfo, reason)

    def _fail(self, session: Session, reason: str) -> None:
        del self._handshakes[session.address]
        self._on_handshake(False)
        if reason:
            self._log_refusal(session, reason)

    def _establish_session(self, session: Session) -> None:
        """Accept a finished handshake, and close the sessions that it replaces."""
        if not self._has_valid_key(session):
            self._fail(session, "its key was withdrawn during the handshake")
            return
        del self._handshakes[session.address]
        if session.address in self._sessions:
            self._close_session(self._sessions[session.address])
        for old in list(self._by_identity.get(session.identity, ())):
            if not self._is_registered(old):
                self._close_session(old)
        self._sessions[session.address] = session
        self._by_identity.setdefault(session.identity, set()).add(session)
        self._by_host.setdefault(session.address[0], {})[session] = None
        self._on_handshake(True)

    def _deliver_decrypted_messages(self, session: Session, datagram: bytes) -> None:
        """Pass on the messages in a `datagram` that has already been written to OpenSSL."""
        neighbours = self._by_host[session.address[0]]
        try:
            while True:
                message = session.connection.recv(_MAX_MESSAGE_BYTES)
                session.sequence = max(session.sequence, int.from_bytes(datagram[_SEQUENCE]))
                # Move the session to the end, so that those last heard from come last.
                neighbours[session] = neighbours.pop(session)
                self.deliver(session, message)
        except SSL.WantReadError:
            session.flush()  # our last flight again, if the client has missed it
        except SSL.Error:
            self._close_session(session)

    def _close_session(self, session: Session) -> None:
        host = session.address[0]
        identity = session.identity
        del self._sessions[session.address], self._by_host[host][session]
        self._by_identity[identity].remove(session)
        if not self._by_host[host]:
            del self._by_host[host]
        if not self._by_identity[identity]:
            del self._by_identity[identity]
        session.connection.set_shutdown(SSL.SENT_SHUTDOWN | SSL.RECEIVED_SHUTDOWN)
        self.cancel_requests_to(session)


def _max_fragment_bytes(datagram: bytes) -> int:
    """Return the maximum fragment length in a ServerHello datagram, in bytes (RFC 6066, 4).

    Return 0 if the datagram is no ServerHello or lacks that extension. The datagram is parsed here
    because OpenSSL's Python binding does not expose the value.
    """
    # In a record's header, bytes 3 and 4 are the epoch, and bytes 11 and 12 the length.
    message = datagram[_HEADER_BYTES : _HEADER_BYTES + int.from_bytes(datagram[11:13])]
    if datagram[0] != _HANDSHAKE or datagram[3:5] != b"\0\0" or message[0] != _SERVER_HELLO:
        return 0
    offset = _MESSAGE_HEADER_BYTES + 2 + 32  # after the version and the random bytes
    # Skip the session id with its length, the cipher suite, the compression and the extensions'
    # length.
    offset += 1 + message[offset] + 2 + 1 + 2
    # Each extension has two bytes for its type and two for its length.
    while offset < len(message):
        if int.from_bytes(message[offset : offset + 2]) == _MAX_FRAGMENT_LENGTH:
            # The values 1 to 4 stand for 512 to 4,096 bytes.
            return 256 << message[offset + 4]
        offset += 4 + int.from_bytes(message[offset + 2 : offset + 4])
    return 0


def _handshake_failure_reason(session: Session, error: SSL.Error) -> str:
    if session.identity is None:
        return f"the server takes DTLS 1.2 with a pre-shared key and AES-128; OpenSSL says {error}"
    if not session.key:
        return "no device has this PSK identity: see 'tinymlaas devices add --help'"
    return f"it probably has another key; OpenSSL says {error}"
