"""Managing a fleet while no server runs: what is stored, and what is refused."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from tests.support.devices.documented_image import IMAGE
from tests.support.devices.images import M55, signed
from tinymlaas import RolloutPlan
from tinymlaas.cli.fleet_options import parse_share, split_pairs
from tinymlaas.client.fleet.fleet import Fleet
from tinymlaas.contract.client_errors import UnknownDevice, UnknownRollout
from tinymlaas.contract.errors import Rejection, StoreError, UsageError
from tinymlaas.contract.fleets.devices import DeviceFacts, DeviceList, DeviceStatus
from tinymlaas.contract.fleets.rollout_status import RolloutDetail
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.storage.directory import DirectoryStore
from tinymlaas.storage.fleet_store import FleetStore, list_tenants
from tinymlaas.storage.retention import sweep
from tinymlaas.targets import catalog
from tinymlaas.targets.reported import profile_of

SIGNER = LocalSigner.generate()


@pytest.fixture
def fleet(tmp_path: Path) -> Fleet:
    store = FleetStore(DirectoryStore(tmp_path), "acme")
    facts = (
        DeviceFacts(name="p10", maker="Acme, Inc.", peripherals="mic, imu", **M55),
        DeviceFacts(name="p2", board="nucleo-x", **M55),
    )
    store.write_devices(DeviceList(devices=[DeviceStatus(facts=f, online=True) for f in facts]))
    made = Fleet(store)
    made.label(["p2", "new"], {"Site": "Tromsø Nord"})
    return made


@pytest.mark.parametrize(
    ("to", "names"),
    [
        ("name=*", "new p2 p10"),
        ("BOARD=Nucleo-*,site=TROMSØ nord", "p2"),
        ("site = 'tromsø nord'  dsp=true", "p2"),
        ("maker=acme, inc.; fpu=double", "p10"),
        ("name=p2, new", "new p2"),
        ("peripherals=imu", "p10"),
        ("site=oslo", ""),
    ],
)
def test_device_filters_accept_common_spellings(fleet: Fleet, to: str, names: str) -> None:
    assert [d.facts.name for d in fleet.devices(split_pairs([to], "--to")).devices] == names.split()


@pytest.mark.parametrize("to", ["", "nucleo", "=x", "sight=oslo", "name=p2,new board!=x"])
def test_malformed_device_filter_is_refused(fleet: Fleet, to: str) -> None:
    with pytest.raises(UsageError, match="write NAME="):
        fleet.devices(split_pairs([to], "--to"))


def test_share_option_parses_percentages_and_fractions() -> None:
    assert {parse_share(text, "-") for text in ("2%", " 2,0 %", "0.02", ".02")} == {0.02}
    for text in ("2", "1", "101%", "-1%", "nan", ""):
        with pytest.raises(UsageError, match="is not a share"):
            parse_share(text, "-")


def test_rollout_commands_are_stored_while_no_server_runs(fleet: Fleet) -> None:
    order = fleet.start_images([signed(IMAGE, SIGNER, 4)], RolloutPlan(to=("name=p*",)))
    status = fleet.steer(order.rollout_id, "pause")
    assert (status.rollout_id, status.state, status.devices.waiting) == ("net-1", "running", 2)
    assert not fleet.device("p2").online
    assert [line[:16] for line in fleet.remarks] == ["no device server", "'pause' is store"]
    for wrong in ("net-2", "other-1", "../x", "net-" + "9" * 30):
        with pytest.raises(UnknownRollout):
            fleet.status(wrong)


def test_images_that_no_device_can_take_are_refused(fleet: Fleet) -> None:
    for files, reason in [
        ([signed(IMAGE, SIGNER, 3)], "it has already run version 3"),
        ([signed(IMAGE, SIGNER, 4, arena_bytes=5000)], "the arena needs 5,000 bytes"),
        ([signed(IMAGE, SIGNER, 4), signed(IMAGE, SIGNER, 5)], "of one version"),
        ([b"PK"], "not a module image"),
    ]:
        with pytest.raises(Rejection, match=reason):
            fleet.start_images(files)
    assert not fleet.rollouts().rollouts


def test_devices_are_added_with_keys_labelled_and_removed(fleet: Fleet) -> None:
    first = fleet.add(["p2"]).devices["p2"]
    assert (len(first.key), first.labels) == (32, {"site": "Tromsø Nord"})
    assert not any("unchanged" in each for each in fleet.remarks)
    again = fleet.add(["p2"], {"site": ""}).devices["p2"]
    assert fleet.remarks[-1] == "p2 had a key already, which is unchanged: --key replaces it"
    assert (again.key, again.labels) == (first.key, {})
    assert first.key not in fleet.devices().model_dump_json() + repr(first)
    assert fleet.add(["p2"], key="AB:" * 15 + "AB").devices["p2"].key == "ab" * 16
    for wrong in ((["a b"],), (["a"], {"core": "x"}), (["a"], {"x": "\n"}), (["a"], {}, "12")):
        with pytest.raises(UsageError):
            fleet.add(*wrong)
    fleet.remove(["new", "p10"])
    assert [each.facts.name for each in fleet.devices().devices] == ["p2"]
    with pytest.raises(UnknownDevice):
        fleet.device("new")


def test_concurrent_fleet_clients_lose_no_update(fleet: Fleet) -> None:
    file = signed(IMAGE, SIGNER, 9)

    def work(number: int) -> tuple[str, str]:
        order = fleet.start_images([file])
        return fleet.add([f"d{number}"]).devices[f"d{number}"].key, order.rollout_id

    with ThreadPoolExecutor(6) as pool:
        keys, rollouts = zip(*pool.map(work, range(18)), strict=True)
    assert tuple(d.key for d in fleet.add([f"d{n}" for n in range(18)]).devices.values()) == keys
    assert len(set(rollouts)) == len(fleet.rollouts().rollouts) == 18


def test_fleet_records_are_never_swept_or_overwritten(fleet: Fleet, tmp_path: Path) -> None:
    store = DirectoryStore(tmp_path)
    fleet.start_images([signed(IMAGE, SIGNER, 4)])
    assert not sweep(store, timedelta(days=1), datetime.now(UTC) + timedelta(days=999)).removed
    assert list_tenants(store) == ["acme"]
    (path,) = tmp_path.glob("fleets/acme/inbox/enrolment/*")
    newer = json.loads(path.read_text()) | {"of a newer version": 1}
    path.chmod(0o600)
    path.write_text(json.dumps(newer))
    assert fleet.device("p2").labels
    path.write_text("{")
    with pytest.raises(StoreError, match="cannot be read"):
        fleet.add(["p2"])
    assert list(path.parent.iterdir()) == [path]


def test_device_facts_give_a_board_profile() -> None:
    m4 = {"name": "a", "core": "cortex-m4", "dsp": True, "board": "nucleo-l4r5zi"}
    assert profile_of(DeviceFacts(**m4, fpu="single")) == catalog.get("nucleo-l4r5zi")
    own = profile_of(DeviceFacts(**m4, slot_bytes=48 << 10)).capability_class()
    assert (own.fpu, own.float_abi, own.capacity("flash")) == ("none", "soft", 64 << 10)
    with pytest.raises(Rejection, match="reports the core 'z80'"):
        profile_of(DeviceFacts(name="a", core="z80"))


def test_replaced_firmware_rollout_cannot_be_resumed(tmp_path: Path) -> None:
    store = FleetStore(DirectoryStore(tmp_path), "acme")
    store.write_devices(
        DeviceList(devices=[DeviceStatus(facts=DeviceFacts(name="p", firmware="1"))])
    )
    fleet = Fleet(store)
    order = fleet.start_firmware(b"firmware", version="2.0")
    assert order.firmware.stated
    detail = RolloutDetail(firmware=True, replaced=True)
    store.write_status(fleet.status(order.rollout_id).model_copy(update={"detail": detail}), set())
    with pytest.raises(UsageError, match="a newer rollout has taken over"):
        fleet.steer(order.rollout_id, "resume")
