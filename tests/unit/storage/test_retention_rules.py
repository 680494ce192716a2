"""Which objects keep which others from a sweep, and in what order it removes the rest."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest

from tests.support.storage.stored_modules import keys_in, store_module
from tests.unit.storage.derived_records import Derived
from tinymlaas.contract.digest import sha256
from tinymlaas.storage import keys
from tinymlaas.storage.finished_work import write_derived_record
from tinymlaas.storage.keys import HistorySegment, Key
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.storage.pins import PinStore
from tinymlaas.storage.retention import sweep

NOW, MONTH = datetime(2030, 1, 1, tzinfo=UTC), timedelta(days=30)
DIGEST, BLOB = sha256(b"blob"), keys.blob_of(b"blob")
SEGMENT = HistorySegment(int(NOW.timestamp() * 1e6), 0, 1)


class Store(MemoryStore):
    """All that is written to it is long expired, unless `add` gives its age."""

    def __init__(self) -> None:
        super().__init__()
        self.deleted: list[Key] = []

    def _store_object(self, key: Key, data: bytes) -> None:
        super()._store_object(key, data)
        self._written[key] = NOW - 9 * MONTH

    def add(self, key: Key, data: bytes = b"{}", age: timedelta = 9 * MONTH) -> Key:
        self.put_if_absent(key, data)
        self._written[key] = NOW - age
        return key

    def delete(self, key: Key) -> bool:
        self.deleted.append(key)
        return super().delete(key)

    def sweep(self, *, dry_run: bool = False) -> tuple[Key, ...]:
        return sweep(self, MONTH, NOW, dry_run=dry_run).removed


@pytest.fixture
def store() -> Store:
    return Store()


@pytest.mark.parametrize("dry_run", [True, False])
@pytest.mark.parametrize("key", [BLOB, Key(f"webhooks/a.deliveries/{0:016}/{0:018}.{0:08}.json")])
def test_an_object_is_kept_up_to_the_age_that_is_given(store: Store, key: Key, dry_run) -> None:
    store.add(key, b"blob", MONTH)
    assert store.sweep(dry_run=dry_run) == ()
    store.add(key, b"blob", MONTH + timedelta(seconds=1))
    assert store.sweep(dry_run=dry_run) == (key,)


def test_each_tenant_keeps_its_latest_usage(store: Store) -> None:
    ledgers = [store.add(keys.usage_ledger_key(*each)) for each in (("a", 1), ("a", 2), ("b", 1))]
    assert store.sweep() == (ledgers[0],)


@pytest.mark.parametrize(
    ("naming", "keeps"),
    [
        (keys.job_result("a", "1"), True),
        (keys.pool_description("cc"), False),
        (keys.usage_ledger_key("a", 1), False),
        (keys.history_segment("a", "all", SEGMENT, "0" * 64), False),
    ],
)
def test_records_keep_what_they_name_but_lists_do_not(store: Store, naming: Key, keeps) -> None:
    store.add(BLOB, b"blob")
    store.add(naming, DIGEST.encode(), timedelta())
    assert store.sweep() == (() if keeps else (BLOB,))


def test_a_document_keeps_the_object_whose_digest_is_in_its_key(store: Store) -> None:
    store.add(BLOB, b"blob")
    store.add(keys.model_summary(DIGEST, "v1"), age=timedelta())
    assert store.sweep() == ()


def test_a_job_whose_id_looks_like_a_digest_is_not_kept_by_that_object(store: Store) -> None:
    store.add(BLOB, b"blob", timedelta())
    record = store.add(keys.job_result("a", DIGEST))
    assert store.sweep() == (record,)


@pytest.mark.parametrize(("hours", "running"), [(5.9, True), (6, False)])
def test_an_upload_keeps_what_was_made_of_it_for_six_hours(store: Store, hours, running) -> None:
    results = {}
    for model in (b"blob", b"other"):
        results[model] = keys.quantisation_outcome(sha256(b"quantise " + model))
        made = Derived(model_digest=sha256(b"int8 " + model))
        write_derived_record(store, results[model], made, sha256(model))
    record = store.add(keys.job_result("a", "1"), DIGEST.encode())
    store.add(keys.tenant_blob("a", DIGEST), b"blob", timedelta(hours=hours))
    assert set(store.sweep()) == {record, results[b"other"], *[results[b"blob"]] * (not running)}


def test_a_recent_model_that_is_no_upload_does_not_keep_its_modules(store: Store) -> None:
    module = store_module(store, "blob", None)
    store.add(BLOB, b"blob", timedelta())
    assert set(store.sweep()) == module.evidence - {BLOB}


def test_objects_are_removed_before_those_that_they_refer_to(store: Store) -> None:
    module = store_module(store, "blob", None)
    outcome = next(key for key in module.evidence if key.path.startswith("actions/"))
    envelope = next(filter(keys.signer_of, module.evidence))
    for order in (store.sweep(dry_run=True), store.sweep(), store.deleted):
        assert (order[0], order[1], order[-1]) == (outcome, envelope, BLOB)
        assert set(order) == module.evidence


def test_a_pin_that_comes_during_a_sweep_keeps_all_files_of_a_module_or_none() -> None:
    class Pinning(Store):
        def delete(self, key: Key) -> bool:
            if keys.module_of(key):
                for each in modules:
                    PinStore(self, "acme").add(each.digest, None, "")
            return super().delete(key)

    store = Pinning()
    modules = sorted((store_module(store, name) for name in "ab"), key=lambda each: each.digest)
    store.sweep()
    first = set(filter(keys.tenant_of, modules[0].evidence))
    assert first.isdisjoint(keys_in(store))
    assert {key for key in modules[1].evidence if keys.module_of(key)} <= keys_in(store)


def test_a_store_that_deletes_in_batches_loses_all_expired_objects() -> None:
    class Batching(Store):
        def delete_all(self, doomed: list[Key]) -> None:
            sizes.extend([len(doomed)] * bool(doomed))
            for key in doomed:
                self.delete(key)

    store, sizes = Batching(), []
    for number in range(520):
        store.add(keys.job_result("a", str(number)))
    store.sweep()
    assert (sizes, keys_in(store)) == ([250, 250, 20], set())


def test_a_firmware_among_a_fleets_images_keeps_no_module(store: Store) -> None:
    module = store_module(store, "net")
    store.add(Key(f"fleets/acme/images/{DIGEST}.tmi"), b"blob")
    assert set(store.sweep()) == {*module.evidence, module.record}
