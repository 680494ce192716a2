"""Ways to the device server: a UDP socket, DTLS over it, and a relay for devices."""

from __future__ import annotations

import contextlib
import select
import socket
import threading
import time
from collections.abc import Callable, Iterator

from cryptography.hazmat.bindings.openssl.binding import Binding
from OpenSSL import SSL


class Line:
    """A UDP socket to a port of this machine."""

    def __init__(self, port: int) -> None:
        self.socket = socket.socket(type=socket.SOCK_DGRAM)
        self.socket.connect(("127.0.0.1", port))

    def send(self, data: bytes) -> None:
        with contextlib.suppress(ConnectionRefusedError):  # the server is being restarted
            self.socket.send(data)

    def receive(self, seconds: float) -> bytes:
        """Return a datagram; nothing if none comes."""
        with contextlib.suppress(ConnectionRefusedError):
            if select.select([self.socket], [], [], seconds)[0]:
                return self.socket.recv(4096)
        return b""


class SecureLine(Line):
    """DTLS with a pre-shared key."""

    def shake(
        self, name: str, key: str, cipher: str = "CCM8", seconds: float = 60, lose: int = 0
    ) -> bool:
        """Make a new session, though the server's datagram number `lose` is lost."""
        binding, context = Binding(), SSL.Context(SSL.DTLS_CLIENT_METHOD)
        install = binding.lib.SSL_CTX_set_psk_client_callback

        @binding.ffi.callback(binding.ffi.typeof(install).args[1])
        def give(ssl, hint, identity, identity_size, secret, secret_size):
            binding.ffi.memmove(identity, name.encode() + b"\0", len(name) + 1)
            binding.ffi.memmove(secret, bytes.fromhex(key), len(key) // 2)
            return len(key) // 2

        install(context._context, give)
        context.set_cipher_list(f"PSK-AES128-{cipher}:@SECLEVEL=0".encode())
        self.session = SSL.Connection(context)
        self.session.set_connect_state()
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            try:
                self.session.do_handshake()
                return True
            except SSL.WantReadError:
                self.session.DTLSv1_handle_timeout()
                self._flush()
            except SSL.Error:
                return False
            if (data := super().receive(0.2)) and (lose := lose - 1):
                self.session.bio_write(data)
        return False

    def send(self, data: bytes) -> None:
        self.session.send(data)
        self._flush()

    def receive(self, seconds: float) -> bytes:
        while data := super().receive(seconds):
            self.session.bio_write(data)
            with contextlib.suppress(SSL.WantReadError):
                return self.session.recv(4096)
        return b""

    def _flush(self) -> None:
        with contextlib.suppress(SSL.WantReadError):
            super().send(self.session.bio_read(4096))


@contextlib.contextmanager
def pumping(sources: dict[socket.socket, Callable[[], None]]) -> Iterator[None]:
    """Call each function, on a thread, whenever its socket can be read."""
    ended = threading.Event()

    def pump() -> None:
        while not ended.is_set():
            for ready in select.select(list(sources), [], [], 0.1)[0]:
                sources[ready]()

    thread = threading.Thread(target=pump, daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


@contextlib.contextmanager
def relay(line: Line, passes: Callable[[bytes], bool] = lambda _: True) -> Iterator[int]:
    """Yield a port by which one device uses `line`; it gets the datagrams that `passes` allows."""
    with socket.socket(type=socket.SOCK_DGRAM) as near:
        near.bind(("127.0.0.1", 0))
        device = []

        def up() -> None:
            data, address = near.recvfrom(4096)
            device[:] = [address]
            line.send(data)

        def down() -> None:
            if (data := line.receive(0)) and passes(data):
                near.sendto(data, device[0])

        with pumping({near: up, line.socket: down}):
            yield near.getsockname()[1]
