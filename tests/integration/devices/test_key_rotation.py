"""A fleet of the agent's own C code changes its keys over the air."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest

from tests.integration.devices.fleets import Site
from tests.support.devices import images
from tests.support.devices.owners import Owner, ReadyMaker
from tinymlaas.client.fleet.fleet import Fleet
from tinymlaas.contract.fleets.rollout_order import RolloutPlan
from tinymlaas.contract.fleets.rollout_status import DeviceCounts

AT_ONCE = RolloutPlan(groups=("100%",))


@pytest.fixture
def owner(site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Owner:
    remarks: list[str] = []
    site.fleet = Fleet(site.store, ReadyMaker(images.make(tmp_path / "net"), remarks), remarks)
    return Owner(tmp_path / "keys", monkeypatch)


def roll_out(site: Site, devices: int) -> int:
    """Start a rollout, and return its version once so many devices have it."""
    order = site.fleet.start("net", AT_ONCE)
    site.until(lambda: site.fleet.status(order.rollout_id).devices.done == devices)
    return order.version


def test_devices_asleep_during_key_rotations_are_not_locked_out(
    simulator: Path, site: Site, owner: Owner, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fleet, first = site.fleet, owner.first.public_key
    devices = partial(site.devices, simulator, key=first, root=owner.root, lifetime=4)

    def groups() -> list[tuple[int, bool]]:
        return [(each.devices, each.waiting) for each in fleet.keys().groups]

    with devices(18):
        with devices(2, 19):
            oldest = roll_out(site, 20)
        site.until(lambda: len(site.online()) == 18)
        for _ in range(5):  # more rotations than a list has keys
            owner.rotate(days=0)
            fleet.trust()
        heir = Owner(tmp_path / "heir", monkeypatch)  # and the root changes too
        fleet.trust(former_root=owner.folder / "root.key")
        last = heir.rotate(days=0).public_key
        fleet.trust()
        site.restart()
        site.until(lambda: groups() == [(18, False), (2, True)])
        assert site.versions() == {oldest}  # no device has lost its module
        order = fleet.start("net", AT_ONCE)
        assert len(order.images) == 1  # no former key is needed, not even for the sleepers
        site.until(lambda: fleet.status(order.rollout_id).devices.done == 18)

        with devices(2, 19):
            site.until(lambda: fleet.status(order.rollout_id).devices == DeviceCounts(done=20))
            site.until(lambda: site.versions() == {order.version})
            (group,) = fleet.keys().groups
            assert (group.keys.root, group.keys.keys) == (heir.root.key_id, (last.key_id,))


def test_a_stolen_key_is_revoked_over_the_air(simulator: Path, site: Site, owner: Owner) -> None:
    stolen, highest = owner.first, 2**32 - 1
    net = site.fleet._maker.made
    with site.devices(simulator, 2, key=stolen.public_key, root=owner.root):
        thiefs = site.start(images.signed(net, stolen, highest), groups=("100%",))
        assert site.end(thiefs).devices.done == 2
        owner.revoke(stolen)
        owner.new()
        site.fleet.trust()
        site.until(lambda: site.versions() == {0})
        assert site.fleet.device("sim-1").facts.revoked_version == highest
        # The list has reset their highest version, so they count as lacking the thief's module.
        site.until(lambda: site.fleet.status(thiefs).devices == DeviceCounts(waiting=2))
        assert "not signed by a key that it trusts" in "".join(site.fleet.status(thiefs).reasons)
        version = roll_out(site, 2)
        site.until(lambda: site.versions() == {version})
        assert version < highest

        (own,) = (each for each in site.fleet.rollouts().rollouts if each.version == version)
        owner.revoke(owner.signer())
        owner.new()
        site.fleet.trust()
        site.until(lambda: site.fleet.status(own.rollout_id).revoked == 2)


def test_released_agents_take_updates_after_rotations_but_none_by_a_revoked_key(
    earlier_simulators: dict[str, Path], simulator: Path, site: Site, owner: Owner
) -> None:
    (oldest, released), first = earlier_simulators.values(), owner.first
    second = owner.rotate(days=0)
    with (
        site.devices(oldest, 1, 1, key=first.public_key),
        site.devices(released, 1, 2, key=second.public_key),
        site.devices(simulator, 1, 3, key=first.public_key, root=owner.root),
    ):
        for _ in range(2):  # the second time with deltas
            owner.rotate(days=0)
            site.fleet.trust()
            version = roll_out(site, 3)
            site.until(lambda version=version: site.versions() == {version})

        owner.revoke(first)
        site.fleet.trust()
        site.until(lambda: not any(each.waiting for each in site.fleet.keys().groups))
        with site.devices(released, 1, 4, key=first.public_key):
            rollout = site.fleet.rollouts().rollouts[0].rollout_id
            site.until(lambda: site.fleet.status(rollout).devices.failed == 1)
            assert "key that it trusts" in site.fleet.status(rollout).progress["sim-4"].reason
            assert site.fleet.device("sim-4").facts.version == 0
