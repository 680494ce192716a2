"""Jobs for which the store keeps failing leave room for the others, and end when it is mended."""

from __future__ import annotations

import threading
from collections.abc import Callable
from datetime import timedelta

import pytest

from tests.support.scheduler.world import START, World, request
from tests.unit.scheduler.farm import Farm, FlakyStore, scheduler
from tinymlaas.contract.job.client_messages import CancelRequested, JobEnded, JobName, JobState
from tinymlaas.contract.job.faults import Cause, Fault, StoreFault
from tinymlaas.contract.wire import parse
from tinymlaas.scheduler import effects as do
from tinymlaas.scheduler.jobs.admission import Policy
from tinymlaas.scheduler.runtime.incoming_messages import MessageMemoryBudget
from tinymlaas.storage import keys
from tinymlaas.storage.keys import Key
from tinymlaas.storage.port import ReplaceRefused, StoreUnavailable

_LIMITS = {"planning": 2, "lookahead": 2}
_STUCK_IDS = [f"stuck-{number}" for number in range(6)]


class PartlyFailingStore(FlakyStore):
    """Raises `error` for the records of the jobs whose id begins with "stuck"."""

    error: Exception | None = None
    fails_reads = True

    def _check(self, key: Key) -> None:
        if self.error is not None and "/stuck-" in key.path:
            raise self.error

    def get(self, key: Key) -> bytes:
        if self.fails_reads:
            self._check(key)
        return super().get(key)

    def put_if_absent(self, key: Key, data: bytes) -> bool:
        self._check(key)
        return super().put_if_absent(key, data)


def cancellation(job_id: str) -> bytes:
    return CancelRequested(id="c", source="t", data=JobName(tenant="a", job_id=job_id)).to_json()


@pytest.mark.parametrize("fails_reads", [False, True])
@pytest.mark.parametrize("error", [StoreFault("denied"), StoreUnavailable("status 500")])
def test_stuck_jobs_do_not_hold_up_others_of_their_tenant(
    error: Exception, fails_reads: bool
) -> None:
    farm = Farm()
    store = farm.store = PartlyFailingStore()
    store.error = error
    store.fails_reads = fails_reads
    with scheduler(farm, **_LIMITS) as core:
        farm.hello()
        for job_id in _STUCK_IDS:
            farm.requests.put(request("a", job_id, model=job_id).to_json())
        farm.until(lambda: len(core) == len(_STUCK_IDS))
        farm.requests.put(request("a", "sound").to_json())
        farm.until(lambda: farm.ends() == {"sound": JobState.DONE})
        store.error = None
        farm.until(lambda: not len(farm.requests))
    assert farm.ends() == dict.fromkeys([*_STUCK_IDS, "sound"], JobState.DONE)
    assert core._term.planning_queue.is_idle()


def test_records_that_cannot_be_read_do_not_hold_up_other_cancelled_requests() -> None:
    farm = Farm()
    store = farm.store = PartlyFailingStore()
    store.error = StoreFault("denied")
    with scheduler(farm):
        for job_id in [*_STUCK_IDS, "sound"]:
            farm.control.put(cancellation(job_id))
            farm.until(lambda: not len(farm.control))
            farm.requests.put(request("a", job_id).to_json())
        farm.until(lambda: farm.ends() == {"sound": JobState.CANCELLED})


def test_dropped_models_come_again_from_a_queue_in_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(MessageMemoryBudget.__init__, "__defaults__", (100_000,))
    farm = Farm()
    working_put = farm.store.put

    def put_unless_of_z(key: Key, data: bytes) -> None:
        if key.path.startswith("tenants/z/"):
            raise StoreFault("denied")
        working_put(key, data)

    farm.store.put = put_unless_of_z
    requests = [request("z", job_id, model=job_id * 5000) for job_id in _STUCK_IDS]
    requests.append(request("a", "sound"))
    with scheduler(farm):
        farm.hello()
        farm.until(lambda: farm.requests._deliver is not None)
        sending = threading.Thread(
            target=lambda: [farm.requests.put(r.to_json()) for r in requests]
        )
        sending.start()
        farm.until(lambda: farm.ends() == {"sound": JobState.DONE})
        farm.store.put = working_put
        farm.until(lambda: not len(farm.requests))
    sending.join()
    assert farm.ends() == dict.fromkeys([*_STUCK_IDS, "sound"], JobState.DONE)


def test_only_the_tenant_with_too_many_stuck_jobs_has_to_wait() -> None:
    world = World(policy=Policy(planned=16, **_LIMITS))
    world.settle()

    def list_planned(tenant: str, count: int) -> list[do.JobKey]:
        """Submit jobs, let the store fail for each that is planned, and return those."""
        planned = []
        for number in range(count):
            world.submit(request(tenant, str(number)))
        while effects := world.core.drain_effects():
            for effect in effects:
                if isinstance(effect, do.ReadOrderFacts):
                    planned.append(effect.key)
                    world.core.set_job_aside(effect.key)
                else:
                    world._do(effect)
        return planned

    assert len(list_planned("a", 20)) == 16 // 4
    assert list_planned("b", 1) == [("b", "0")]


def list_ends(farm: Farm) -> list[JobEnded]:
    bodies = (body for _, body in farm.events.published if b"job.result.v1" in body)
    return [parse(body, JobEnded) for body in bodies]


def refuse_replacing(calls: list[str]) -> Callable[..., bool]:
    def replace(key: Key, old: bytes, new: bytes) -> bool:
        calls.append(key.path)
        fault = Fault(cause=Cause.STORE_REFUSED, summary="the store refuses to replace it")
        raise ReplaceRefused("status 412", fault=fault)

    return replace


def test_a_job_whose_record_cannot_be_replaced_fails_and_may_be_sent_again() -> None:
    farm = Farm()
    calls: list[str] = []
    working_replace = farm.store.replace
    farm.store.replace = refuse_replacing(calls)
    with scheduler(farm):
        farm.hello()
        farm.requests.put(request("a", "1", deadline=START - timedelta(days=9000)).to_json())
        farm.until(lambda: not len(farm.requests))
        farm.requests.put(request("a", "1").to_json())
        farm.until(lambda: not len(farm.requests))
        assert calls == [keys.job_result("a", "1").path]
        farm.store.replace = working_replace
        farm.requests.put(request("a", "1").to_json())
        farm.until(lambda: not len(farm.requests))
    ends = list_ends(farm)
    assert [end.data.state for end in ends] == [JobState.FAILED, JobState.FAILED, JobState.DONE]
    assert ends[1].data.reasons == ("its result cannot be stored: the store refuses to replace it",)
    assert len({end.id for end in ends}) == 3
    assert not farm.requests.dead


def test_a_pools_description_that_cannot_be_replaced_is_given_up() -> None:
    farm = Farm()
    calls: list[str] = []
    farm.store.overwrite(keys.pool_description("cc"), b"outdated")
    farm.store.replace = refuse_replacing(calls)
    with scheduler(farm):
        farm.hello()
        farm.requests.put(request("a", "1").to_json())
        farm.until(lambda: bool(calls) and farm.ends() == {"1": JobState.DONE})
    assert calls == [keys.pool_description("cc").path]
