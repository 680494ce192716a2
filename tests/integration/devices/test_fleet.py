"""Rollouts over real UDP to devices that run the agent's own C code."""

from __future__ import annotations

import random
from pathlib import Path

import pytest
from aiocoap import Message

from tests.integration.devices.fleets import Site
from tests.support.devices import images
from tests.support.devices.lines import Line, SecureLine, relay
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.fleets.rollout_status import DeviceCounts
from tinymlaas.devices.simulation import compile_simulator
from tinymlaas.module.image import Image

GROUPS = ("1", "100%")


@pytest.fixture(scope="module")
def net(tmp_path_factory: pytest.TempPathFactory) -> Image:
    return images.make(tmp_path_factory.mktemp("net") / "net")


def test_devices_that_take_compressed_images_get_fewer_bytes(
    site: Site, tmp_path: Path, net: Image
) -> None:
    image = images.signed(net, site.signer, 5)
    with site.devices(compile_simulator(tmp_path, "-DTINYMLAAS_COMPRESSED_IMAGES", "-O0"), 2):
        assert site.end(site.start(image, groups=GROUPS)).devices == DeviceCounts(done=2)
    assert 0 < site.metric('tinymlaas_device_package_bytes_total{kind="image"}') < len(image)


def test_a_good_module_reaches_all_and_a_bad_one_only_the_canary(
    site: Site, simulator: Path, net: Image
) -> None:
    def start(version: int, **changes: object) -> str:
        return site.start(images.signed(net, site.signer, version, **changes), groups=GROUPS)

    with site.devices(simulator, 12):
        assert site.end(start(5)).devices == DeviceCounts(done=12)
        second = start(6)
        assert site.end(second).devices == DeviceCounts(done=12)
        whole, deltas = (
            site.metric(f'tinymlaas_device_package_bytes_total{{kind="{kind}"}}')
            for kind in ("image", "delta")
        )
        assert 0 < deltas < 0.1 * whole

        bad = site.end(start(7, content=net.content[:-1] + bytes([net.content[-1] ^ 1])))
        assert (bad.state, bad.devices) == ("back", DeviceCounts(failed=1, waiting=11))
        assert bad.reasons == {"the module failed its self-test": 1}
        assert (site.versions(), site.metric("tinymlaas_rollouts_failed_total")) == ({6}, 1)

        with site.devices(simulator, 1, first=50):
            site.until(lambda: site.fleet.status(second).devices.done == 13)
            site.fleet.steer(second, "back", site.patience)
            back = site.end(second)
            assert (back.state, back.devices) == ("stopped", DeviceCounts(back=12, done=1))
            assert "previous module was overwritten" in next(iter(back.reasons))
            assert site.versions() == {0, 5, 6}  # the late one had none before


def test_rollout_survives_packet_loss_server_kill_and_offline_devices(
    site: Site, simulator: Path, net: Image
) -> None:
    with site.devices(simulator, 2, first=100):
        pass
    with site.devices(simulator, 8, loss=0.05):
        rollout = site.start(images.signed(net, site.signer), groups=("100%",), at_once=5)
        site.until(lambda: site.fleet.status(rollout).devices.updating)
        site.restart()
        site.until(lambda: site.fleet.status(rollout).devices == DeviceCounts(done=8, waiting=2))
        assert site.end(rollout).state == "done"
        with site.devices(simulator, 2, first=100):
            site.until(lambda: site.fleet.status(rollout).devices == DeviceCounts(done=10))


def test_dtls_rollout_survives_silence_in_mid_transfer(
    site: Site, simulator: Path, net: Image
) -> None:
    key = site.fleet.add(["sim-1"], {"site": "Oslo"}).devices["sim-1"].key
    line, last_block = SecureLine(site.port + 1), 1000
    site.until(lambda: line.shake("sim-1", key))

    def passes(data: bytes) -> bool:
        block = Message.decode(data).opt.block1
        return block is None or block.block_number <= last_block

    with relay(line, passes) as port, site.devices(simulator, 1, port=port):
        assert site.device("sim-1").registration.secure
        assert site.end(site.start(images.signed(net, site.signer), to=["site=oslo"])).devices.done
        last_block = 1
        longer = net.content + random.Random(1).randbytes(5000)
        rollout = site.start(images.signed(net, site.signer, 2, content=longer), timeout=2)
        ended = site.end(rollout)
        assert (ended.state, ended.devices.failed, site.versions()) == ("running", 0, {1})
        last_block = 1000
        site.until(lambda: site.fleet.status(rollout).state == "done")


def test_a_restart_does_not_forget_a_silent_canary(site: Site, simulator: Path, net: Image) -> None:
    key, line = site.fleet.add(["sim-1"]).devices["sim-1"].key, SecureLine(site.port + 1)
    site.until(lambda: line.shake("sim-1", key))
    with relay(line, lambda data: len(data) < 500) as port, site.devices(simulator, 1, port=port):
        rollout = site.start(images.signed(net, site.signer))
        site.until(lambda: any(p.answered for p in site.fleet.status(rollout).progress.values()))
    site.restart()
    assert site.fleet.steer(rollout, "resume", site.patience).devices == DeviceCounts(updating=1)
    site.fleet.remove(["sim-1"])
    ended = site.end(rollout)
    assert (ended.state, ended.devices) == ("done", DeviceCounts())


def test_a_second_server_stands_by_until_the_first_has_stopped(site: Site) -> None:
    second = site.process("second", site.port + 2)
    second.start()
    try:
        second.await_page("/readyz", "standby", status=503)
        site.server.terminate()
        assert site.server.await_end(60) == 0
        second.await_page("/readyz", "active")
        line = Line(site.port + 2)
        line.send(b"\x40\x00\x12\x34")  # CoAP's ping
        assert line.receive(60) == b"\x70\x00\x12\x34"
    finally:
        second.kill()


def test_transfer_ends_when_its_rollout_is_rolled_back(
    site: Site, simulator: Path, net: Image
) -> None:
    blocks, held = [], True

    def passes(data: bytes) -> bool:
        block = Message.decode(data).opt.block1
        blocks.extend([block.block_number] if block else [])
        return block is None or not held

    with relay(Line(site.port), passes) as port, site.devices(simulator, 1, port=port):
        file = images.signed(net, site.signer)
        rollout = site.start(file)
        site.until(lambda: blocks)
        site.fleet.steer(rollout, "back", site.patience)
        held = False
        assert (site.end(rollout).state, set(blocks)) == ("back", {0})
        with pytest.raises(UsageError, match="net-1 has already used version 1"):
            site.start(file)
