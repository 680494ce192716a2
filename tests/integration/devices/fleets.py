"""A fleet on this machine: a store, the device server's process, and simulated devices."""

from __future__ import annotations

import contextlib
import os
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from tests.support.farm import FarmProcess
from tests.support.ports import reserve_port
from tinymlaas.client.fleet.fleet import Fleet
from tinymlaas.contract.fleets.devices import DeviceStatus
from tinymlaas.contract.fleets.rollout_order import RolloutPlan
from tinymlaas.contract.fleets.rollout_status import RolloutStatus
from tinymlaas.devices.simulation import SimulatedFleet
from tinymlaas.module.signing.keys import LocalSigner, PublicKey
from tinymlaas.storage.directory import DirectoryStore
from tinymlaas.storage.fleet_store import FleetStore


class Site:
    """The server runs within the context; plain CoAP is on `port`, DTLS on the next."""

    def __init__(self, folder: Path, patience: float = 180.0) -> None:
        self.folder, self.patience = folder, patience
        self.signer = LocalSigner.generate()
        self.store = FleetStore(DirectoryStore(folder / "store"), "local")
        self.fleet = Fleet(self.store)
        self.port = reserve_port()
        self.server = self.process("devices", self.port)

    def process(self, name: str, port: int, **more: str) -> FarmProcess:
        own = {"HOME": str(self.folder), "TINYMLAAS_STORE": str(self.folder / "store")}
        arguments = ["tinymlaas.devices", "--port", str(port)]
        environment = {"PATH": os.environ["PATH"], **own, **more}
        return FarmProcess(name, arguments, environment, self.folder, reserve_port())

    def __enter__(self) -> Site:
        self.restart()
        return self

    def __exit__(self, *_: object) -> None:
        self.server.kill()
        log = self.server.log.read_text()
        assert "Traceback" not in log, log[-4000:]

    def restart(self) -> None:
        """Kill the server if it runs, and start it."""
        self.server.kill()
        self.server.start()
        self.server.await_page("/readyz", "active")

    def metric(self, series: str) -> float:
        """Return the sum of the series whose lines begin with this text."""
        lines = self.server.get("/metrics")[1].splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith(series))

    @contextlib.contextmanager
    def devices(
        self,
        program: Path,
        count: int,
        first: int = 1,
        loss: float = 0.0,
        port: int = 0,
        key: PublicKey | None = None,
        lifetime: int = 900,
        **how: Any,
    ) -> Iterator[subprocess.Popen[bytes]]:
        """Run devices, once they are online. They keep their flash for the next time."""
        (self.folder / "flash").mkdir(exist_ok=True)
        wanted, began = (
            SimulatedFleet(("127.0.0.1", port or self.port), count, first, loss, lifetime, **how),
            time.time(),
        )
        command = wanted.simulator_command(
            program, self.folder / "flash", key or self.signer.public_key
        )
        process = subprocess.Popen(command, 0, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL)
        try:
            self.until(lambda: self.online(began) >= set(wanted.names))
            yield process
            assert process.poll() is None, "the simulator has ended"
        finally:
            process.kill()
            process.communicate()

    def online(self, since: float = 0.0) -> set[str]:
        return {
            d.facts.name for d in self.store.read_devices().devices if d.online and d.seen > since
        }

    def device(self, name: str) -> DeviceStatus:
        """Return a device once it is online."""
        self.until(lambda: name in self.online())
        return self.fleet.device(name)

    def versions(self) -> set[int]:
        return {device.facts.version for device in self.store.read_devices().devices}

    def start(self, image: bytes, **plan: object) -> str:
        return self.fleet.start_images([image], RolloutPlan.model_validate(plan)).rollout_id

    def end(self, rollout: str) -> RolloutStatus:
        *_, last = self.fleet.watch(rollout, self.patience)
        return last

    def until(self, reached: Callable[[], object]) -> None:
        deadline = time.monotonic() + self.patience
        while not reached():
            assert self.server.running, self.server.log.read_text()[-4000:]
            assert time.monotonic() < deadline, self.server.log.read_text()[-4000:]
            time.sleep(0.2)
