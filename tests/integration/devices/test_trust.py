"""What keeps a bad module from spreading and a good one in place, with the agent's own C code."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from aiocoap import Message

from tests.integration.devices.changed_images import with_longer_input
from tests.integration.devices.fleets import Site
from tests.support.devices import images
from tests.support.devices.firmware_files import mcuboot_image
from tests.support.devices.lines import Line, relay
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.fleets.rollout_order import RolloutPlan
from tinymlaas.contract.fleets.rollout_status import DeviceCounts
from tinymlaas.module.image import Image
from tinymlaas.module.signing.keys import LocalSigner

GROUPS = ("1", "100%")
Command = Callable[..., tuple[int, str]]


@pytest.fixture(scope="module")
def net(tmp_path_factory: pytest.TempPathFactory) -> Image:
    return images.make(tmp_path_factory.mktemp("net") / "net")


@pytest.fixture
def cli(site: Site) -> Command:
    def run(*words: object) -> tuple[int, str]:
        own = {"HOME": str(site.folder), "TINYMLAAS_STORE": str(site.folder / "store")}
        command = [Path(sys.executable).with_name("tinymlaas"), *map(str, words)]
        environment = {"PATH": os.environ["PATH"], **own}
        done = subprocess.run(command, capture_output=True, text=True, env=environment, check=False)
        return done.returncode, " ".join((done.stdout + done.stderr).split())

    return run


def test_a_module_that_fails_only_on_real_inputs_stays_at_the_canary(
    site: Site, simulator: Path, net: Image, tmp_path: Path
) -> None:
    failing = images.make(tmp_path / "net", statement="if (!arena[0] && !arena[1]) return 1;")
    with site.devices(simulator, 4, crash_on=2):
        assert site.end(site.start(images.signed(net, site.signer), groups=("100%",))).devices.done
        for made, version, reason in [(net, 2, "crashed"), (failing, 3, "returned errors")]:
            ended = site.end(site.start(images.signed(made, site.signer, version), groups=GROUPS))
            assert (ended.state, ended.devices) == ("back", DeviceCounts(failed=1, waiting=3))
            assert (ended.reasons, site.versions()) == ({f"the module {reason} on trial": 1}, {1})
        assert site.metric('tinymlaas_device_faults_total{fault="crashed"}') == 1


def test_untrusting_device_and_damaged_slot_do_not_affect_other_devices(
    site: Site, simulator: Path, net: Image
) -> None:
    with site.devices(simulator, 4, commands=True, sensors=(3303, 3313)) as devices:
        chosen = {"groups": ("100%",), "to": ["peripherals=accelerometer"]}
        rollout = site.start(images.signed(net, site.signer), **chosen)
        assert site.end(rollout).devices == DeviceCounts(done=4)
        other = LocalSigner.generate().public_key
        with site.devices(simulator, 1, first=9, key=other, sensors=(3313,)):
            site.until(lambda: site.fleet.status(rollout).devices.waiting)
        devices.stdin.write(b"sim-2 flip\nsim-2 reset\n")
        site.until(lambda: site.fleet.status(rollout).detail.damaged)
        ended = site.end(rollout)
        assert (ended.state, ended.devices) == ("done", DeviceCounts(done=4, waiting=1))
        assert "not signed by a key that it trusts" in ended.progress["sim-9"].reason
        assert site.fleet.device("sim-2").facts.version == 1


def test_rollout_completes_after_server_is_killed_before_activation(
    site: Site, simulator: Path, net: Image
) -> None:
    withheld = {("9", "0", "10")}
    line = relay(Line(site.port), lambda data: Message.decode(data).opt.uri_path not in withheld)
    with line as port, site.devices(simulator, 1, port=port):
        rollout = site.start(images.signed(net, site.signer))
        site.until(lambda: any(p.activated for p in site.fleet.status(rollout).progress.values()))
        site.restart()
        withheld.clear()
        assert site.end(rollout).devices == DeviceCounts(done=1)


@pytest.mark.slow
def test_canary_going_silent_during_soak_pauses_the_rollout(
    site: Site, simulator: Path, net: Image
) -> None:
    muted = False
    line = relay(Line(site.port), lambda _: not muted)
    with line as port, site.devices(simulator, 1, port=port):
        rollout = site.start(images.signed(net, site.signer), groups=GROUPS, soak=12)
        site.until(lambda: site.fleet.status(rollout).devices.done)
        muted = True
        with site.devices(simulator, 1, first=2):
            site.until(lambda: "are silent" in site.fleet.status(rollout).detail.why)
            assert site.fleet.status(rollout).devices == DeviceCounts(done=1, waiting=1)
            site.fleet.steer(rollout, "resume", site.patience)
            site.until(lambda: site.fleet.status(rollout).state == "done")


@pytest.mark.slow
@pytest.mark.parametrize("firmware", [False, True])
def test_a_stop_ends_an_update_before_its_activation(
    site: Site, simulator: Path, net: Image, firmware: bool
) -> None:
    blocks, held = [], True

    def passes(data: bytes) -> bool:
        block = Message.decode(data).opt.block1
        blocks.extend([block] if block else [])
        return block is None or not held

    with relay(Line(site.port), passes) as port, site.devices(simulator, 1, port=port):
        if firmware:
            rollout = site.fleet.start_firmware(bytes(range(256)) * 9, RolloutPlan()).rollout_id
        else:
            rollout = site.start(images.signed(net, site.signer))
        site.until(lambda: blocks)
        site.fleet.steer(rollout, "stop", site.patience)
        held = False
        assert site.end(rollout).devices == DeviceCounts(waiting=1)
        site.fleet.steer(rollout, "resume", site.patience)
        assert site.end(rollout).devices == DeviceCounts(done=1)


@pytest.mark.slow
def test_operator_can_approve_view_counters_and_delete(
    site: Site, simulator: Path, net: Image, cli: Command
) -> None:
    file = site.folder / "net.tmi"
    with site.devices(simulator, 3, noise=True):
        site.end(site.start(images.signed(net, site.signer), groups=("100%",)))
        file.write_bytes(images.signed(with_longer_input(net), site.signer, 2))
        status, said = cli("rollout", "start", file)
        assert status
        assert "uint8[8]->uint8[1], but the device runs a module with uint8[4]->uint8[1]" in said

        plan = ("--then", "100%", "--approve", "--change-interface")
        assert cli("rollout", "start", file, *plan)[0] == 0
        site.until(lambda: site.fleet.status("net-2").state == "paused")
        said = cli("rollout", "status", "net-2")[1]
        assert "evidence not enough evidence: its devices have run" in said
        assert "paused 2 waiting, 1 done" in said
        assert "tinymlaas rollout approve net-2" in said
        new, old = site.fleet.status("net-2").field
        assert (new.version, old.version, new.errors) == (2, 1, 0)
        assert min(new.inferences, old.inferences) >= 10
        assert f"2 1 {new.inferences // 10}" in said.partition("longest resets")[2]
        assert "stop it first" in cli("rollout", "delete", "net-2")[1]
        assert cli("rollout", "approve", "net-2")[0] == 0
        status, said = cli("rollout", "watch", "net-2")
        assert (status, "3 of 3 run it" in said) == (0, True)
        site.until(lambda: site.metric('tinymlaas_field_devices{version="2"}') == 3)
        assert site.metric("tinymlaas_field_class_ratio") == pytest.approx(1)

        assert cli("rollout", "delete", "net-1", "net-2") == (0, "deleted net-1 deleted net-2")
        site.until(lambda: not site.metric("tinymlaas_rollouts{"))
        assert not [
            *site.folder.glob("store/*/*/images/*"),
            *site.folder.glob("store/*/*/status/*"),
        ]
        assert site.start(images.signed(with_longer_input(net), site.signer, 3)) == "net-3"


@pytest.mark.slow
def test_rollout_watch_fails_when_most_devices_are_unreachable(
    site: Site, simulator: Path, net: Image, cli: Command
) -> None:
    with site.devices(simulator, 3, first=5):
        pass
    with site.devices(simulator, 1):
        rollout = site.start(images.signed(net, site.signer), groups=("100%",), timeout=12)
        status, said = cli("rollout", "watch", rollout)
    assert status
    assert "1 of 4 run it, 3 cannot be reached" in said


@pytest.mark.slow
def test_old_rollout_is_evicted_from_memory_but_serves_a_late_device(
    site: Site, simulator: Path, net: Image
) -> None:
    with site.devices(simulator, 1):
        first = site.start(images.signed(net, site.signer))
        site.end(first)
        for version in (2, 3, 4):
            site.end(site.start(images.signed(net, site.signer, version), to=["name=sim-1"]))
        site.until(lambda: site.metric("tinymlaas_rollouts_in_memory") == 3)
        site.restart()
        # For a day after it is done, it is loaded to see whether devices still compare.
        site.until(lambda: site.metric("tinymlaas_rollouts_in_memory") == 3)
        with site.devices(simulator, 1, first=2):
            site.until(lambda: site.fleet.status(first).devices.done == 2)
            assert (site.versions(), site.metric("tinymlaas_rollouts_in_memory")) == ({1, 4}, 4)


def test_a_firmware_reaches_all_and_a_bad_one_only_the_canary(site: Site, simulator: Path) -> None:
    def start(file: bytes, *to: str) -> str:
        plan = RolloutPlan(groups=GROUPS, to=to)
        return site.fleet.start_firmware(file, plan, name="App v2.bin").rollout_id

    def firmwares() -> list[str]:
        return [device.facts.firmware for device in site.fleet.devices().devices]

    with site.devices(simulator, 3):
        ended = site.end(start(mcuboot_image(1, 2, 3)))
        assert (ended.rollout_id, ended.state, ended.detail.running) == ("app-v2-1", "done", 3)
        assert firmwares() == ["1.2.3"] * 3
        with pytest.raises(UsageError, match=r"runs firmware 1\.2\.3 already"):
            start(mcuboot_image(1, 2, 3))
        with pytest.raises(UsageError, match="cannot be rolled back"):
            site.fleet.steer("app-v2-1", "back")
        assert site.end(start(bytes(range(256)) * 9, "name=sim-3")).devices == DeviceCounts(done=1)
        assert firmwares()[2] not in ("1", "1.2.3")

        site.fleet.steer("app-v2-1", "stop")
        with site.devices(simulator, 3, first=11, bad_firmware=True):
            ended = site.end(start(mcuboot_image(2, 0, 0), "firmware=1"))
            assert (ended.state, ended.devices) == ("stopped", DeviceCounts(failed=1, waiting=2))
            assert "the firmware failed to start" in next(iter(ended.reasons))
