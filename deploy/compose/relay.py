"""Passes TCP connections on to a Unix socket: ``python relay.py PORT SOCKET``.

It runs in a container of the Compose file, with the standard library alone.
"""

from __future__ import annotations

import asyncio
import contextlib
import signal
import sys
from functools import partial

_CHUNK_BYTES = 1 << 18


async def relay(
    path: str, client_reader: asyncio.StreamReader, client_writer: asyncio.StreamWriter
) -> None:
    """Copy bytes between a client and the socket `path`, until both have finished."""
    with contextlib.closing(client_writer), contextlib.suppress(OSError):
        server_reader, server_writer = await asyncio.open_unix_connection(path)
        with contextlib.closing(server_writer):
            await asyncio.gather(
                _copy(client_reader, server_writer), _copy(server_reader, client_writer)
            )


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while chunk := await reader.read(_CHUNK_BYTES):
        writer.write(chunk)
        await writer.drain()
    writer.write_eof()


async def _serve(port: int, path: str) -> None:
    stop = asyncio.Event()
    # The first process of a container gets no default action for a signal.
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    server = await asyncio.start_server(partial(relay, path), port=port)
    await stop.wait()
    server.close()


if __name__ == "__main__":
    asyncio.run(_serve(int(sys.argv[1]), sys.argv[2]))
