"""Clients wake a device server that sleeps, through a real broker and S3 server."""

from __future__ import annotations

import contextlib
import secrets
import time
from collections.abc import Iterator

import pytest

from tests.support.devices.lines import SecureLine
from tests.support.farm import RunningFarm, farm
from tests.support.ports import reserved_port
from tests.support.running import amqp_url
from tests.support.waiting import until
from tinymlaas import Client, HttpClient
from tinymlaas.broker.topology import Names
from tinymlaas.broker.wakes import WakeListener, WakeSender
from tinymlaas.storage.fleet_store import FleetStore

pytestmark = pytest.mark.slow
TOKEN = "the-token-of-the-tenant"
LISTINGS = 'tinymlaas_store_seconds_count{operation="list"'


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[RunningFarm, int]]:
    folder = tmp_path_factory.mktemp("farm")
    with farm(folder, workers=0, TINYMLAAS_API_TOKENS=f"default={TOKEN}") as running:
        port = running.device_server()
        running.await_ready()
        store = FleetStore(running.store, "default")
        until(lambda: store.read_header().written > time.time(), 60)
        yield running, port


@pytest.fixture
def running(served: tuple[RunningFarm, int], monkeypatch: pytest.MonkeyPatch) -> RunningFarm:
    for name, value in served[0].environment.items():
        monkeypatch.setenv(name, value)
    return served[0]


def listings(running: RunningFarm) -> float:
    lines = running.device_servers[0].get("/metrics")[1].splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith(LISTINGS))


def await_silence(running: RunningFarm) -> float:
    """Return the server's number of listings, once it has made none for 2.5 seconds."""
    for _ in range(10):
        before = listings(running)
        time.sleep(2.5)
        if listings(running) == before > 0:
            return before
    raise AssertionError("the server keeps polling")


@pytest.mark.parametrize("way", ["amqp", "http"])
def test_a_change_wakes_the_server(running: RunningFarm, way: str) -> None:
    before = await_silence(running)
    with Client() if way == "amqp" else HttpClient(running.schedulers[0].url, TOKEN) as client:
        client.fleet.add([way])
    until(lambda: listings(running) > before, 15)


def test_a_device_enrolled_without_the_broker_connects_at_its_first_try(
    running: RunningFarm, served: tuple[RunningFarm, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    await_silence(running)
    with reserved_port() as closed:
        monkeypatch.setenv("TINYMLAAS_AMQP_URL", f"amqp://a:b@127.0.0.1:{closed}/")
        with Client() as client:
            key = client.fleet.add(["pump"]).devices["pump"].key
    line = SecureLine(served[1] + 1)
    with line.socket:
        assert line.shake("pump", key)


def test_a_farm_without_the_exchange_has_no_wakes_and_no_error() -> None:
    names = Names(f"t{secrets.token_hex(4)}.")
    with (
        contextlib.closing(WakeSender(amqp_url(), names)) as sender,
        contextlib.closing(WakeListener(amqp_url(), names, "acme")) as listener,
    ):
        listener.open()
        sender.wake("acme")
        until(lambda: listener.epoch > 1, 15)
        assert not listener.is_ready
        assert not listener.take_wake()
