"""Which keys sign a rollout's images, which images are refused, and what a key list says."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.support.devices.documented_image import IMAGE
from tests.support.devices.images import M55, signed
from tests.support.devices.owners import Owner, ReadyMaker
from tests.support.web.api.served_api import ACME, served
from tinymlaas import HttpClient
from tinymlaas.cli import device_keys
from tinymlaas.cli.output import Output
from tinymlaas.client.fleet import fleet_keys, images
from tinymlaas.client.fleet.fleet import Fleet
from tinymlaas.contract.errors import Failure, UsageError, VerificationError
from tinymlaas.contract.fleets.device_keys import DeviceKeys, FleetKeys
from tinymlaas.contract.fleets.devices import DeviceFacts, DeviceList, DeviceStatus
from tinymlaas.contract.fleets.rollout_order import RolloutOrder
from tinymlaas.module import image
from tinymlaas.module.signing import image_signature, key_folder, key_list
from tinymlaas.module.signing.keys import LocalSigner, PublicKey
from tinymlaas.module.signing.remote_signer import RemoteSigner
from tinymlaas.storage.fleet_store import FleetStore
from tinymlaas.storage.memory import MemoryStore


@pytest.fixture
def owner(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Owner:
    return Owner(tmp_path / "keys", monkeypatch)


def trusting(*keys: LocalSigner, root: PublicKey | None = None) -> dict[str, object]:
    ids = tuple(each.public_key.key_id for each in keys)
    return {"trusted_keys": DeviceKeys(root=root.key_id if root else "", keys=ids)}


def fleet_of(*devices: dict[str, object]) -> Fleet:
    store, remarks = FleetStore(MemoryStore(), "acme"), list[str]()
    facts = (DeviceFacts(name=f"d{at}", **M55 | each) for at, each in enumerate(devices))
    store.write_devices(DeviceList(devices=[DeviceStatus(facts=f, online=True) for f in facts]))
    return Fleet(store, ReadyMaker(IMAGE, remarks), remarks)


def latest(found: FleetKeys) -> key_list.KeyList:
    return fleet_keys.stored_key_lists(found)[-1].content


def public(*signers: LocalSigner) -> tuple[PublicKey, ...]:
    return tuple(each.public_key for each in signers)


def is_signed_by(order: RolloutOrder, *signers: LocalSigner) -> bool:
    pairs = zip(order.images, signers, strict=True)
    return all(signer.public_key.key_id in each.signers for each, signer in pairs)


def test_the_signer_is_found_from_the_signature_alone() -> None:
    for version in range(1, 40):
        signer = LocalSigner.generate()
        data = signed(IMAGE, signer, version)
        assert signer.public_key.key_id in image_signature.recover_key_ids(data)
        for at in (version, 64 + 4 * version):
            changed = data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]
            assert signer.public_key.key_id not in image_signature.recover_key_ids(changed)


def test_no_command_destroys_a_key(owner: Owner) -> None:
    had = [owner.first, owner.rotate(), owner.rotate(days=0)]
    owner.revoke(had[-1])
    had += [owner.new(), owner.new("fleet"), owner.rotate("fleet")]
    assert set(public(*key_folder.private_keys(owner.folder))) == set(public(*had))
    assert {path.stat().st_mode & 0o777 for path in owner.folder.rglob("*.key")} == {0o600}


def test_a_rollout_is_signed_by_each_key_that_a_device_needs(owner: Owner) -> None:
    first, second, third = owner.first, owner.rotate(days=0), owner.rotate()
    assert is_signed_by(fleet_of(trusting(third, second)).start("m"), third)
    mixed = fleet_of(trusting(first), trusting(third), trusting(LocalSigner.generate()))
    assert is_signed_by(mixed.start("m"), third, first)
    assert (
        "1 of 3 devices cannot install the update; d2: the image is not signed" in mixed.remarks[-1]
    )
    assert is_signed_by(fleet_of({}).start("m"), third, second, first)  # it does not report them
    owner.revoke(first)
    assert is_signed_by(fleet_of({}).start("m"), third, second)
    with pytest.raises(UsageError, match="none of the devices trusts key"):
        fleet_of(trusting(first)).start("m")


def test_pending_key_list_decides_which_key_signs_a_rollout(owner: Owner) -> None:
    fleet = fleet_of(trusting(owner.first, root=owner.root))
    second = owner.rotate(days=0)
    assert fleet.trust().groups[0].waiting
    assert is_signed_by(fleet.start("m"), second)


def test_images_that_no_device_would_take_start_no_rollout(owner: Owner) -> None:
    fleet, good = fleet_of(trusting(owner.first)), signed(IMAGE, owner.first, 9)
    for data in (signed(IMAGE, LocalSigner.generate(), 9), good[:88] + b"\x0a" + good[89:]):
        with pytest.raises(UsageError, match="not signed by a key that it trusts"):
            fleet.start_images([data])
    with pytest.raises(VerificationError, match="no valid signature"):
        fleet_of({}).start_images([bytes(64) + good[64:]])
    owner.revoke(owner.first)
    with pytest.raises(VerificationError, match=r"was revoked on .*: stolen"):
        fleet.start_images([good])
    assert not fleet.rollouts().rollouts


def test_unverifiable_image_signature_gives_a_warning(owner: Owner) -> None:
    fleet = fleet_of({})
    fleet.start_images([signed(IMAGE, owner.first, 9)])
    assert not [each for each in fleet.remarks if "cannot be checked" in each]
    fleet.start_images([signed(IMAGE, LocalSigner.generate(), 10)])
    assert [each for each in fleet.remarks if "cannot be checked" in each]


@pytest.mark.parametrize(("newest", "version"), [(3101011200, 3101011201), (2**32 - 2, None)])
def test_rollout_picks_a_version_that_devices_accept(
    owner: Owner, newest: int, version: int | None
) -> None:
    """One device that claims the highest version must not use up those of all the others."""
    order = fleet_of({"newest": newest}, {}).start("m")
    assert order.version == version if version else order.version < 2**32 - 2**20


def test_key_lists_follow_rotations_and_revocations(owner: Owner) -> None:
    fleet, first = fleet_of(trusting(owner.first, root=owner.root)), owner.first
    owner.new("tvm")  # a pool's key is no business of the devices
    second = owner.rotate()
    assert latest(fleet.trust()).keys == public(second, first)
    assert len(fleet.trust().lists) == 1
    third = owner.rotate(days=0)
    assert latest(fleet.trust()).keys == public(third, first)
    fleet.start_images([signed(IMAGE, third, 3_200_000_000)])
    fleet.start_images([signed(IMAGE, first, 4_000_000_000)])
    owner.revoke(first)
    found = latest(fleet.trust())
    assert (found.keys, found.revoked) == (public(third), (first.public_key.key_id[:8],))
    assert found.newest == 3_200_000_000
    versions = [each.content.version for each in fleet_keys.stored_key_lists(fleet.keys())]
    assert versions == sorted(set(versions))


def test_spare_key_is_not_dropped_without_a_request(owner: Owner, tmp_path: Path) -> None:
    spare, file = LocalSigner.generate(), tmp_path / "spare.pub"
    file.write_bytes(spare.public_key.pem)
    fleet, named = fleet_of(trusting(owner.first, spare, root=owner.root)), owner.new("fleet")
    with pytest.raises(UsageError, match=f"would stop trusting key {spare.public_key.key_id}"):
        fleet.trust()
    assert latest(fleet.trust(["fleet", str(file)])).keys == public(named, spare)
    renewed = owner.rotate("fleet", days=0)
    assert latest(fleet.trust()).keys == public(renewed, spare)
    assert is_signed_by(fleet.start("m", sign_with="fleet"), renewed)
    with pytest.raises(UsageError, match="must not sign images"):
        fleet.trust([str(owner.folder / "root.pub")])


def test_changing_the_root_key_needs_the_former_root(
    owner: Owner, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fleet = fleet_of(trusting(owner.first, root=owner.root))
    heir = Owner(tmp_path / "heir", monkeypatch)
    with pytest.raises(UsageError, match="--former-root"):
        fleet.trust()
    found = fleet.trust(former_root=owner.folder / "root.key")
    ends = key_list.final_keys(found.groups[0].keys, fleet_keys.stored_key_lists(found))
    assert (ends.root, ends.keys) == (heir.root.key_id, (heir.first.public_key.key_id,))
    (heir.folder / "root.key").rename(tmp_path / "offline.key")
    with pytest.raises(UsageError, match=r"root\.key is missing"):
        fleet.trust([str(owner.folder / "development.pub")])


def test_key_list_signed_by_an_unknown_root_is_ignored(owner: Owner) -> None:
    fleet, stranger = fleet_of(trusting(owner.first, root=owner.root)), LocalSigner.generate()
    forged = key_list.KeyList(2**32 - 1, stranger.public_key, public(LocalSigner.generate()))
    fleet.add_key_list(key_list.sign_key_list(forged, stranger))
    assert latest(fleet.trust()).keys == public(owner.first)


def test_firmware_embeds_our_root_key_only_with_our_signing_key(owner: Owner) -> None:
    second, file = owner.rotate(), owner.folder / "development.pub"
    keys, root, version = fleet_keys.keys_for_firmware((), None, [])
    assert (tuple(keys), root, version > 0) == (public(second, owner.first), owner.root, True)
    assert fleet_keys.keys_for_firmware([str(file)], None, []) == ([second.public_key], None, 0)
    assert fleet_keys.keys_for_firmware([str(file)], owner.folder / "root.pub", [])[1:] == (
        root,
        version,
    )


def test_a_key_is_found_by_name_fingerprint_and_file(owner: Owner) -> None:
    old, new = owner.new("fleet"), owner.rotate("fleet")
    made = image.decode(signed(IMAGE, old, 1))
    file = str(owner.folder / "builder-fleet.key")
    for key, signer in (("fleet", new), (old.public_key.key_id[:8].upper(), old), (file, new)):
        image_signature.verify(images.sign(made, key)[0], [signer.public_key])
    for wrong in ("flee", str(owner.folder / "builder-fleet.pub"), str(owner.folder)):
        with pytest.raises(UsageError):
            images.sign(made, wrong)
    owner.revoke(old)
    with pytest.raises(VerificationError, match="was revoked"):
        images.sign(made, old.public_key.key_id)


def test_a_signer_in_another_process_signs_images_and_nothing_else(
    owner: Owner, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    key, socket = owner.new("fleet"), tmp_path / "private" / "signer"
    command = [sys.executable, "-m", "tinymlaas.signer", "--images", "fleet", "--socket", socket]
    with subprocess.Popen([*command, "--keys", owner.folder], stdout=subprocess.PIPE) as process:
        try:
            process.stdout.readline()
            monkeypatch.setenv("TINYMLAAS_KEYS", str(tmp_path / "no keys here"))
            order = fleet_of(trusting(key)).start("m", sign_with=str(socket))
            assert is_signed_by(order, key)
            with pytest.raises(Failure, match="signs only images"):
                RemoteSigner(socket).sign(b"DSSEv1 30 application/vnd.tinymlaas.keys 1 x")
        finally:
            process.terminate()


def test_farm_holds_no_signing_key_but_knows_revocations_over_http(owner: Owner) -> None:
    store = fleet_of(trusting(owner.first, root=owner.root), {})._store
    url = served(SimpleNamespace(fleet=Fleet(store)))
    fleet, second = HttpClient(url, ACME).fleet, owner.rotate()
    owner.revoke(owner.first)
    assert latest(fleet.trust()).keys == public(second)
    assert [(each.devices, each.waiting) for each in fleet.keys().groups] == [(1, True), (1, False)]
    with pytest.raises(UsageError, match="not signed by the root"):
        fleet.add_key_list(bytes(128) + store.key_lists()[0][128:])
    with pytest.raises(VerificationError, match="key list revokes"):  # whoever lacks the keyring
        Fleet(store).start_images([signed(IMAGE, owner.first, 9)])
    assert is_signed_by(fleet.start_images([signed(IMAGE, second, 9)]), second)


def test_a_new_keyring_does_not_bring_back_the_retired_keys(owner: Owner, tmp_path: Path) -> None:
    """The steps are those of docs/devices/device-keys.md, "Change the root"."""
    fleet = fleet_of(trusting(owner.first, root=owner.root))
    stolen = owner.rotate(days=0)
    owner.revoke(stolen)
    current = owner.new()
    fleet.trust()
    for name in ("keyring.json", "root.key", "root.pub"):
        (owner.folder / name).rename(tmp_path / name)
    owner.new()
    assert fleet_keys.keys_for_firmware((), None, [])[0] == [current.public_key]
    assert latest(fleet.trust(former_root=tmp_path / "root.key")).keys == public(current)


def test_a_public_key_may_come_through_a_pipe(owner: Owner) -> None:
    """As in `tinymlaas agent --key <(openssl ec -pubout -in release.key)`."""
    key, (reading, writing) = LocalSigner.generate().public_key, os.pipe()
    try:
        with os.fdopen(writing, "wb") as pipe:
            pipe.write(key.pem)
        assert fleet_keys.keys_for_firmware([f"/dev/fd/{reading}"], None, [])[0] == [key]
    finally:
        os.close(reading)


def test_too_many_images_are_refused_with_advice(owner: Owner) -> None:
    url = served(SimpleNamespace(fleet=Fleet(fleet_of({})._store)))
    fleet = HttpClient(url, ACME).fleet
    fleet._maker = ReadyMaker(IMAGE, fleet.remarks)
    for _ in range(31):
        owner.rotate(days=0)
    assert len(fleet.start("m").images) == 32
    owner.rotate(days=0)
    with pytest.raises(UsageError, match=r"33 images.*--sign-with"):
        fleet.start("m")
    assert is_signed_by(fleet.start("m", sign_with=owner.first.public_key.key_id), owner.first)


def test_revoked_keys_and_outdated_key_lists_are_flagged(
    owner: Owner, capsys: pytest.CaptureFixture[str]
) -> None:
    fleet, first = fleet_of(trusting(owner.first, root=owner.root)), owner.first.public_key.key_id

    def shown(of: Fleet = fleet) -> tuple[bool, str]:
        device_keys._show_fleet_keys(Output(), of.keys(), as_json=False)
        out, err = capsys.readouterr()
        return f"trusting revoked {first}" in out, err.partition(", ")[2].strip()

    step = "run 'tinymlaas devices trust'"
    assert shown() == (False, "")
    owner.rotate()
    assert shown() == (False, f"but not the key that has replaced it: {step}")
    fleet.trust()
    assert shown() == (False, "")
    owner.revoke(owner.first)
    assert shown() == (True, f"which is revoked: {step}")
    fleet.trust()
    assert shown() == (True, "")  # until the device has taken the list
    without_root = fleet_of(trusting(owner.first))
    assert shown(without_root) == (True, "which is revoked: they need a new firmware")
    both = fleet_of(trusting(owner.signer(), owner.rotate(days=0), root=owner.root))
    assert shown(both) == (False, f"which is no longer valid: {step}")
    (owner.folder / "keyring.json").write_text("damaged")
    device_keys._show_fleet_keys(Output(), fleet.keys(), as_json=False)
    assert "not compared with your keyring" in capsys.readouterr().err
