"""Reserves ports for servers that cannot choose their own, so that parallel tests never collide."""

from __future__ import annotations

import atexit
import contextlib
import random
import socket
from collections.abc import Iterator

# Above the ports that a farm picks for its services, and below Linux's ephemeral range.
PORTS = range(31_000, 32_768, 2)

_kept = contextlib.ExitStack()
atexit.register(_kept.close)


def reserve_port(candidates: range = PORTS) -> int:
    """Return a port as `reserved_port` does, and keep it for as long as this process lives."""
    return _kept.enter_context(reserved_port(candidates))


@contextlib.contextmanager
def reserved_port(candidates: range = PORTS) -> Iterator[int]:
    """Yield a port that is free for TCP and UDP, as is the next one, which DTLS takes.

    No other test process gets the pair meanwhile, even when its server is restarting. The
    reservation is a socket with an abstract name, which the kernel frees with its process.
    """
    for port in random.SystemRandom().sample(candidates, len(candidates)):
        with socket.socket(socket.AF_UNIX) as reservation:
            try:
                reservation.bind(f"\0tinymlaas-tests/port/{port}")
                _bind_briefly(port)
                _bind_briefly(port + 1)
            except OSError:
                continue
            yield port
            return
    raise RuntimeError(f"no pair of ports is free in {candidates}")


def _bind_briefly(port: int) -> None:
    for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
        with socket.socket(type=kind) as probe:
            probe.bind(("127.0.0.1", port))
