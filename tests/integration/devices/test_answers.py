"""A new module's answers are compared with the former one's: before the start, and on devices."""

from __future__ import annotations

import re
from collections import defaultdict
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import onnx
import pytest

from tests.integration.devices.fleets import Site
from tests.support.cli.runner import Cli, Ran
from tests.support.devices import images
from tests.support.devices.bench import SIGNER
from tests.support.project.project import ROOT
from tests.support.web.api.served_api import ACME, served
from tinymlaas import HttpClient
from tinymlaas.client.fleet.fleet import Fleet
from tinymlaas.client.inference.former_module import match_outputs
from tinymlaas.client.jobs.fleet_images import ImageMaker
from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.fleets.devices import DeviceFacts, DeviceList, DeviceStatus
from tinymlaas.contract.fleets.field import ExpectedChange
from tinymlaas.contract.fleets.rollout_order import RolloutOrder, RolloutPlan
from tinymlaas.contract.fleets.rollout_status import DeviceCounts, DeviceProgress, RolloutStatus
from tinymlaas.contract.module.compiler import ArenaTensor
from tinymlaas.module import image
from tinymlaas.module.image import Image
from tinymlaas.storage.directory import DirectoryStore
from tinymlaas.storage.fleet_store import FleetStore
from tinymlaas.targets.reported import facts_from_profile

VALUES = 5  # the code of that meaning


@pytest.fixture(scope="module")
def good(tmp_path_factory: pytest.TempPathFactory) -> Image:
    made = images.make(tmp_path_factory.mktemp("good") / "net")
    return replace(made, model_digest="1" * 64, meaning=VALUES, stateless=True)


@pytest.fixture(scope="module")
def deaf(tmp_path_factory: pytest.TempPathFactory) -> Image:
    made = images.make_deaf(tmp_path_factory.mktemp("deaf") / "net")
    return replace(made, model_digest="2" * 64, meaning=VALUES, stateless=True)


class StoredFleet:
    """A fleet without a server, whose one device is made to run what is rolled out."""

    def __init__(self, folder: Path) -> None:
        self.store, remarks = FleetStore(DirectoryStore(folder), "local"), list[str]()
        maker = ImageMaker(Mock(), Mock(), Mock(), remarks)
        self.fleet, self.version = Fleet(self.store, maker, remarks), 0
        self._list_device()

    def _list_device(self) -> None:
        sizes = {"slot_bytes": 1 << 16, "arena_bytes": 512, "newest": self.version}
        facts = DeviceFacts(name="pump", core="host", version=self.version, **sizes)
        self.store.write_devices(DeviceList(devices=(DeviceStatus(facts=facts, online=True),)))

    def add_devices(self, version: int) -> None:
        """List nine more devices, until the next rollout."""
        (pump,) = self.store.read_devices().devices
        facts = (
            pump.facts.model_copy(update={"name": f"valve-{number}", "version": version})
            for number in range(9)
        )
        fleet = (pump, *(DeviceStatus(facts=each, online=True) for each in facts))
        self.store.write_devices(DeviceList(devices=fleet))

    def roll_out(self, made: Image, end: str = "done", **how: object) -> RolloutOrder:
        order = self.fleet.start_images([images.signed(made, SIGNER, self.version + 1)], **how)
        known = order.model_dump(include={"rollout_id", "model", "version"})
        rows = {"pump": DeviceProgress(step="done")}
        self.store.write_status(RolloutStatus(**known, state=end, progress=rows))
        self.version += 1
        self._list_device()
        return order


def test_earlier_model_is_recognised_unless_its_rollout_had_failed(
    good: Image, deaf: Image, tmp_path: Path
) -> None:
    stored = StoredFleet(tmp_path)
    rolled = ((good, "done"), (good, "done"), (deaf, "stopped"), (good, "done"), (deaf, "done"))
    assert [stored.roll_out(*each).returns_to for each in rolled] == ["", "", "", "net-2", ""]


@pytest.mark.parametrize(("off", "earlier"), [(0, "net-1"), (1, "")])
def test_other_build_of_an_earlier_file_is_recognised_only_if_it_answers_alike(
    good: Image, deaf: Image, tmp_path: Path, off: int, earlier: str
) -> None:
    stored = StoredFleet(tmp_path / "store")
    stored.roll_out(good)
    stored.roll_out(deaf)
    build = good.content[:-1] + bytes([good.content[-1] ^ off])  # the self-test's answer
    assert stored.roll_out(replace(good, content=b"\xff" + build[1:])).returns_to == earlier


@pytest.mark.slow
def test_model_that_was_tried_on_one_device_is_still_refused_on_samples(
    good: Image, deaf: Image, tmp_path: Path
) -> None:
    stored, data = StoredFleet(tmp_path), np.random.default_rng(0).integers(0, 60, (50, 4), "u1")
    stored.roll_out(deaf)
    stored.roll_out(good)
    stored.add_devices(version=2)
    with pytest.raises(Rejection, match="give --change-answers"):
        stored.roll_out(deaf, data=data)


@pytest.mark.parametrize(("version", "earlier"), [(2, ""), (0, "net-1")])
def test_model_that_was_tried_on_one_device_is_still_judged_on_the_fleet(
    good: Image, deaf: Image, tmp_path: Path, version: int, earlier: str
) -> None:
    stored = StoredFleet(tmp_path)
    stored.roll_out(deaf)
    stored.roll_out(good)
    stored.add_devices(version)
    assert stored.roll_out(deaf).returns_to == earlier


@pytest.mark.slow
def test_model_that_is_worse_on_the_users_samples_is_not_rolled_out(
    good: Image, deaf: Image, tmp_path: Path
) -> None:
    stored, data = StoredFleet(tmp_path), np.random.default_rng(0).integers(0, 60, (500, 4), "u1")
    stored.roll_out(good, data=data)
    ending = "former one here: no device runs one. Test it before it goes to all devices"
    assert stored.fleet.remarks[-1].endswith(ending)
    with pytest.raises(Rejection, match=r"on 256 samples, against the module of net-1: .*answers"):
        stored.roll_out(deaf, data=data)
    assert len(stored.fleet.rollouts().rollouts) == 1
    stored.roll_out(replace(good, model_digest="3" * 64), data=data)
    assert stored.fleet.remarks[-1].startswith("on 256 samples, against the module of net-1: ")
    stored.roll_out(deaf, data=data, plan=RolloutPlan(change_answers=True))
    assert stored.roll_out(good, data=data).returns_to == "net-1"


@pytest.mark.parametrize(("arena", "warns"), [(507, False), (508, True)])
def test_start_warns_of_devices_without_room_for_both_modules(
    good: Image, tmp_path: Path, arena: int, warns: bool
) -> None:
    stored = StoredFleet(tmp_path)
    stored.roll_out(good)
    stored.roll_out(replace(good, arena_bytes=arena))
    said = "1 of 1 devices cannot compare the new module with theirs: the two modules need 513"
    assert any(each.startswith(said) for each in stored.fleet.remarks) == warns


def test_expected_change_reaches_a_farm_over_http(good: Image, tmp_path: Path) -> None:
    fleet = HttpClient(served(SimpleNamespace(fleet=StoredFleet(tmp_path).fleet)), ACME).fleet
    plan = RolloutPlan(expected=ExpectedChange(changed=0.5))
    assert fleet.start_images([images.signed(good, SIGNER)], plan).expected == plan.expected


@pytest.mark.parametrize(
    ("former", "names", "places"),
    [
        ("ab", "ab", None),
        ("ab", "BA", [1, 0]),
        ("ab", "ax", None),
        ("ab", "xab", [1, 2]),
        ("", "xab", [0, 1]),
    ],
)
def test_outputs_are_matched_by_the_names_of_their_classes(
    good: Image, former: str, names: str, places: list[int] | None
) -> None:
    def with_classes(count: int) -> Image:
        specs = images.INPUT, images.OUTPUT.model_copy(update={"shape": (count,)})
        table = image.encode_tensor_table([ArenaTensor(spec=each, offset=0) for each in specs])
        return replace(good, tensors=image.HEADER_BYTES, content=table, meaning=0)

    assert match_outputs(with_classes(len(names)), with_classes(2), names, former) == places


@pytest.mark.slow
def test_labelled_samples_refuse_a_worse_model_unless_that_is_accepted(
    good: Image, deaf: Image, tmp_path: Path
) -> None:
    stored, x = StoredFleet(tmp_path), np.random.default_rng(0).integers(0, 60, (300, 4), "u1")
    np.savez(data := tmp_path / "field.npz", x=x, y=x[:, :3].sum(1) + 8)
    stored.roll_out(good)
    with pytest.raises(Rejection, match=r"module is worse .* R² is .*was 100%.*--accept-worse"):
        stored.roll_out(deaf, data=data, plan=RolloutPlan(change_answers=True))
    assert (
        stored.roll_out(deaf, data=data, plan=RolloutPlan(accept_worse=True)).expected.former == 1
    )
    (values,) = stored.roll_out(replace(good, model_digest="3" * 64), data=data).expected.values
    assert (values.former_mean, values.mean) == (0, pytest.approx(x[:, :3].sum(1).mean() + 8))


@pytest.mark.slow
def test_lwm2m_devices_return_from_a_deaf_model_and_then_cost_one_read_a_wake(
    good: Image, deaf: Image, site: Site, simulator: Path
) -> None:
    def traffic() -> float:
        return site.metric("tinymlaas_device_traffic_bytes_total")

    with site.devices(simulator, 5, noise=True, lifetime=8):
        site.end(site.start(images.signed(good, site.signer, 1), groups=("100%",)))
        status = site.end(site.start(images.signed(deaf, site.signer, 2)))
        assert (status.state, status.devices) == ("back", DeviceCounts(back=1, waiting=4))
        assert site.versions() == {1}
        before, seen = traffic(), defaultdict[str, set[int]](set)

        def have_all_woken_often() -> bool:
            for each in site.fleet.devices().devices:
                seen[each.facts.name].add(each.counters.inferences)
            return all(len(each) > 4 for each in seen.values())

        site.until(have_all_woken_often)
        wakes = sum(len(each) - 1 for each in seen.values())
        assert (traffic() - before) / wakes < 400  # a read of the whole object takes twice that


@pytest.mark.slow
def test_quantised_model_is_compared_on_labelled_samples_for_a_cortex_m4(cli: Cli) -> None:
    store, digits = (
        FleetStore(DirectoryStore(cli.home / "store"), "local"),
        ROOT / "examples/digits",
    )

    def start(model: Path, running: int, *options: object) -> Ran:
        board = {"name": "pump", "board": "mps2-an386", **facts_from_profile("mps2-an386")}
        facts = DeviceFacts(**board, version=running, scaled_tensors=3)
        store.write_devices(DeviceList(devices=(DeviceStatus(facts=facts, online=True),)))
        calibration = "--calibration", digits / "calibration_digits.npz"
        return cli("rollout", "start", model, "--compiler", "native", *calibration, *options)

    assert start(digits / "digits.onnx", 0).status == 0
    order = store.read_rollout_order(1)
    assert image.decode(store.read_image(order.images[0].digest)).stateless
    model = onnx.load(digits / "digits.onnx")
    for tensor in model.graph.initializer:  # exchanges four classes; at chance it would stop sooner
        values = onnx.numpy_helper.to_array(tensor)
        if 10 in values.shape:
            rolled = np.take(values, [1, 2, 3, 0, *range(4, 10)], values.shape.index(10))
            tensor.CopyFrom(onnx.numpy_helper.from_array(rolled, tensor.name))
    onnx.save(model, cli.home / "rolled.onnx")
    refused = start(cli.home / "rolled.onnx", order.version, "--data", digits / "test_digits.npz")
    assert (refused.status, len(store.read_inbox().rollouts)) == (2, 1), refused
    assert re.search(r"against the module of digits-1: .*accuracy", " ".join(refused.err.split()))


@pytest.mark.slow
def test_rollout_takes_the_option_that_the_stop_at_chance_names(cli: Cli) -> None:
    store = FleetStore(DirectoryStore(cli.home / "store"), "local")
    facts = DeviceFacts(name="pump", board="mps2-an386", **facts_from_profile("mps2-an386"))
    store.write_devices(DeviceList(devices=(DeviceStatus(facts=facts, online=True),)))
    digits = ROOT / "examples/digits"
    with np.load(digits / "test_digits.npz") as arrays:
        np.savez(cli.home / "shifted.npz", **{**arrays, "labels": (arrays["labels"] + 1) % 10})
    options = ("--compiler", "native", "--calibration", "shifted.npz")
    command = ("rollout", "start", digits / "digits.onnx", *options)

    assert "--accept-loss" in str(cli(*command))
    accepted = cli(*command, "--accept-loss")
    assert accepted.status == 0, accepted


@pytest.mark.parametrize(
    ("names", "is_meant", "warns"), [("ba", False, True), ("ba", True, False), ("ax", False, False)]
)
def test_start_warns_of_a_class_that_has_another_number(
    good: Image, tmp_path: Path, names: str, is_meant: bool, warns: bool
) -> None:
    stored = StoredFleet(tmp_path)
    stored.roll_out(good, plan=RolloutPlan(classes=("a", "b")))
    stored.roll_out(good, plan=RolloutPlan(classes=tuple(names), change_answers=is_meant))
    assert any("'a' was number 0, and is 1" in each for each in stored.fleet.remarks) == warns
