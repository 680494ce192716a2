"""One tenant's uploads hold up no other tenant."""

from __future__ import annotations

import threading
from functools import partial

from tests.support.scheduler.world import request
from tests.unit.scheduler.farm import Farm, FlakyStore, scheduler
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.scheduler.runtime.fair_threads import FairThreads
from tinymlaas.storage.keys import Key


class GatedStore(FlakyStore):
    """Lets an upload of the tenant ``crowd`` end for each release of `gate`."""

    def __init__(self) -> None:
        super().__init__()
        self.gate = threading.Semaphore(0)

    def put(self, key: Key, data: bytes) -> None:
        if key.path.startswith("tenants/crowd/blobs/"):
            assert self.gate.acquire(timeout=120)
        super().put(key, data)


def test_a_job_with_a_new_model_passes_another_tenants_uploads() -> None:
    farm = Farm()
    store = farm.store = GatedStore()
    farm.hello()
    for number in range(100):  # they all wait when the scheduler starts, as after a takeover
        farm.requests.put(request("crowd", f"c{number}", model=f"m{number}").to_json())
    farm.requests.put(request("single", "one").to_json())
    with scheduler(farm):
        try:
            farm.until(lambda: farm.ends().get("one") is JobState.DONE)
        finally:
            store.gate.release(100)


def test_tenants_take_turns_by_their_weights() -> None:
    threads = FairThreads(1, "test", lambda tenant: 2.0 if tenant == "b" else 1.0)
    queued = threading.Event()
    served: list[str] = []
    threads.submit("first", 0, queued.wait)
    for tenant in "a" * 20 + "b" * 20:
        threads.submit(tenant, 0, partial(served.append, tenant))
    queued.set()
    Farm().until(lambda: len(served) == 40)
    threads.shutdown()
    assert served[:15].count("b") == 10
