"""The device server sends weights to the devices that have their code, by both transports."""

from __future__ import annotations

import contextlib
import itertools
import threading
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from tests.integration.devices.fleets import Site
from tests.support.devices import images, weights_device
from tests.support.devices.updater_device import KEY, SIGNER
from tests.support.devices.weights import NET, OTHER, RETRAINED, Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.fleets.device_report import Action
from tinymlaas.contract.fleets.devices import LINKED_VERSION
from tinymlaas.contract.fleets.rollout_order import RolloutPlan
from tinymlaas.contract.fleets.rollout_status import DeviceCounts, RolloutStatus
from tinymlaas.devices.simulation import compile_simulator
from tinymlaas.module import image
from tinymlaas.module.image import Image


@pytest.fixture(scope="module")
def simulators(tmp_path_factory: pytest.TempPathFactory) -> dict[Code, Path]:
    return {
        code: compile_simulator(tmp_path_factory.mktemp(code.name), "-O0", code=code.sources())
        for code in (NET, OTHER)
    }


def start(site: Site, version: int, *made: Image, **plan: object) -> str:
    files = [images.signed(each, SIGNER, version) for each in made]
    wanted = RolloutPlan.model_validate({"groups": ["100%"], **plan})
    return site.fleet.start_images(files, wanted).rollout_id


def roll_back(site: Site, rollout: str) -> RolloutStatus:
    site.fleet.steer(rollout, "back", site.patience)
    return site.end(rollout)


def versions(site: Site) -> list[int]:
    return [each.facts.version for each in site.store.read_devices().devices]


def test_each_device_of_a_mixed_fleet_gets_the_image_for_its_code(
    site: Site, simulators: dict[Code, Path], simulator: Path, tmp_path: Path
) -> None:
    def sent(kind: str) -> float:
        return site.metric(f'tinymlaas_device_package_bytes_total{{kind="{kind}"}}')

    with contextlib.ExitStack() as stack:
        for first, program in enumerate((*simulators.values(), simulator), 1):
            stack.enter_context(site.devices(program, 1, first, key=SIGNER.public_key))
        facts = [site.device(f"sim-{number}").facts for number in (1, 2, 3)]
        assert [each.code_id for each in facts] == [NET.code_id, OTHER.code_id, ""]
        assert [each.runs_linked_weights for each in facts] == [True, True, False]
        first = start(site, 2, NET.image(9), OTHER.image(5), images.make(tmp_path / "code"))
        assert (site.end(first).devices, versions(site)) == (DeviceCounts(done=3), [2, 2, 2])

        whole, second = sent("image"), start(site, 3, NET.image(11), done_at=0.3, timeout=5)
        status = site.end(second)
        assert (versions(site), sent("image")) == ([3, 2, 2], whole)
        assert 0 < sent("delta") < 200
        assert f"({OTHER.code_id[:12]}): start with --for" in status.progress["sim-2"].reason
        assert "has no updatable module" in status.progress["sim-3"].reason
        with pytest.raises(UsageError, match="sim-1: it takes only weights"):
            start(site, 4, images.make(tmp_path / "more"), to=["name=sim-1"])

        roll_back(site, second)
        assert roll_back(site, first).devices == DeviceCounts(back=3)
        assert versions(site) == [LINKED_VERSION, LINKED_VERSION, 0]


@pytest.mark.slow
def test_bad_first_weights_are_rolled_back_to_the_linked_ones(
    site: Site, simulators: dict[Code, Path]
) -> None:
    how = {"key": SIGNER.public_key, "noise": True, "crash_on": 3}
    with site.devices(simulators[NET], 12, **how):
        for version, made, why in (
            (2, NET.image(9, off_by=1), "failed its self-test"),
            (3, NET.image(NET.linked_factor), "crashed on trial"),
        ):
            status = site.end(start(site, version, made, groups=["1", "100%"]))
            assert (status.state, status.devices.failed) == ("back", 1)
            assert why in "".join(status.reasons)
        # These pass self-test and trial: only the comparison with the linked weights can tell.
        status = site.end(start(site, 4, NET.image(0), groups=["8", "100%"], soak=20))
        assert (status.state, status.devices) == ("back", DeviceCounts(back=8, waiting=4))
        assert status.detail.evidence.paired_devices == 8
        assert set(versions(site)) == {LINKED_VERSION}


@pytest.mark.slow
def test_device_whose_firmware_has_other_code_is_updated_again(
    site: Site, simulators: dict[Code, Path]
) -> None:
    def firmware(code: Code) -> contextlib.AbstractContextManager[object]:
        return site.devices(simulators[code], 1, key=SIGNER.public_key)

    with firmware(NET):
        only_net = start(site, 2, NET.image(9))
        assert site.end(only_net).devices == DeviceCounts(done=1)
    with firmware(OTHER):
        facts = site.device("sim-1").facts
        assert (facts.runs_linked_weights, facts.other_code_version) == (True, 2)
        of_net = site.fleet.order(only_net).linked_ids  # as --for gives them
        both = start(site, 3, OTHER.image(5), NET.image(11), linked_ids=of_net)
        assert site.end(both).state == "done"
    with firmware(NET):  # the last rollout has weights for it too
        site.until(lambda: versions(site) == [3] and not site.device("sim-1").facts.on_trial)
        assert site.device("sim-1").facts.code_id == NET.code_id


@pytest.mark.slow
def test_rollout_leaves_a_device_alone_whose_new_firmware_has_other_weights(
    site: Site, simulators: dict[Code, Path], tmp_path: Path
) -> None:
    (folder := tmp_path / "retrained").mkdir()
    retrained = compile_simulator(folder, "-O0", code=RETRAINED.sources())
    with site.devices(simulators[NET], 1, key=SIGNER.public_key):
        first = start(site, 2, NET.image(9))
        assert site.end(first).devices == DeviceCounts(done=1)
    with site.devices(retrained, 1, key=SIGNER.public_key):
        site.until(lambda: site.fleet.status(first).detail.replaced)
        facts = site.device("sim-1").facts
        assert (facts.runs_linked_weights, facts.superseded_version) == (True, 2)
        assert (site.fleet.status(first).detail.running, facts.accepts(2)) == (0, False)
        assert site.end(start(site, 3, NET.image(11))).devices == DeviceCounts(done=1)


@pytest.mark.slow
def test_refusals_by_the_device_name_the_way_on(
    site: Site, simulators: dict[Code, Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    def reason(rollout: str) -> str:
        site.until(lambda: site.fleet.status(rollout).devices.failed)
        return site.fleet.status(rollout).progress["sim-1"].reason

    with site.devices(simulators[NET], 1, key=SIGNER.public_key):
        assert "give --change-scales" in reason(start(site, 2, NET.image(9, scale=0.5)))
        rescaled = start(site, 3, NET.image(9, scale=0.5), change_scales=True)
        assert site.end(rescaled).devices == DeviceCounts(done=1)
        decode = image.decode  # the order then names the wrong code, so the server sends it
        monkeypatch.setattr(image, "decode", lambda it: replace(decode(it), code_id=NET.code_id))
        assert "start with --for" in reason(start(site, 4, OTHER.image(5, scale=0.5)))
        assert versions(site) == [3]


def infer_on_zeros(device: weights_device.Device) -> None:
    for _ in range(4):
        device.infer(bytes(4))


@contextlib.contextmanager
def relayed(
    site: Site, folder: Path, infer: Callable[[weights_device.Device], object] = infer_on_zeros
) -> Iterator[weights_device.Device]:
    """Run a device without LwM2M, and a gateway that does what the answers to its reports say."""
    device, stopped = (
        weights_device.Device(weights_device.compile_library(folder)),
        threading.Event(),
    )

    def live() -> None:
        while not stopped.wait(0.3):
            infer(device)
            order = site.fleet.report(device.write_report(size=812))
            if order.action is Action.FETCH:
                device.update(site.fleet.image(order.image), inferences=0)
            elif order.action is Action.BACK and device.standing()[0] == order.version:
                device.call("return")

    site.fleet.add(["pump"], key=KEY.hex())
    thread = threading.Thread(target=live)
    thread.start()
    try:
        site.until(lambda: "pump" in site.online())
        yield device
    finally:
        stopped.set()
        thread.join()


@pytest.mark.slow
def test_relayed_device_takes_weights_and_returns_to_the_linked_ones(
    site: Site, tmp_path: Path
) -> None:
    with relayed(site, tmp_path) as device:
        facts = site.device("pump").facts
        assert (facts.code_id, facts.linked_id) == (NET.code_id, "6e340b9c20d65444")
        first = start(site, 2, OTHER.image(5), NET.image(9))
        assert site.end(first).devices == DeviceCounts(done=1)
        bad = site.end(start(site, 3, NET.image(7, fails=True)))
        assert (bad.reasons, versions(site)) == ({"the module returned errors on trial": 1}, [2])
        assert roll_back(site, first).devices == DeviceCounts(back=1)
    assert device.factor() == NET.linked_factor


@pytest.mark.slow
def test_bad_weights_on_one_device_are_taken_back_after_the_rollout_is_done(
    site: Site, tmp_path: Path
) -> None:
    has_varied_inputs, seconds = threading.Event(), itertools.count(step=60)

    def infer(device: weights_device.Device) -> None:
        if not has_varied_inputs.is_set():
            return infer_on_zeros(device)
        for _ in range(16):
            device.set_clock(next(seconds))
            device.run(1)
        return None

    with relayed(site, tmp_path, infer) as device:
        rollout = start(site, 2, NET.image(0))
        assert site.end(rollout).state == "done"
        has_varied_inputs.set()
        site.until(lambda: site.fleet.status(rollout).state == "back")
        assert [each.version_label for each in site.fleet.status(rollout).field] == ["2", "linked"]
    assert device.factor() == NET.linked_factor
