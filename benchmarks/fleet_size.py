"""What the size of a fleet costs, as ratios within one run.

    python benchmarks/fleet_size.py requests   # the scheduler: 100,000 devices against 10
    python benchmarks/fleet_size.py rollout    # the device server: 2,000 devices against 200
    python benchmarks/fleet_size.py import     # `devices import` of 10,000 keys

It fails if a figure is above its limit.
"""

from __future__ import annotations

import argparse
import os
import re
import secrets
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from tests.integration.devices.fleets import Site
from tests.support.devices import images
from tests.support.farm import farm
from tinymlaas.client.fleet.fleet import Fleet
from tinymlaas.contract.fleets.devices import DeviceFacts, DeviceList, DeviceStatus
from tinymlaas.devices.simulation import compile_simulator
from tinymlaas.storage.fleet_store import FleetStore
from tinymlaas.system import guardian

FLEETS = {"small": 10, "large": 100_000}
FACTS = {"maker": "Acme", "model": "pump", "firmware": "1.4.2", "board": "nucleo-l4r5zi"}
FACTS |= {"core": "cortex-m4", "module": "vibration", "system": "FreeRTOS 11.1"}
AT_ONCE = 128


def judged(what: str, figure: float, limit: float) -> bool:
    """Print a figure beside its limit; return whether it holds."""
    print(f"{what:<68}{figure:8.2f}  (at most {limit:g})", flush=True)
    return figure <= limit


def processor_seconds(pid: int) -> float:
    """Return the time that a process has computed."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def mebibytes(pid: int, field: str) -> float:
    """Return a figure of a process's memory."""
    found = re.search(rf"{field}:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    assert found
    return int(found[1]) / 1024


def requests(folder: Path) -> list[bool]:
    """Ask a real scheduler for one device, and for lists, of two tenants."""
    tokens = {tenant: secrets.token_hex(16) for tenant in FLEETS}
    named = ",".join(f"{tenant}={token}" for tenant, token in tokens.items())
    with farm(folder, workers=0, TINYMLAAS_API_TOKENS=named) as running:
        for tenant, count in FLEETS.items():
            store = FleetStore(running.store, tenant)
            names = [f"d{n}" for n in range(count)]
            devices = [DeviceStatus(facts=DeviceFacts(name=n, **FACTS), seen=1) for n in names]
            store.write_devices(DeviceList(devices=devices))
            Fleet(store).add(names, {"site": "oslo"})
        (scheduler,) = running.schedulers
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

        def get(tenant: str, path: str, most: int = -1) -> bytes:
            headers = {"Authorization": f"Bearer {tokens[tenant]}"}
            request = urllib.request.Request(f"{scheduler.url}/v1/{path}", headers=headers)
            with opener.open(request, timeout=900) as answer:
                return bytes(answer.read() if most < 0 else answer.read(most))

        def one(tenant: str, number: int) -> None:
            name = f"d{number * 7919 % FLEETS[tenant]}"
            assert f'"name":"{name}"'.encode() in get(tenant, f"devices/{name}")

        def growth(work: Callable[[int], object]) -> float:
            Path(f"/proc/{scheduler.pid}/clear_refs").write_text("5")  # resets the peak
            before = mebibytes(scheduler.pid, "VmRSS")
            with ThreadPoolExecutor(AT_ONCE) as pool:
                list(pool.map(work, range(AT_ONCE)))
            return mebibytes(scheduler.pid, "VmHWM") - before

        def whole(number: int) -> None:
            """Most callers leave early; the first reads all."""
            data = get("large", "devices", 1 << 18 if number else -1)
            assert number or data.count(b'"facts"') == FLEETS["large"]

        one("small", 0)
        grown = growth(lambda number: one("large", number))
        clock = dict.fromkeys(FLEETS, 0.0)
        computed = dict.fromkeys(FLEETS, 0.0)
        for turn in range(8):
            for tenant in FLEETS:
                began = time.monotonic()
                used = processor_seconds(scheduler.pid)
                for number in range(20):
                    one(tenant, 20 * turn + number)
                clock[tenant] += time.monotonic() - began
                computed[tenant] += processor_seconds(scheduler.pid) - used
        return [
            judged("one device of 100,000 / one of 10, time", clock["large"] / clock["small"], 3),
            judged("the same, processor time", computed["large"] / computed["small"], 3),
            judged(f"MiB more in the scheduler for {AT_ONCE} of them at once", grown, 50),
            judged(f"MiB more for {AT_ONCE} lists of all devices at once", growth(whole), 50),
        ]


def rollout(folder: Path) -> list[bool]:
    """Count the server's processor time for devices that register and take a module."""
    net = images.make(folder / "net")
    program = compile_simulator(folder)
    costs = []
    for count in (200, 2000):
        (folder / str(count)).mkdir()
        with Site(folder / str(count), patience=3600) as site:
            began = processor_seconds(site.server.pid)
            with site.devices(program, count):
                started = site.start(images.signed(net, site.signer))
                *_, last = site.fleet.watch(started, site.patience, limit=0)
                assert last.devices.done == count
                costs.append(processor_seconds(site.server.pid) - began)
        print(f"{count:,} devices: {costs[-1]:.1f} processor seconds", flush=True)
    return [judged("2,000 devices / 200", costs[1] / costs[0], 12)]


def keys(folder: Path) -> list[bool]:
    """Time the command, on this machine's store."""
    table = folder / "keys.csv"
    lines = (f"pump-{number};{secrets.token_hex(16)}\r\n" for number in range(10_000))
    table.write_text("Endpoint;PSK\r\n" + "".join(lines))
    command = [Path(sys.executable).with_name("tinymlaas"), "devices", "import", table]
    began = time.monotonic()
    said = subprocess.check_output(
        command, env={"TINYMLAAS_STORE": str(folder), "HOME": str(folder)}
    )
    assert said == b"keys: 10,000 added\n"
    return [judged("seconds to import 10,000 keys", time.monotonic() - began, 60)]


def main() -> None:
    """Measure and print."""
    measures = {"requests": requests, "rollout": rollout, "import": keys}
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("what", choices=measures)
    with guardian.scratch_folder("fleet") as folder:
        sys.exit(not all(measures[parser.parse_args().what](folder)))


if __name__ == "__main__":
    main()
