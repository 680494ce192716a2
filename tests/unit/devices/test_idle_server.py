"""The real device server in simulated time: its requests to the store, and how soon it reacts."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import time
from collections.abc import Callable, Iterator

import pytest

from tests.support.devices.rollout_world import IMAGE
from tests.support.ports import reserve_port
from tinymlaas.client.fleet.fleet import Fleet
from tinymlaas.contract.fleets.devices import DeviceFacts, DeviceList, DeviceStatus, Registration
from tinymlaas.contract.fleets.rollout_order import RolloutOrder
from tinymlaas.devices.service import DeviceService, ListenAddresses
from tinymlaas.storage.fleet_store import FleetStore
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.storage.observed import ObservedStore
from tinymlaas.storage.port import StoreUnavailable
from tinymlaas.system.observability.metrics import DeviceMetrics

AT_ONCE = 1.3  # seconds: a server that polls needs a second and a turn of its loop


class Subscription:
    """One server's connection to the broker."""

    def __init__(self, wake_others: Callable[[], None]) -> None:
        self.is_ready, self.woken, self.wake_others = True, True, wake_others

    def take_wake(self) -> bool:
        woken, self.woken = self.woken, False
        return woken


class Site:
    """A tenant's store and servers. `waking` is a client of today, `released` wakes nobody."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop, self.now, self.requests, self.away = loop, 1000.0, 0, False
        self.objects = MemoryStore()
        self.waking = FleetStore(self.objects, "acme", self.wake)
        self.released = FleetStore(self.objects, "acme")
        self.subscriptions: list[Subscription] = []
        self.tasks: list[asyncio.Task[None]] = []

    def wake(self) -> None:
        for each in self.subscriptions:
            each.woken = True

    def start(self) -> DeviceService:
        def count(*_: object) -> None:
            self.requests += 1
            if self.away:
                raise StoreUnavailable("no answer")

        async def create() -> DeviceService:
            store = FleetStore(ObservedStore(self.objects, count), "acme")
            return DeviceService(store, DeviceMetrics("v"), lambda _: None, self.subscriptions[-1])

        self.subscriptions.append(Subscription(self.wake))
        service, port = self.loop.run_until_complete(create()), reserve_port()
        addresses = ListenAddresses(("127.0.0.1", port + 1), ("127.0.0.1", port))
        self.tasks.append(self.loop.create_task(service.run(addresses)))
        self.wait(5)
        return service

    def kill(self, service: DeviceService) -> None:
        service.problem = "killed"  # so it does not announce its end
        self.tasks[0].cancel()
        self.wait(1)

    def wait(self, seconds: float) -> None:
        self.loop.run_until_complete(asyncio.sleep(seconds))

    def seconds_until(self, condition: Callable[[], object]) -> float:
        began = self.now
        while not condition():
            assert self.now - began < 1000
            self.wait(0.1)
        return self.now - began

    def requests_a_minute(self, minutes: int) -> float:
        self.requests = 0
        self.wait(60 * minutes)
        assert not any(task.done() for task in self.tasks)
        return self.requests / minutes

    def seconds_to_start_rollout(self, client: FleetStore) -> float:
        number = client.next_rollout_number()
        names = {"rollout_id": f"net-{number}", "model": "net", "version": number}
        client.add_rollout_order(RolloutOrder(**names, images=(IMAGE,)))
        seconds = self.seconds_until(client.status_of(number).current)
        Fleet(client).steer(f"net-{number}", "stop", wait=0)
        self.wait(7)
        return seconds

    def is_served(self) -> bool:
        """Decide as all releases do."""
        header = self.released.read_header()
        return bool(header.server) and time.time() - header.written < 90


@pytest.fixture
def site(monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    async def call_here(function: Callable, *arguments: object) -> object:
        return function(*arguments)

    def skip_time(seconds: float) -> list:
        made.now += seconds + 1e-6
        return []

    with contextlib.closing(asyncio.SelectorEventLoop()) as loop, monkeypatch.context() as patch:
        made = Site(loop)
        patch.setattr(loop._selector, "select", skip_time)
        patch.setattr(time, "monotonic", lambda: made.now)
        patch.setattr(time, "time", lambda: 1.8e9 + made.now)
        patch.setattr(asyncio, "to_thread", call_here)
        yield made
        for task in made.tasks:
            task.cancel()
        loop.run_until_complete(asyncio.wait(made.tasks))


@pytest.fixture
def connected(site: Site) -> Iterator[Site]:
    """The site with a running server, and a device that is registered and says nothing."""
    with socket.socket(type=socket.SOCK_DGRAM) as device:
        device.bind(("127.0.0.1", 0))
        found = Registration(location="l", address=device.getsockname(), lifetime=86_400)
        status = DeviceStatus(
            facts=DeviceFacts(name="pump"), online=True, seen=time.time(), registration=found
        )
        site.released.write_devices(DeviceList(devices=(status,)))
        site.start()
        yield site


@pytest.mark.parametrize(("names", "most"), [([], 1.2), (["pump"], 1.7)])
def test_requests_while_no_device_is_connected(site: Site, names: list[str], most: float) -> None:
    if names:
        Fleet(site.released).add(names)
    site.start()
    assert 0 < site.requests_a_minute(32) <= most


def test_requests_while_a_device_is_connected(connected: Site) -> None:
    assert connected.requests_a_minute(5) <= 75
    connected.seconds_to_start_rollout(connected.waking)
    assert connected.requests_a_minute(5) <= 27


@pytest.mark.parametrize("client", ["waking", "released"])
def test_rollout_for_connected_devices_starts_at_once(connected: Site, client: str) -> None:
    for pause in (100, 101.3, 102.7, 103.1, 104.9):
        connected.wait(pause)
        assert connected.seconds_to_start_rollout(getattr(connected, client)) <= AT_ONCE


def test_only_the_first_order_without_a_wake_waits_and_briefly(connected: Site) -> None:
    connected.seconds_to_start_rollout(connected.waking)
    assert connected.seconds_to_start_rollout(connected.released) <= 5.3
    for pause in (100, 101.3, 102.7):
        connected.wait(pause)
        assert connected.seconds_to_start_rollout(connected.released) <= AT_ONCE


def test_sleeping_server_is_woken_and_finds_other_orders_later(site: Site) -> None:
    site.start()
    assert site.seconds_to_start_rollout(site.waking) <= AT_ONCE
    assert 60 < site.seconds_to_start_rollout(site.released) <= 121


def test_sleeping_server_reads_orders_and_key_lists_when_a_device_appears(site: Site) -> None:
    service = site.start()
    site.requests = 0
    site.seconds_until(lambda: site.requests)  # it has just polled, without reading key lists
    site.released.add_key_list(b"damaged")
    site.released.add_rollout_order(
        RolloutOrder(rollout_id="net-1", model="net", version=1, images=(IMAGE,))
    )
    service.registry.changed.add("pump")
    assert site.seconds_until(site.released.status_of(1).current) <= 0.4
    assert service._keys._count == 1


def test_server_without_the_broker_polls(site: Site) -> None:
    site.start()
    site.subscriptions[0].is_ready = False
    site.wait(40)
    assert site.seconds_to_start_rollout(site.released) <= AT_ONCE
    assert site.released.read_header().written <= time.time()


def test_every_change_for_the_server_wakes_it(site: Site) -> None:
    site.start()
    site.seconds_to_start_rollout(site.waking)
    fleet = Fleet(site.waking)
    for change in (
        lambda: fleet.add(["pump"]),
        lambda: fleet.label(["pump"], {"site": "oslo"}),
        lambda: fleet.remove(["pump"]),
        lambda: site.waking.add_key_list(b"list"),
        lambda: fleet.steer("net-1", "stop", wait=0),
        lambda: fleet.delete("net-1"),
    ):
        assert not site.subscriptions[0].woken
        change()
        assert site.subscriptions[0].woken
        site.wait(2)


def test_sleeping_server_counts_as_present_until_it_is_killed(site: Site) -> None:
    service = site.start()
    for _ in range(150):
        site.wait(10)
        assert site.is_served()
        assert Fleet(site.released).devices().written <= time.time()
    site.kill(service)
    assert site.seconds_until(lambda: not site.is_served()) <= 690


def test_standby_leaves_a_sleeping_server_alone_and_replaces_a_killed_one(site: Site) -> None:
    active, standby = site.start(), site.start()
    for _ in range(100):
        site.wait(10)
        assert standby.active_elsewhere
    site.kill(active)
    assert site.seconds_until(lambda: not standby.active_elsewhere) <= 95


def test_sleeping_server_notices_an_outage_and_its_end(site: Site) -> None:
    service = site.start()
    site.away = True
    assert site.seconds_until(lambda: service.problem) <= 121
    assert site.requests_a_minute(1) > 10  # which fail, for the alert TinymlaasStoreFails
    assert service.problem
    site.away = False
    assert site.seconds_until(lambda: not service.problem) <= 4
