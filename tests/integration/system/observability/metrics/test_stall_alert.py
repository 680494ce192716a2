"""A real Prometheus scrapes a real farm and RabbitMQ 4.2, and pages only if the farm stalls.

The rules' times are divided by `SPEED`; STALL_SPEED=1 runs them as shipped, in half an hour.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from tests.integration.cluster.conftest import install_rabbitmq
from tests.integration.farm.jobs.desk import Desk
from tests.integration.system.observability.metrics.conftest import await_scrapes, list_targets
from tests.integration.system.observability.metrics.faster import write
from tests.integration.system.observability.metrics.named_relay import NamedRelay
from tests.integration.system.observability.metrics.server import Prometheus
from tests.support.farm import farm
from tests.support.observability.metrics.shipped import panels
from tests.support.shipped_broker import ShippedBroker
from tests.support.stub_compiler import Stub, install
from tinymlaas.broker.connection import connect

pytestmark = pytest.mark.slow

SPEED = int(os.environ.get("STALL_SPEED", "10"))
FIVE_MINUTES = 300 / SPEED
STALLED = 'ALERTS{alertname="TinymlaasFarmStalled", alertstate="firing", severity="critical"}'
PANEL_METRICS = ("rabbitmq", "tinymlaas_tasks_lost", "tinymlaas_tasks_doubled")


@dataclass(frozen=True)
class Site:
    """A farm, its broker, and the Prometheus that watches both."""

    desk: Desk
    stub: Stub
    relay: NamedRelay  # between the schedulers and RabbitMQ
    prometheus: Prometheus

    def submit(self, name: str, **options: str) -> str:
        return self.desk.submit(self.stub.order("acme", name, **options), job=name)

    def query_sum(self, expr: str) -> float:
        return sum(sum(each.values) for each in self.prometheus.now(expr, time.time()))

    def list_stalls(self) -> set[str]:
        time.sleep(0.5)
        return {each.labels["waiting"] for each in self.prometheus.now(STALLED, time.time())}

    @contextlib.contextmanager
    def assert_no_page(self) -> Iterator[None]:
        begin = time.time()
        yield
        critical = 'ALERTS{alertstate="firing", severity="critical"}'
        assert self.prometheus.over(critical, begin, time.time()) == []


@pytest.fixture(scope="module")
def site(tmp_path_factory) -> Iterator[Site]:
    folder = tmp_path_factory.mktemp
    stub = install(folder("stub") / "stub")
    with (
        ShippedBroker(folder("broker"), install_rabbitmq("4.2"), SPEED) as broker,
        NamedRelay(broker.url) as relay,
        pytest.MonkeyPatch.context() as patch,
        contextlib.ExitStack() as stack,
    ):
        patch.setattr("tests.support.running.AMQP_URL", broker.url)
        running = stack.enter_context(
            farm(folder("farm"), [stub.name], compilers=[stub.folder], schedulers=0)
        )
        for _ in range(2):
            running.scheduler(TINYMLAAS_AMQP_URL=relay.url)
        running.await_ready()
        data = folder("prometheus")
        targets = list_targets(running, broker)
        prometheus = Prometheus(write(data, targets, SPEED), data, SPEED)
        stack.callback(prometheus.kill)
        prometheus.start()
        await_scrapes(prometheus, targets)
        desk = stack.enter_context(contextlib.closing(Desk(running)))
        yield Site(desk, stub, relay, prometheus)


def test_an_idle_farm_pages_nobody_even_if_a_tenant_imitates_its_queue(site: Site) -> None:
    with connect(site.desk.farm.amqp_url, "test") as connection:
        channel = connection.channel()
        channel.queue_declare("tenant.acme.compile.requests", durable=True)
        channel.basic_publish("", "tenant.acme.compile.requests", b"unread")
    with site.assert_no_page():
        time.sleep(FIVE_MINUTES)


def test_a_farm_under_load_pages_nobody_and_fills_the_brokers_panels(site: Site) -> None:
    begin = time.time()
    jobs = [site.submit(f"load{number}", milliseconds="500") for number in range(3)]
    with site.assert_no_page():
        while time.time() < begin + FIVE_MINUTES:
            site.desk.end(jobs[-3])
            jobs.append(site.submit(f"load{len(jobs)}", milliseconds="500"))
        assert {end.state for end in site.desk.all_ended(jobs)} == {"done"}
    for acks in ("farm:rabbitmq_request_acks:rate90s", "pool:rabbitmq_task_acks:rate90s"):
        assert site.prometheus.over(f"{acks} > 0", begin, time.time())
    exprs = [x for each in panels() for x in each.exprs if any(n in x for n in PANEL_METRICS)]
    assert len(exprs) >= 10
    for expr in exprs:
        found = site.prometheus.over(expr.replace("$pool", "stub"), begin, time.time())
        assert any(each.values for each in found), expr


def test_a_long_task_pages_nobody_even_if_its_request_was_sent_twice(site: Site) -> None:
    with site.assert_no_page():
        for _ in range(2):
            site.submit("long", milliseconds="600000")
        time.sleep(FIVE_MINUTES)
    assert site.query_sum("farm:rabbitmq_requests:max") == 2
    site.desk.cancel("acme", "long")
    site.desk.end("long")


def test_a_pool_that_takes_five_minutes_to_wake_pages_nobody(site: Site) -> None:
    (worker,) = site.desk.farm.workers[site.stub.name]
    worker.terminate()
    worker.await_end(60)
    with site.assert_no_page():
        job = site.submit("waking")
        time.sleep(FIVE_MINUTES)
    worker.start()
    assert site.desk.end(job).state == "done"


@pytest.mark.parametrize("fault", ["frozen", "cut"])
def test_broken_request_connections_page_until_they_work_again(site: Site, fault: str) -> None:
    site.desk.end(site.submit(f"before_{fault}"))
    time.sleep(FIVE_MINUTES / 5)  # its request is acknowledged after the result
    site.desk.until(lambda: site.query_sum("farm:rabbitmq_requests:max") == 0)
    with site.relay.broken("scheduler requests", fault):
        begin = time.monotonic()
        job = site.submit(fault)
        site.desk.until(lambda: "requests" in site.list_stalls(), 300)
        print(f"{fault}: paged after {time.monotonic() - begin:.0f} s at speed {SPEED}")
        assert job not in site.desk.ends
        assert site.query_sum("farm:rabbitmq_requests:unread") == 1
    assert site.desk.end(job).state == "done"
    site.desk.until(lambda: not site.list_stalls())
