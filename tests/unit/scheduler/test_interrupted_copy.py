"""A scheduler may lose the store at any point while it copies a module to its tenant."""

from __future__ import annotations

import pytest

from tests.unit.scheduler.finishing_farm import ARCHIVE, FILES, IMAGE, RESULT
from tinymlaas.scheduler.runtime.finisher import StoreWriter
from tinymlaas.storage import keys
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.storage.port import StoreUnavailable


@pytest.mark.parametrize("failing", FILES, ids=FILES.values())
def test_incomplete_copy_has_no_archive_and_no_record(
    monkeypatch: pytest.MonkeyPatch, failing: keys.Key
) -> None:
    store = MemoryStore()
    overwrite = store.overwrite
    for key, data in FILES.items():
        overwrite(key, data)

    def write_or_fail(key: keys.Key, data: bytes) -> None:
        if key == keys.tenant_copy("a", failing):
            raise StoreUnavailable("the store is away")
        overwrite(key, data)

    finisher = StoreWriter(store, lambda *_: IMAGE.sha256)
    monkeypatch.setattr(store, "overwrite", write_or_fail)
    with pytest.raises(StoreUnavailable):
        finisher.perform(RESULT)
    assert store.head(keys.tenant_copy("a", ARCHIVE)) is None
    assert store.head(keys.job_result("a", "1")) is None
    monkeypatch.setattr(store, "overwrite", overwrite)
    assert finisher.perform(RESULT).written
    assert {key: store.get(keys.tenant_copy("a", key)) for key in FILES} == FILES
