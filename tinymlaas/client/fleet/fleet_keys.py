"""Decides which keys a fleet's devices are to trust, and which keys must sign an image for them.

A device that does not report its keys is offered the image under each unrevoked key in turn, the
newest first. The agent refuses a wrong one at its header, before it erases anything.

A *key list* replaces the keys that a device trusts. The device takes it only if its *root* key has
signed it. The root signs no images.

The *keyring* is the user's own record of keys. An entry's `overlap_end` is set once the key has
been rotated, and its `builders` name those who sign with it.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Protocol

from tinymlaas.contract.errors import UsageError, VerificationError
from tinymlaas.contract.fleets.device_keys import DeviceKeys, FleetKeys, KeyGroup
from tinymlaas.contract.fleets.devices import DeviceFacts
from tinymlaas.contract.fleets.rollout_order import RolloutOrder
from tinymlaas.contract.fleets.rollout_status import RolloutList
from tinymlaas.module.signing import key_list
from tinymlaas.module.signing.image_keys import OWN, ImageKeys, load_signer_file
from tinymlaas.module.signing.key_folder import root_public_key
from tinymlaas.module.signing.key_list import KeyList, SignedList
from tinymlaas.module.signing.keys import PublicKey, Signer, load_public_key
from tinymlaas.module.signing.provenance import LOCAL_BUILDER
from tinymlaas.module.signing.trust import MAX_KEY_BYTES
from tinymlaas.system.inputs import read_input
from tinymlaas.system.settings import from_environment

_EXAMPLES = 3
_MAX_GROUPS = 200
_MAX_ROLLOUTS = 200


class _Fleet(Protocol):
    remarks: list[str]

    def keys(self) -> FleetKeys: ...
    def add_key_list(self, data: bytes) -> FleetKeys: ...
    def rollouts(self, most: int = ...) -> RolloutList: ...
    def order(self, rollout_id: str) -> RolloutOrder: ...


def parse_key_lists(files: Iterable[bytes]) -> list[SignedList]:
    """Parse signed key lists, skipping damaged files, which devices would reject too."""
    signed_lists = []
    for data in files:
        try:
            signed_lists.append(key_list.read(data))
        except VerificationError:
            continue
    return signed_lists


def stored_key_lists(fleet_keys: FleetKeys) -> list[SignedList]:
    """Parse the signed lists of trusted keys that are stored for a fleet."""
    return parse_key_lists(map(bytes.fromhex, fleet_keys.lists))


def group_by_keys(devices: Iterable[DeviceFacts], lists: Sequence[SignedList]) -> FleetKeys:
    """Group the devices that can install modules by their trusted keys, largest group first."""
    counts = Counter[DeviceKeys | None]()
    examples: dict[DeviceKeys | None, list[str]] = defaultdict(list)
    for facts in devices:
        if facts.core:
            counts[facts.trusted_keys] += 1
            if counts[facts.trusted_keys] <= _EXAMPLES:
                examples[facts.trusted_keys].append(facts.name)
    groups = (
        KeyGroup(
            keys=keys,
            devices=count,
            waiting=key_list.next_accepted_list(keys, lists) is not None,
            examples=tuple(examples[keys]),
        )
        for keys, count in counts.most_common(_MAX_GROUPS)
    )
    return FleetKeys(
        groups=tuple(groups), lists=tuple(signed_list.data.hex() for signed_list in lists)
    )


def revoked_but_trusted(fleet_keys: FleetKeys, user_keys: ImageKeys) -> set[str]:
    """Return the ids of keys that devices still trust, but a keyring or key list has revoked."""
    ids = {key_id for group in fleet_keys.groups if group.keys for key_id in group.keys.keys}
    revoked = key_list.revoked_prefixes(stored_key_lists(fleet_keys))
    revoked.update(
        revoked_key.fingerprint[: key_list.REVOKED_DIGITS] for revoked_key in user_keys.revoked
    )
    return {key_id for key_id in ids if key_list.any_revoked([key_id], revoked)}


def outdated_key_warnings(fleet_keys: FleetKeys, user_keys: ImageKeys, now: datetime) -> list[str]:
    """Return a warning for each revoked, replaced or invalid key that devices keep trusting.

    Key lists that are stored but not yet delivered count as applied.
    """
    lists = stored_key_lists(fleet_keys)
    warnings = []
    for keys in filter(
        None, (key_list.final_keys(group.keys, lists) for group in fleet_keys.groups)
    ):
        entries = user_keys.find(keys.keys)
        current = [
            key_entry
            for key_entry in entries
            if not (key_entry.overlap_end or key_entry.revoked_at)
        ]
        builders = {builder for key_entry in current for builder in key_entry.builders}
        step = "run 'tinymlaas devices trust'" if keys.root else "they need a new firmware"
        for entry in entries:
            if entry.revoked_at:
                problem = "which is revoked"
            elif entry.overlap_end and builders.isdisjoint(entry.builders):
                problem = "but not the key that has replaced it"
            elif entry.refusal(now):
                problem = "which is no longer valid"
            else:
                continue
            warnings.append(f"devices still trust key {entry.key.key_id}…, {problem}: {step}")
    return list(dict.fromkeys(warnings))


def keys_for_firmware(
    keys: Sequence[str], root: Path | None, remarks: list[str]
) -> tuple[list[PublicKey], PublicKey | None, int]:
    """Return the trusted keys, root key and key list version to compile into a firmware.

    The firmware accepts only key lists that the root has signed and that have a higher version.
    Without a root, only a new firmware can change its keys. The user's own root is the default only
    if no `keys` are named, since those may belong to another owner.

    Raises:
        UsageError: there is no such key.
        VerificationError: a key is revoked, or its file has no public key.
    """
    user_keys = ImageKeys(from_environment(), remarks)
    now = datetime.now(UTC)
    choices = [user_keys.find_public_keys(key, now) for key in keys or [OWN]]
    if root is None and keys:
        remarks.append("only a new firmware can change these keys, unless you give --root too")
        return [key for choice in choices for key in choice], None, 0
    trusted = list(_select_keys_that_fit(choices))
    if root is None:
        return trusted, *user_keys.root_key_and_time()
    root_key = load_public_key(read_input(root, "root key", MAX_KEY_BYTES))
    is_own = root_key == root_public_key(from_environment().keys)
    return trusted, root_key, user_keys.root_key_and_time()[1] if is_own else 0


def signers_for(
    devices: Iterable[DeviceFacts], lists: Sequence[SignedList], key: str | None, remarks: list[str]
) -> list[Signer]:
    """Return the image signer called `key`, and its former keys that devices still need.

    A device that does not report its keys may have any of them.

    Raises:
        UsageError: there is no such key, or no device trusts it.
        VerificationError: it is revoked.
    """
    revoked = key_list.revoked_prefixes(lists)
    first, *former = ImageKeys(from_environment(), remarks).find_signers(key)
    signers = {
        signer.public_key.key_id: signer
        for signer in (first, *former)
        if not key_list.any_revoked([signer.public_key.key_id], revoked)
    }
    needed: set[str] = set()
    for reported in {facts.trusted_keys for facts in devices}:
        keys = key_list.final_keys(reported, lists)
        needed.update(
            signers if keys is None else [key_id for key_id in signers if key_id in keys.keys][:1]
        )
    if not needed:
        raise UsageError(
            f"none of the devices trusts key {first.public_key.key_id}…: 'tinymlaas devices trust' "
            "sends it to them, or --sign-with names another key"
        )
    if older := [
        f"{key_id}…" for key_id in signers if key_id in needed and signers[key_id] is not first
    ]:
        remarks.append(
            f"signing with the former key {', '.join(older)} for devices that may trust no newer "
            "one: see 'tinymlaas devices keys'"
        )
    return [signer for key_id, signer in signers.items() if key_id in needed]


def publish_key_list(fleet: _Fleet, keys: Sequence[str], former_root: Path | None) -> FleetKeys:
    """Sign a new list of trusted keys with the user's root key, and store it for the fleet."""
    user_keys = ImageKeys(from_environment(), fleet.remarks)
    now = datetime.now(UTC)
    former = None if former_root is None else load_signer_file(former_root)
    fleet_keys = fleet.keys()
    (root, keyring_time) = user_keys.root_key_and_time()
    lists = stored_key_lists(fleet_keys)
    authority = former.public_key if former else root
    # Only what our own root has signed is carried over: the store is not trusted.
    own_lists = [
        signed_list.content
        for signed_list in lists
        if signed_list.content.root in (root, authority)
    ]
    pending_device_keys = _keys_after_pending_lists(fleet_keys, lists, authority, root)
    # Choose the keys of the new list, and check them.
    if keys or former or not own_lists:
        trusted_keys = _select_keys(user_keys, keys or [OWN], now)
    else:
        trusted_keys = _carry_over_valid_keys(user_keys, own_lists[-1], now)
    ids = tuple(key.key_id for key in trusted_keys)
    if not keys and not former:
        _refuse_to_drop_unknown(user_keys, pending_device_keys, ids)
    revoked = _revoked_prefixes(user_keys, own_lists, fleet_keys)
    if root in trusted_keys:
        raise UsageError(
            "the root key signs key lists and the keyring, and must not sign images. Give another "
            "key for images"
        )
    if key_list.any_revoked(ids, revoked):
        raise UsageError(
            "an earlier key list has revoked one of these keys, which cannot be undone. Name other "
            "keys"
        )
    # No list is needed if it would repeat the last one, and all devices will have these keys.
    is_unchanged = bool(own_lists) and (
        own_lists[-1].root,
        own_lists[-1].keys,
        own_lists[-1].revoked,
    ) == (
        root,
        trusted_keys,
        revoked,
    )
    if is_unchanged and all(
        (device_keys.root, device_keys.keys) == (root.key_id, ids)
        for device_keys in pending_device_keys
    ):
        fleet.remarks.append("nothing has changed since the last key list")
        return fleet_keys
    version = max(
        int(now.timestamp()), keyring_time + 1, *(own_list.version + 1 for own_list in own_lists)
    )
    content = KeyList(
        version, root, trusted_keys, revoked, _highest_image_version(fleet, revoked, now)
    )
    fleet_keys = fleet.add_key_list(
        key_list.sign_key_list(content, user_keys.root_signer(), former)
    )
    for prefix in sorted(set(revoked) - set(own_lists[-1].revoked if own_lists else ())):
        fleet.remarks.append(
            f"devices stop running what key {prefix}… has signed: roll out your model again"
        )
    return fleet_keys


def _keys_after_pending_lists(
    fleet_keys: FleetKeys, lists: Sequence[SignedList], authority: PublicKey, root: PublicKey
) -> list[DeviceKeys]:
    """Return the keys that devices with the root key `authority` trust after pending lists.

    Raises:
        UsageError: some devices have a root, but none has `authority` or the user's `root`.
    """
    rooted = [
        keys
        for group in fleet_keys.groups
        if (keys := key_list.final_keys(group.keys, lists)) and keys.root
    ]
    if rooted and not any(
        device_keys.root in (authority.key_id, root.key_id) for device_keys in rooted
    ):
        raise UsageError(
            f"the devices take key lists from root {rooted[0].root}…, not from "
            f"{authority.key_id}…: give that root's private key with --former-root"
        )
    return [device_keys for device_keys in rooted if device_keys.root == authority.key_id]


def _select_keys(
    user_keys: ImageKeys, names: Iterable[str], now: datetime
) -> tuple[PublicKey, ...]:
    """Return the keys with these names, plus as many of their predecessors as fit in a key list."""
    return _select_keys_that_fit([user_keys.find_public_keys(name, now) for name in names])


def _carry_over_valid_keys(
    user_keys: ImageKeys, last: KeyList, now: datetime
) -> tuple[PublicKey, ...]:
    """Return the still valid keys of the `last` key list, and the successors of rotated keys."""
    names = {key: user_keys.name_of(key) for key in last.keys}
    current = [user_keys.find_public_keys(name, now)[0] for name in names.values() if name]
    valid = [key for key in last.keys if user_keys.is_valid(key, now)]
    needed = [*current, *(key for key in valid if names[key] is None)]
    if not needed:
        raise UsageError(
            "no signing key of the last list that was sent to the devices is still valid. Name "
            "the keys that they are to trust with --key"
        )
    return _select_keys_that_fit([[key, *valid] for key in needed])


def _select_keys_that_fit(choices: Sequence[Sequence[PublicKey]]) -> tuple[PublicKey, ...]:
    """Select the keys for a key list: the first of each choice, then others while there is room.

    Each choice is a required key followed by optional ones, such as the keys that it replaced.

    Raises:
        UsageError: the required keys alone are too many.
    """
    needed = dict.fromkeys(choice[0] for choice in choices)
    if len(needed) > key_list.MAX_KEYS:
        raise UsageError(
            f"a device whose keys are managed by a root key has at most {key_list.MAX_KEYS} keys, "
            f"not {len(needed)}: name fewer signing keys"
        )
    optional_keys = dict.fromkeys(key for choice in choices for key in choice[1:])
    return tuple(needed | optional_keys)[: key_list.MAX_KEYS]


def _refuse_to_drop_unknown(
    user_keys: ImageKeys, reached: Iterable[DeviceKeys], ids: Sequence[str]
) -> None:
    """Raise `UsageError` if a list of the keys `ids` would drop a trusted key by accident.

    A key may be dropped if the user's keyring shows it as rotated, revoked or having an expiry.
    """
    for dropped in sorted(
        {key_id for device_keys in reached for key_id in device_keys.keys} - set(ids)
    ):
        if not any(
            key_entry.overlap_end or key_entry.not_after or key_entry.revoked_at
            for key_entry in user_keys.find([dropped])
        ):
            raise UsageError(
                f"devices would stop trusting key {dropped}…: name all keys that they are to "
                "trust with --key, as in --key local --key spare.pub"
            )


def _revoked_prefixes(
    user_keys: ImageKeys, own_lists: Sequence[KeyList], fleet_keys: FleetKeys
) -> tuple[str, ...]:
    """Return the fingerprint prefixes of the revoked keys to put in a new key list.

    A list has limited room. Keys that devices may have trusted, and the user's own, are preferred
    to other revoked keys, such as those of worker pools.
    """
    trusted_ids = {key.key_id for own_list in own_lists for key in own_list.keys}
    trusted_ids.update(
        key_id for group in fleet_keys.groups if group.keys for key_id in group.keys.keys
    )
    ranked = sorted(
        user_keys.revoked,
        key=lambda revoked_key: (
            revoked_key.key.key_id in trusted_ids or LOCAL_BUILDER in revoked_key.builders
        ),
    )
    before = [prefix for own_list in own_lists for prefix in own_list.revoked]
    prefixes = [revoked_key.fingerprint[: key_list.REVOKED_DIGITS] for revoked_key in ranked]
    inherited = [prefix for prefix in before if prefix not in prefixes]  # from a former keyring
    return tuple(dict.fromkeys([*inherited, *prefixes]))[-key_list.MAX_REVOKED :]


def _highest_image_version(fleet: _Fleet, revoked: Sequence[str], now: datetime) -> int:
    """Return the highest image version of recent rollouts, or the Unix time if that is higher.

    Rollouts signed by a `revoked` key are ignored, since a thief may have chosen their version.
    """
    newest = int(now.timestamp())
    for rollout in fleet.rollouts(_MAX_ROLLOUTS).rollouts:
        if rollout.version > newest:
            ids = (
                key_id
                for image in fleet.order(rollout.rollout_id).images
                for key_id in image.signers
            )
            if not key_list.any_revoked(ids, revoked):
                newest = rollout.version
    return newest
