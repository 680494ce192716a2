"""Firmware for Zephyr's own LwM2M client. `zephyr_client.py` names the sources."""

from __future__ import annotations

import struct
import threading
import time
from collections.abc import Iterator

import pytest

from tests.integration.devices.fleets import Site
from tests.integration.devices.zephyr_client import DOWNLOADING, Zephyr, small_records
from tests.support.devices.firmware_files import mcuboot_image
from tests.support.devices.lines import Line
from tinymlaas.contract.fleets.rollout_order import RolloutPlan

FILE = mcuboot_image(2, 0, 0)
KEY = "11" * 16
BOTH_WAYS = pytest.mark.parametrize("pulls", [False, True], ids=["push", "pull"])


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with Site(tmp_path_factory.mktemp("site")) as made:
        yield made


def start(site: Site, device: Zephyr, **plan: object) -> str:
    site.device(device.name)
    chosen = RolloutPlan(to=(f"name={device.name}",), **plan)
    return site.fleet.start_firmware(FILE, chosen).rollout_id


def is_updated(site: Site, device: Zephyr, rollout: str) -> bool:
    return site.end(rollout).devices.done == 1 and device.applied == FILE


def test_zephyr_client_registers_and_counters_are_read_without_tlv(site: Site) -> None:
    counters = struct.pack("<6I2BH24H", 1, 500, 400, *[0] * 6, *[1] * 24)
    own = {0: "host", 1: "host", 9: 1, 11: 1, 24: counters}
    with Zephyr("counting", own=own).running(Line(site.port)) as device:
        found = site.device(device.name)
        assert (found.facts.version, found.counters.errors) == (1, 400)
        assert device.location == ("rd", found.registration.location)


@pytest.mark.parametrize(("pulls", "limit"), [(False, 1024), (True, 512)])
def test_blocks_fit_the_dtls_record(site: Site, pulls: bool, limit: int) -> None:
    device = Zephyr(f"small-{limit}", pulls)
    site.fleet.add([device.name], key=KEY)
    site.restart()  # or it would be a while before the server knows the key
    with small_records(site.port + 1, device.name, KEY, limit) as line, device.running(line):
        assert is_updated(site, device, start(site, device))
    assert device.taken == list(range(0, len(FILE), limit // 2))


@BOTH_WAYS
def test_a_restart_of_the_device_is_followed_by_a_new_attempt(site: Site, pulls: bool) -> None:
    device = Zephyr(f"restarting-{pulls}", pulls)
    device.after_block = lambda _: device.restart() if len(device.taken) == 2 else None
    with device.running(Line(site.port)):
        assert is_updated(site, device, start(site, device))
    assert device.taken.count(0) == 2
    assert device.taken[-1] % 1024 == (512 if pulls else 0)  # it came the same way again


@pytest.mark.slow
@BOTH_WAYS
def test_transfer_resumes_after_a_server_restart(site: Site, pulls: bool) -> None:
    device, halfway, killed = (
        Zephyr(f"patient-{pulls}", pulls),
        threading.Event(),
        threading.Event(),
    )

    def after_block(count: int) -> None:
        if count == 1024:
            time.sleep(2.5)  # only a long push has its position stored
        elif count == 2048:
            halfway.set()
            killed.wait(site.patience)

    device.after_block = after_block
    with device.running(Line(site.port)):
        try:
            rollout = start(site, device)
            site.until(halfway.is_set)
            site.until(lambda: pulls or site.fleet.status(rollout).progress[device.name].pushed)
            site.until(lambda: site.fleet.status(rollout).progress[device.name].answered)
            site.server.kill()
        finally:
            killed.set()
        site.restart()
        site.until(lambda: device.repeat() or device.applied)
        assert is_updated(site, device, rollout)
    assert device.taken == list(range(0, len(FILE), 512 if pulls else 1024))


def test_a_stalled_transfer_has_a_reason_in_the_status_and_the_log(site: Site) -> None:
    """A client that is left in the state Downloading ignores both a reset and a new URI."""
    with Zephyr("stuck", pulls=True).running(Line(site.port)) as device:
        device.state = DOWNLOADING
        rollout = start(site, device, timeout=3)
        why = "it does not fetch the package"
        site.until(lambda: any(why in each for each in site.fleet.status(rollout).reasons))
        site.fleet.steer(rollout, "stop")
    lines = site.server.log.read_text().splitlines()
    assert any("stalled" in line and "stuck" in line and why in line for line in lines)


@pytest.mark.slow
def test_reported_success_on_the_old_firmware_counts_as_failure(site: Site) -> None:
    with Zephyr("unchanged", boots=False).running(Line(site.port)) as device:
        status = site.end(start(site, device))
    reason = "after its update it reports firmware 1.0.0, not the expected 2.0.0"
    assert (status.state, status.detail.running, status.reasons) == ("stopped", 0, {reason: 1})
