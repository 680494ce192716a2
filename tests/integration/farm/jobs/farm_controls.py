"""Reads a metric of a running farm, and restarts one of its processes."""

from __future__ import annotations

from tests.support.farm import FarmProcess


def metric(part: str, cause: str) -> str:
    return f'tinymlaas_fault{{cause="{cause}",part="{part}"}} 1.0'


def restart(process: FarmProcess) -> None:
    process.terminate()
    process.await_end(60)
    process.start()
