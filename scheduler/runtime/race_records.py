"""Reads and writes how candidates ranked in past jobs; see `rules.race_history`.

One job's comparison of candidates is a *race*. Each kind of core has 256 *slots* for races in the
store, and a model's digest selects the slot.
"""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

from pydantic import ValidationError

from tinymlaas.contract.results.history import RaceRecord
from tinymlaas.contract.wire import parse_stored
from tinymlaas.scheduler.rules.race_history import merge_race_records
from tinymlaas.storage import keys
from tinymlaas.storage.port import ObjectDamaged, ObjectNotFound, ObjectStore


def read_race_records(core: str, store: ObjectStore, threads: int = 1) -> list[RaceRecord]:
    """Return the stored candidate comparisons for one kind of CPU core, at most 256."""
    record_infos = store.list(keys.races_prefix(core))
    with ThreadPoolExecutor(threads) as pool:
        records = (pool.map if threads > 1 else map)(
            lambda x: _read_race_record(x.key, store), record_infos
        )
        return [record for record in records if record is not None]


def store_race_record(
    core: str, record: RaceRecord, store: ObjectStore, is_new: bool = False
) -> None:
    """Store a candidate comparison in its model's slot, merged with the record already there.

    If the model `is_new`, the slot is not read. That may lose the record of a simultaneous job
    with the same model, which only affects the order of later builds.
    """
    key = keys.race_record_key(core, record.model_digest)
    old = None if is_new else _read_race_record(key, store)
    if old is not None:
        record = merge_race_records(old, record)
    if old == record:
        return
    store.overwrite(key, record.model_dump_json().encode())


def _read_race_record(key: keys.Key, store: ObjectStore) -> RaceRecord | None:
    try:
        return parse_stored(store.get(key), RaceRecord)
    except (ObjectNotFound, ObjectDamaged, ValidationError):
        return None
