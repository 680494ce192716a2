"""Up to 1,000 simulated devices with loss, changing ports, sleep, other keys and flipped bits."""

from __future__ import annotations

import contextlib
from pathlib import Path

import pytest

from tests.integration.devices.fleets import Site
from tests.support.devices import images
from tinymlaas.contract.fleets.rollout_status import DeviceCounts, RolloutStatus
from tinymlaas.module.signing.keys import LocalSigner

PLAN = {"groups": ("5", "20%", "100%"), "timeout": 60}
USUAL, MOVING, SLEEPING, STRANGERS, FLIPPED = 83, 10, 5, 2, 1  # of every hundred devices


@pytest.mark.slow
@pytest.mark.parametrize("hundreds", [1, pytest.param(10, marks=pytest.mark.exhaustive)])
def test_good_module_reaches_a_large_fleet_and_bad_one_stops_at_the_canary(
    site: Site, simulator: Path, tmp_path: Path, hundreds: int
) -> None:
    able = hundreds * (USUAL + MOVING + SLEEPING)
    strangers, flipped = hundreds * STRANGERS, hundreds * FLIPPED
    site.patience = 1200
    good = images.make(tmp_path / "good")
    bad = images.make(tmp_path / "bad", statement="if (!arena[0] && !arena[1]) __builtin_trap();")

    def status(rollout: str) -> RolloutStatus:
        found = site.fleet.status(rollout, limit=0)
        assert rollout != first or not found.going_back
        return found

    def having(version: int) -> int:
        return sum(each.facts.version == version for each in site.store.read_devices().devices)

    with contextlib.ExitStack() as stack:

        def devices(count: int, first: int, **how: object) -> object:
            return stack.enter_context(site.devices(simulator, count, first, 0.05, **how))

        usual = devices(hundreds * USUAL, 1, restart=True, commands=True)
        devices(hundreds * MOVING, 1001, restart=True, rebind_every=45, lifetime=40)
        devices(hundreds * SLEEPING, 2001, restart=True, sleeps=True, lifetime=40)
        devices(strangers, 3001, key=LocalSigner.generate().public_key)

        first = site.start(images.signed(good, site.signer, 1), **PLAN)
        for done in (10 * hundreds, 40 * hundreds):
            site.until(lambda done=done: status(first).devices.done >= done)
            site.restart()
        expected = DeviceCounts(done=able, waiting=strangers)
        site.until(lambda: status(first).devices == expected)
        for number in range(1, flipped + 1):
            usual.stdin.write(f"sim-{number} flip\nsim-{number} reset\n".encode())
        site.until(lambda: status(first).detail.damaged >= flipped)
        site.until(lambda: (status(first).state, status(first).devices) == ("done", expected))
        assert [n for why, n in status(first).reasons.items() if "it trusts" in why] == [strangers]

        second = site.start(images.signed(bad, site.signer, 2), **PLAN)
        site.until(lambda: status(second).state == "back")
        ended = site.fleet.status(second)
        assert "the module crashed on trial" in ended.reasons
        assert ended.devices.failed - ended.detail.excluded + ended.devices.back <= 5
        site.until(lambda: having(1) == able)
        ran = [each for each in site.store.read_devices().devices if each.facts.newest == 2]
        assert 1 <= len(ran) <= 5
        assert status(first).devices.done == able
