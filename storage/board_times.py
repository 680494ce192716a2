"""Caches timings from real boards, so that no module is timed twice in the same conditions."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable

from pydantic import ValidationError

from tinymlaas.contract.digest import digest_of
from tinymlaas.contract.module.board_times import BoardTime, TimingConditions
from tinymlaas.contract.wire import parse_stored
from tinymlaas.storage import keys
from tinymlaas.storage.finished_work import read_finished
from tinymlaas.storage.port import ObjectDamaged, ObjectNotFound, ObjectStore

_MAX_RECORD_BYTES = 1 << 16


def _board_time_key(pool: str, module: str, conditions: TimingConditions) -> keys.Key:
    """Return the store key of a module's board timing.

    It lies under the pool's ``accuracies/`` prefix, which all releases know and clean up.
    """
    # `place` says where on the board the module's code runs.
    facts = [module, conditions.board, conditions.clock_hz, conditions.place]
    return keys.accuracy(pool, digest_of({"on_board": facts}))


def read_board_times(
    store: ObjectStore, pool: str, modules: Iterable[str], conditions: TimingConditions
) -> dict[str, BoardTime]:
    """Return the board timings that `pool` has stored for `modules`, by module digest.

    Raises:
        StoreError: the store does not answer.
    """
    board_times = {}
    for module in modules:
        key = _board_time_key(pool, module, conditions)
        with contextlib.suppress(ObjectNotFound, ObjectDamaged, ValidationError):
            if (info := store.head(key)) is not None and info.size <= _MAX_RECORD_BYTES:
                board_times[module] = parse_stored(store.get(key), BoardTime)
    return board_times


def store_board_time(
    store: ObjectStore, pool: str, module: str, board_time: BoardTime
) -> BoardTime:
    """Store a measurement and return it, or the one that another board has stored meanwhile.

    Raises:
        StoreError: the store does not answer.
    """
    key = _board_time_key(pool, module, board_time)
    if (earlier := read_finished(store, key, BoardTime)) is not None:  # removes a damaged one
        return earlier
    store.put_if_absent(key, board_time.model_dump_json().encode())
    return board_time
