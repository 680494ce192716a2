"""Work on many objects at once."""

from __future__ import annotations

import threading
import time

import pytest

from tinymlaas.contract.errors import StoreError
from tinymlaas.contract.progress import Progress
from tinymlaas.storage import bulk, keys
from tinymlaas.storage.bulk import BulkWork

RECORDS = [keys.job_result("a", str(number)) for number in range(1000)]


class Lines(Progress, list[str]):
    def stage(self, who: str, what: str) -> None:
        self.append(f"{who}: {what}")


def test_results_come_in_order_and_only_a_long_step_shows_progress(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for seconds, last_lines in ((3600, []), (0, ["gc: read 1,000 of 1,000 objects"])):
        monkeypatch.setattr(bulk, "_REPORT_SECONDS", seconds)
        lines = Lines()
        paths = BulkWork("gc", lines).map("read", lambda key: key.path, RECORDS)
        assert list(paths) == [(key, key.path) for key in RECORDS]
        assert lines[-1:] == last_lines


def test_at_most_four_large_objects_are_in_memory() -> None:
    room = threading.Semaphore(4)

    def has_room(_: keys.Key) -> bool:
        is_admitted = room.acquire(blocking=False)
        time.sleep(0.002)
        room.release()
        return is_admitted

    assert all(dict(BulkWork().map("read", has_room, RECORDS[:40], lambda _: True)).values())


def test_an_error_ends_the_work() -> None:
    begun = []

    def fail(key: keys.Key) -> None:
        begun.append(key)
        raise StoreError("away")

    with pytest.raises(StoreError):
        list(BulkWork().map("read", fail, RECORDS))
    assert len(begun) < len(RECORDS) / 2
