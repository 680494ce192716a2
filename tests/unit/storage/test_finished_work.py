"""Finished work read back, whatever has become of it or whoever has written it."""

from __future__ import annotations

import json

import pytest

from tinymlaas.contract.job.client_messages import JobEnd, JobEnded, JobState
from tinymlaas.storage import keys
from tinymlaas.storage.finished_work import read_finished
from tinymlaas.storage.memory import MemoryStore

KEY = keys.job_result("a", "job")
END = JobEnded(id="1", source="s", data=JobEnd(tenant="a", job_id="job", state=JobState.DONE))


def test_fields_of_a_newer_version_are_ignored() -> None:
    store = MemoryStore()
    written = json.loads(END.to_json())
    written["data"]["energy"] = {"microjoules": 3}
    store.put_if_absent(KEY, json.dumps(written).encode())
    assert read_finished(store, KEY, JobEnded) == END


@pytest.mark.parametrize(
    ("data", "stays"),
    [
        (b'{"id": "1", "data": {"state": "frozen"}}', True),  # a state that only newer ones know
        (END.to_json()[:-5], False),
        (b"", False),
        (b"\xff\xfe", False),
        (b"[]", False),
    ],
)
def test_record_is_removed_only_if_no_version_can_read_it(data: bytes, stays: bool) -> None:
    store = MemoryStore()
    store.put_if_absent(KEY, data)
    assert read_finished(store, KEY, JobEnded) is None
    assert (store.head(KEY) is not None) == stays


def test_record_whose_object_is_missing_is_removed() -> None:
    store = MemoryStore()
    store.put_if_absent(KEY, END.to_json())
    about = keys.blob_of(b"module")
    assert read_finished(store, KEY, JobEnded, lambda _: [about]) is None
    assert store.head(KEY) is None
