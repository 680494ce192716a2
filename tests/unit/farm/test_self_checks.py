"""The probes of the store in simulated time: what they cost, and how soon they find a fault."""

from __future__ import annotations

import contextlib
import io
import math
from collections.abc import Callable
from types import SimpleNamespace

import pytest
from botocore.exceptions import ClientError

from tinymlaas.farm import self_checks
from tinymlaas.storage import rights

WORKER = rights.worker_rights("native")


class Ended(BaseException):
    pass


class Process:
    """Runs a process's checks for an hour, against a client that denies `denied` for a while."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.requests: list[float] = []
        self.faulty: list[float] = []  # when a check ended with a fault
        self.denied, self.during = ("", ""), (math.inf, math.inf)
        self.checks = self_checks.SelfChecks()
        self.store = SimpleNamespace(client=self, bucket="b", prefix="")
        monkeypatch.setattr(self_checks, "time", SimpleNamespace(sleep=self.sleep))
        monkeypatch.setattr(self_checks, "threading", SimpleNamespace(Thread=self.thread))

    def thread(self, target: Callable[[], None], **_: object) -> SimpleNamespace:
        self.now = 0.0
        with contextlib.suppress(Ended):
            target()
        return SimpleNamespace(start=lambda: None)

    def sleep(self, seconds: float) -> None:
        if self.checks.faults():
            self.faulty.append(self.now)
        self.now += seconds
        if self.now > 3600:
            raise Ended

    def request(self, verb: str, key: str) -> dict:
        self.requests.append(self.now)
        is_meant = verb == self.denied[0] and key.startswith(self.denied[1])
        if is_meant and self.during[0] <= self.now < self.during[1]:
            answer = {
                "Error": {"Code": "AccessDenied"},
                "ResponseMetadata": {"HTTPStatusCode": 403},
            }
            raise ClientError(answer, verb)
        return {"Body": io.BytesIO()}

    def put_object(self, **asked: str) -> dict:
        return self.request("write", asked["Key"])

    def get_object(self, **asked: str) -> dict:
        return self.request("read", asked["Key"])


@pytest.fixture
def process(monkeypatch: pytest.MonkeyPatch) -> Process:
    return Process(monkeypatch)


def test_a_farm_with_seven_workers_probes_at_most_nine_times_a_minute(process: Process) -> None:
    process.checks.add_store_space_check(process.store)
    for role in (rights.scheduler_rights(), *[rights.for_prepare_pool()] * 2, *[WORKER] * 5):
        process.checks.add_store_access_check(process.store, role)
    assert 0 < sum(at > 0 for at in process.requests) / 60 <= 9
    assert not process.faulty


@pytest.mark.parametrize("verb", ["read", "write"])
@pytest.mark.parametrize(
    ("folder", "seconds"),
    [("", 120), *((each.removesuffix("*"), 600) for each in WORKER.write if each != ".probe/*")],
)
@pytest.mark.parametrize("since", [0, 1, 250])
def test_a_fault_is_found_and_stays_until_it_is_mended(
    process: Process, verb: str, folder: str, seconds: int, since: int
) -> None:
    process.denied, process.during = (verb, folder), (since, 2000)
    process.checks.add_store_access_check(process.store, WORKER)
    assert process.faulty[0] <= (since + seconds if since else 0)
    assert process.faulty == list(range(int(process.faulty[0]), 2000, 10))
