"""One process loses the store or the broker beside a healthy peer, or all lose the store."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator

import pytest
import requests

from tests.integration.farm.chaos.cut_links import (
    ROLES,
    SERVICES,
    STATUS_TOKEN,
    RelayedFarm,
    relayed_farm,
)
from tests.support.farm import FarmProcess
from tests.support.farms.measuring.load import metric_total
from tests.support.relay import CUTS

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def shared_farm(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RelayedFarm]:
    with relayed_farm(tmp_path_factory.mktemp("cut")) as made:
        yield made


@pytest.fixture
def rig(shared_farm: RelayedFarm) -> Iterator[RelayedFarm]:
    yield shared_farm
    shared_farm.mend()


def read_status_page(scheduler: FarmProcess) -> str:
    with requests.Session() as session:
        session.trust_env = False
        session.headers["Authorization"] = f"Bearer {STATUS_TOKEN}"
        return session.get(scheduler.url, timeout=60).text


@pytest.mark.pairwise
@pytest.mark.parametrize("how", CUTS)
@pytest.mark.parametrize("role", ROLES)
@pytest.mark.parametrize("service", SERVICES)
def test_a_peer_does_the_work_until_the_link_is_mended(
    rig: RelayedFarm, role: str, service: str, how: str
) -> None:
    sick = rig.find(role)
    rig.relays[sick, service].cut(how)
    jobs = rig.submit_jobs()
    rig.await_done(jobs)
    sick.await_page("/readyz", "cut off" if service == "store" else "RabbitMQ", status=503)
    if service == "store":
        assert metric_total(sick, "tinymlaas_store_cut_off") == 1
    else:
        sick.await_page("/metrics", 'tinymlaas_broker_connected{link="publisher"} 0')
    line = rf"[/-]{sick.pid}\S* cannot reach {'the store' if service == 'store' else 'RabbitMQ'}"
    rig.desk.until(lambda: bool(re.search(line, read_status_page(rig.find("scheduler")))))

    rig.mend()
    work = "tinymlaas_worker_tasks_total" if role == "worker" else "tinymlaas_finisher_work_total"
    before = metric_total(sick, work)

    def works_again() -> bool:
        rig.await_done(rig.submit_jobs())
        return metric_total(sick, work) > before

    rig.desk.until(works_again)
    assert [len(rig.desk.final_events[job]) for job in jobs] == [1, 1]


def test_a_running_build_moves_when_its_worker_is_cut_off(rig: RelayedFarm) -> None:
    with rig.stub.holding("held"):
        job = rig.desk.submit(rig.stub.order("a", "held"))
        rig.desk.until(lambda: "held" in rig.stub.begun())
        (busy,) = (x for x in rig.farm.workers["stub"] if x.get("/readyz")[1].startswith("busy"))
        rig.relays[busy, "store"].cut("silence")
    rig.await_done([job])
    assert "is cut off from the store" in busy.log.read_text()


def test_nobody_steps_down_while_nobody_has_the_store(rig: RelayedFarm) -> None:
    active = rig.find("scheduler")
    locks = metric_total(active, "tinymlaas_broker_connections_total", link="control")
    relayed = [process for process, service in rig.relays if service == "store"]
    with rig.stub.holding("all"):
        jobs = [rig.desk.submit(rig.stub.order("a", "all"))]
        rig.desk.until(lambda: "all" in rig.stub.begun())
        for process in relayed:
            rig.relays[process, "store"].cut("silence")
    jobs += rig.submit_jobs()
    for process in relayed:
        process.await_page("/readyz", "the store, which does not answer")
    for _ in range(10):
        assert [process.get("/readyz")[0] for process in relayed] == [200] * 4
        time.sleep(1)
    rig.mend()
    rig.await_done(jobs)
    assert metric_total(active, "tinymlaas_broker_connections_total", link="control") == locks
