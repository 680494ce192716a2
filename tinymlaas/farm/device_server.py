"""Composition root of ``python -m tinymlaas.devices``: one tenant's LwM2M server.

The server sends modules to the tenant's devices (its "fleet") in "rollouts". An idle server sleeps
until a message from the broker "wakes" it.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import gc
import logging
import os
import re
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime

from tinymlaas.broker.publisher import OutgoingMessage, Publisher
from tinymlaas.broker.topology import Names
from tinymlaas.broker.wakes import WakeListener
from tinymlaas.contract.fleets.rollout_status import RolloutChanged, RolloutSummary
from tinymlaas.devices.pace import NoWakes, Wakes
from tinymlaas.devices.service import DeviceService, ListenAddresses, ServerSuperseded
from tinymlaas.farm.environment import metrics_and_log_settings
from tinymlaas.farm.http_server import serve
from tinymlaas.farm.rollout_ends import RolloutEndPublisher
from tinymlaas.farm.signals import Stop, run_for_exit_status
from tinymlaas.farm.web.status.application import Health, Pages
from tinymlaas.module.source_digest import service_digest
from tinymlaas.storage.directory import DirectoryStore
from tinymlaas.storage.fleet_store import FleetStore
from tinymlaas.storage.observed import ObservedStore
from tinymlaas.storage.port import ObjectStore
from tinymlaas.system import settings
from tinymlaas.system.host import is_loopback
from tinymlaas.system.observability.logs import DEVICES_SERVICE, configure, get_logger
from tinymlaas.system.observability.metrics import DeviceMetrics
from tinymlaas.system.secret_variables import with_secrets
from tinymlaas.system.settings import COAP_PORT, FarmSettings

_LOOPBACK = "127.0.0.1"
# The value of --address. Group 1 is the host, or an IPv6 address in brackets, and group 2 the port.
_ADDRESS = re.compile(
    r"(?:coaps://)?([\w.-]{1,200}|\[[0-9a-fA-F:.]+\])(?::([0-9]{1,5}))?/?", re.ASCII
)
_POLL_SECONDS = 0.2
_CONNECT_SECONDS = 1.0
# The number of new objects after which the garbage collector runs.
_YOUNG_OBJECTS = 20_000
_STALE_SECONDS = 600.0  # requests to a store that is away take minutes to fail
_log = get_logger(__name__)

Announce = Callable[[RolloutSummary], None]


def main(arguments: Sequence[str] | None = None) -> int:
    """Serve until SIGTERM; return the exit status."""
    parser = argparse.ArgumentParser(
        prog="python -m tinymlaas.devices",
        description="Keep the devices of one tenant up to date: those of the farm that the "
        "environment names, or else those in this machine's store.",
    )
    host = os.environ.get(settings.DEVICES_HOST_VARIABLE) or _LOOPBACK
    parser.add_argument("--host", default=host, metavar="ADDRESS", help="the address to listen on")
    parser.add_argument(
        "--port", type=int, default=COAP_PORT, help="UDP port of plain CoAP; DTLS has the next one"
    )
    parser.add_argument(
        "--address",
        default=os.environ.get(settings.DEVICES_ADDRESS_VARIABLE),
        metavar="HOST[:PORT]",
        help="where devices reach DTLS, if a load balancer or NAT is in between; devices get this "
        "address at bootstrap, and in the URI of a package",
    )
    parser.add_argument(
        "--plain",
        action="store_true",
        help="accept plain CoAP from other machines too: whoever reaches the port can pose as a "
        "device, download your modules, and fail a rollout",
    )
    parser.add_argument(
        "--http-port", type=int, metavar="PORT", help="port of the metrics (0: any free port)"
    )
    options = parser.parse_args(arguments)
    if not 0 < options.port < 65535:
        parser.error("--port must be 1 to 65534")
    plain_coap_host = options.host if options.plain or is_loopback(options.host) else _LOOPBACK
    public_address = None
    if options.address:
        address_match = _ADDRESS.fullmatch(options.address.strip())
        if (
            address_match is None
            or not 1 < (port := int(address_match[2] or options.port + 1)) < 1 << 16
        ):
            parser.error("--address takes HOST or HOST:PORT, with an IPv6 address in brackets")
        public_address = address_match[1].strip("[]"), port
    # These are the addresses of DTLS, of plain CoAP, and the one that devices are told.
    addresses = ListenAddresses(
        (options.host, options.port + 1), (plain_coap_host, options.port), public_address
    )
    return run_for_exit_status(lambda: _run(addresses, options.http_port))


def _run(addresses: ListenAddresses, http_port: int | None) -> None:
    """Serve devices until a stop signal, from the farm's store or else from this machine's."""
    host, port, style = metrics_and_log_settings()
    farm = settings.farm_from_environment() if settings.is_farm_configured() else None
    configure(style, {"service": DEVICES_SERVICE, "process": "devices"}, with_secrets(os.environ))
    logging.getLogger("coap").setLevel(logging.ERROR)  # it logs each lost datagram
    stop = Stop()
    metrics = DeviceMetrics(service_digest())
    store = ObservedStore(_open_store(farm), metrics.record_store_request)
    fleet = FleetStore(store, farm.tenant if farm else settings.LOCAL_TENANT)
    with (
        _rollout_event_publisher(farm, metrics, store, fleet) as announce,
        _wake_listener(farm) as wakes,
    ):
        process = _DeviceServerProcess(fleet, metrics, announce, wakes)
        metrics.export_loop_age(process.seconds_since_last_loop)
        pages = Pages(metrics.render_page, process.check_liveness, process.check_readiness)
        url = serve(pages, host, port if http_port is None else http_port)
        _log.info("serving metrics", url=f"{url}/metrics")
        # Each device keeps objects alive, which the collector would go through again and again.
        gc.freeze()
        gc.set_threshold(_YOUNG_OBJECTS)
        asyncio.run(process.run(addresses, stop))
    _log.info("stopped; rollouts continue when a server is started again")


def _open_store(farm: FarmSettings | None) -> ObjectStore:
    if farm is None:
        return DirectoryStore(settings.from_environment().store)
    from tinymlaas.storage.s3 import reopen_s3

    return reopen_s3(farm.bucket, endpoint=farm.endpoint)


@contextlib.contextmanager
def _wake_listener(farm: FarmSettings | None) -> Iterator[Wakes]:
    if farm is None:
        yield NoWakes()
        return
    with contextlib.closing(WakeListener(farm.amqp_url, Names(farm.prefix), farm.tenant)) as wakes:
        wakes.open()
        wakes.await_ready(_CONNECT_SECONDS)  # so that the server can fall asleep at once
        yield wakes


@contextlib.contextmanager
def _rollout_event_publisher(
    farm: FarmSettings | None, metrics: DeviceMetrics, store: ObjectStore, fleet: FleetStore
) -> Iterator[Announce]:
    """Yield the function that publishes a rollout's changes. Rollouts never wait for the broker."""
    if farm is None:
        yield lambda _: None
        return
    publisher = Publisher(farm.amqp_url, "devices")
    publisher.nodes.probe_majority_rarely()
    metrics.export_broker_link("publisher", publisher)
    end_publisher = RolloutEndPublisher(
        store, publisher, Names(farm.prefix).rollout_events, farm.tenant
    )

    def announce(summary: RolloutSummary) -> None:
        event = RolloutChanged(
            id=uuid.uuid4().hex, source="tinymlaas/devices", time=datetime.now(UTC), data=summary
        )
        key = f"{farm.tenant}.{summary.rollout_id}.{summary.state}"
        publisher.publish(OutgoingMessage(Names(farm.prefix).rollout_events, key, event.to_json()))
        end_publisher.queue_if_ended(summary)

    publisher.open()
    end_publisher.open(fleet)
    try:
        yield announce
    finally:
        end_publisher.close()
        publisher.close()


class _DeviceServerProcess:
    """Runs the LwM2M device server, and restarts it as a standby when another takes over."""

    def __init__(
        self, store: FleetStore, metrics: DeviceMetrics, announce: Announce, wakes: Wakes
    ) -> None:
        self._parts = (store, metrics, announce, wakes)
        self._service: DeviceService | None = None

    async def run(self, addresses: ListenAddresses, stop: Stop) -> None:
        while not stop.stop_requested:
            self._service = DeviceService(*self._parts)
            task = asyncio.create_task(self._service.run(addresses))
            while not stop.stop_requested and not task.done():
                await asyncio.sleep(_POLL_SECONDS)
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError, ServerSuperseded):
                await task

    def seconds_since_last_loop(self) -> float:
        return 0.0 if self._service is None else time.monotonic() - self._service.last_turn

    def check_liveness(self) -> Health:
        age = self.seconds_since_last_loop()
        return Health(age < _STALE_SECONDS, f"the main loop last ran {age:.1f} s ago")

    def check_readiness(self) -> Health:
        service = self._service
        if service is not None and service.active_elsewhere:
            return Health(False, f"standby: {service.active_elsewhere} serves this fleet")
        problem = "starting" if service is None else service.problem
        return Health(not problem, problem or "active")
