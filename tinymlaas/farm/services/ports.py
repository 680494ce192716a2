"""Finds free ports for servers that cannot choose their own."""

from __future__ import annotations

import contextlib
import random
import socket
from collections.abc import Iterable
from pathlib import Path

from tinymlaas.contract.errors import RetryableFailure

COMPANION = 10_000  # SeaweedFS listens for gRPC that much above each of its ports
# These ports and their companions are below the range that Linux uses for outgoing connections.
_RANGE = range(11_000, 21_000)
_TRIES = 500
_HOST = "127.0.0.1"


def is_free(port: int) -> bool:
    """Return whether a server could listen on `port` of 127.0.0.1."""
    with contextlib.closing(socket.socket()) as probe:
        # As servers do: connections of a server that has just ended do not keep its port busy.
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((_HOST, port))
        except OSError:
            return False
    return True


def are_free(ports: tuple[int, ...], *, companions: bool = False) -> bool:
    """Return whether all `ports` are free, and with `companions` those 10,000 above them too."""
    above = tuple(port + COMPANION for port in ports) if companions else ()
    return all(map(is_free, (*ports, *above)))


def find_free_ports(count: int, *, companions: bool = False) -> tuple[int, ...]:
    """Return `count` different random ports that are free now.

    The caller must be ready to try again: another process may take them first.

    Raises:
        RetryableFailure: there are none.
    """
    source = random.SystemRandom()
    for _ in range(_TRIES):
        ports = tuple(source.sample(_RANGE, count))
        if are_free(ports, companions=companions):
            return ports
    raise RetryableFailure(
        f"no {count} free ports were found between 11000 and 21000 for the farm's servers. Stop "
        "other servers, and try again"
    )


def reuse_or_pick_port(path: Path) -> int:
    """Return the port saved at `path` if it is still free; otherwise save and return a free one.

    That way bookmarks and scrapers find a server again after a restart.

    Raises:
        RetryableFailure: there is none.
    """
    with contextlib.suppress(OSError, ValueError):
        port = int(path.read_text())
        if port in _RANGE and is_free(port):
            return port
    (port,) = find_free_ports(1)
    with contextlib.suppress(OSError):  # the next start then gets another port
        path.write_text(f"{port}\n")
    return port


def reuse_or_pick_udp_ports(path: Path, preferred: int, other_files: Iterable[Path]) -> int:
    """Return the first of a device server's two consecutive UDP ports, saved at `path`.

    A kept port stays even if it is in use, since devices know it. A new one is `preferred` if that
    is free and in none of the `other_files`.
    """
    with contextlib.suppress(OSError, ValueError):
        return int(path.read_text())
    reserved_ports = {port_file.read_text(errors="replace").strip() for port_file in other_files}
    candidates = (preferred, *random.SystemRandom().sample(_RANGE[::2], _TRIES))
    free = (
        candidate
        for candidate in candidates
        if str(candidate) not in reserved_ports and _is_udp_free(candidate, candidate + 1)
    )
    port = next(free, preferred)
    with contextlib.suppress(OSError):
        path.write_text(f"{port}\n")
    return port


def _is_udp_free(*ports: int) -> bool:
    try:
        for port in ports:
            with socket.socket(type=socket.SOCK_DGRAM) as probe:
                probe.bind((_HOST, port))
    except OSError:
        return False
    return True
