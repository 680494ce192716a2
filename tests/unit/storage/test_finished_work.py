"""Finished work read back, whatever has become of it or whoever has written it."""

from __future__ import annotations

import json

import pytest

from tinymlaas.contract.job.client_messages import JobEnd, JobEnded, JobState
from tinymlaas.contract.job.pool_messages import CompressionOutcome
from tinymlaas.storage import damage, keys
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


def test_record_whose_object_is_missing_is_reported_and_removed(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(damage, "_listener", [None])
    caplog.set_level("WARNING", "tinymlaas")
    reasons: list[str] = []
    damage.count_unusable(reasons.append)
    store = MemoryStore()
    store.put_if_absent(KEY, CompressionOutcome(checking="1" * 64).model_dump_json().encode())
    assert read_finished(store, KEY, CompressionOutcome) is None
    assert store.head(KEY) is None
    assert reasons == ["missing"]
    assert keys.blob("1" * 64).path in caplog.text
