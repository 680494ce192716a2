"""Checks that a private farm's disk has room for its servers, which would otherwise only hang."""

from __future__ import annotations

import shutil
from pathlib import Path

from tinymlaas.contract.errors import Failure
from tinymlaas.contract.quoting import quote_argument

_MIB = 1 << 20
_MAX_RESERVE_BYTES = 1 << 30  # as in `seaweedfs_keeper.sh`
_MAX_BROKER_BYTES = 64 * _MIB


def reserve_bytes(disk_bytes: int) -> int:
    """Return the free room within which the store takes no new objects."""
    return min(disk_bytes // 10, _MAX_RESERVE_BYTES)


def broker_bytes(disk_bytes: int) -> int:
    """Return the size of RabbitMQ's write-ahead log, and the free room that it needs for messages.

    Both together fit into the store's reserve.
    """
    return min(reserve_bytes(disk_bytes) // 4, _MAX_BROKER_BYTES)


def check_room(state: Path, *, is_new: bool, ballast_bytes: int = 0) -> None:
    """Check that a farm can start in the folder `state`, which need not exist.

    A new farm must write into its store. Any other starts within the reserve too, so that its
    operator can make room. The store is about to give up its `ballast_bytes` if it must.

    Raises:
        Failure: the disk has too little room.
    """
    disk = shutil.disk_usage(next(path for path in (state, *state.parents) if path.exists()))
    needed_bytes = broker_bytes(disk.total) + _MIB
    if is_new:
        needed_bytes += reserve_bytes(disk.total)
    if disk.free + ballast_bytes < needed_bytes:
        farm, other_way = (
            ("a new farm", "name a folder on another disk")
            if is_new
            else ("this farm", "move that folder to another disk")
        )
        raise Failure(
            f"--state {quote_argument(str(state))}: its disk has {disk.free // _MIB:,} MiB free, "
            f"and {farm} needs {-(-needed_bytes // _MIB):,} MiB. Make room there, or {other_way}"
        )
