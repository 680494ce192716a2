"""Passes TCP connections on: ``python relay.py PORT TARGET [PORT TARGET]…``.

A target is the path of a Unix socket, or ``HOST:PORT``.
This program runs in a container of the Compose file, with the standard library alone.
"""

from __future__ import annotations

import os
import signal
import sys

# The first process of a container gets no default action for a signal, and asyncio loads slowly.
if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))

import asyncio
import contextlib
from collections.abc import Mapping
from functools import partial

_CHUNK_BYTES = 1 << 18


async def relay(
    target: str, client_reader: asyncio.StreamReader, client_writer: asyncio.StreamWriter
) -> None:
    """Copy bytes between a client and `target`, until both have finished."""
    with contextlib.closing(client_writer), contextlib.suppress(OSError):
        server_reader, server_writer = await _connect(target)
        with contextlib.closing(server_writer):
            await asyncio.gather(
                _copy(client_reader, server_writer), _copy(server_reader, client_writer)
            )


async def _connect(target: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    host, colon, port = target.partition(":")
    if colon:
        return await asyncio.open_connection(host, int(port))
    return await asyncio.open_unix_connection(target)


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while chunk := await reader.read(_CHUNK_BYTES):
        writer.write(chunk)
        await writer.drain()
    writer.write_eof()


async def _serve(targets: Mapping[int, str]) -> None:
    servers = [
        await asyncio.start_server(partial(relay, target), port=port)
        for port, target in targets.items()
    ]
    await asyncio.gather(*(server.serve_forever() for server in servers))


if __name__ == "__main__":
    asyncio.run(_serve(dict(zip(map(int, sys.argv[1::2]), sys.argv[2::2], strict=True))))
