"""A stored result is reused only while the store has every object that it names."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from tests.support.scheduler.training_farm import TRAINED
from tinymlaas.contract.base import Model
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.job.unpacking import UnpackedFile
from tinymlaas.storage import keys
from tinymlaas.storage.finished_work import CachedWork
from tinymlaas.storage.memory import MemoryStore

KEY = keys.quantisation_outcome("0" * 64)
TRAINING = TRAINED.model_copy(update={"model": sha256(b"model"), "samples": sha256(b"samples")})
UNPACKED = UnpackedFile(digest=sha256(b"model"))


@pytest.mark.parametrize(
    ("result", "lost"), [(TRAINING, b"model"), (TRAINING, b"samples"), (UNPACKED, b"model")]
)
def test_work_is_done_again_if_one_of_its_objects_is_lost(result: Model, lost: bytes) -> None:
    store = MemoryStore()
    compute = Mock(return_value=result)
    for data in (b"model", b"samples"):
        store.put(keys.blob_of(data), data)
    for _ in range(2):
        CachedWork(KEY, type(result), compute).load_or_compute(store)
    assert compute.call_count == 1
    store.delete(keys.blob_of(lost))
    CachedWork(KEY, type(result), compute).load_or_compute(store)
    assert compute.call_count == 2
