"""What an owner does with the keys (docs/devices/device-keys.md), and what a thief does."""

from __future__ import annotations

from dataclasses import replace

from tests.integration.devices.lives import firmware_events
from tests.integration.devices.lives.device import Action
from tests.integration.devices.lives.life import NONE, Fault, Life, Result, require
from tests.integration.devices.lives.product import KEY_COUNT, Keyring
from tests.integration.devices.lives.update_events import flip_bit, send_good_image

THIEFS_VERSION = 2**32 - 1
LAST_KEY = KEY_COUNT - 2  # the one after it is a stranger's


def send_key_list(life: Life, keyring: Keyring) -> None:
    """Put a keyring into force, and expect the modules of its revoked keys to go."""
    life.note(str(keyring))
    former_root = life.keyring.root if keyring.root != life.keyring.root else None
    has_open_image = life.device.firmware is life.firmware and life.random.randrange(4) == 0
    if has_open_image and life.device.insist(Action.WRITE, life.sign_next_image()) == Result.OK:
        life.former = NONE
    key_list = life.product.sign_key_list(keyring, life.newest, former_root)
    result = life.device.insist(Action.TRUST, key_list)
    if has_open_image:
        require(life.device.insist(Action.ACTIVATE), "an image outlasts the keys that admitted it")
    require(result == Result.OK or life.device.power_cuts, "a valid key list is refused")
    life.keyring = keyring
    if life.key_of.get(life.former) in keyring.revoked:
        life.former = NONE
    if life.key_of.get(life.running) in keyring.revoked:
        life.require_fault(life.running, Fault.REVOKED)
        life.allowed = set()
        life.expect_rollback()


def change_keyring(keyring: Keyring, **changes: object) -> Keyring:
    return replace(keyring, version=keyring.version + 1, **changes)


def rotate_key(life: Life) -> None:
    """Begin an overlap with a new key, or end it; or both."""
    trusted = life.keyring.trusted
    if len(trusted) == 1 and trusted[0] < LAST_KEY:
        send_key_list(life, change_keyring(life.keyring, trusted=(*trusted, trusted[0] + 1)))
        if life.random.randrange(2):
            return
    send_key_list(life, change_keyring(life.keyring, trusted=life.keyring.trusted[-1:]))


def retire_key_by_firmware(life: Life) -> None:
    """A firmware with the end of an overlap comes before the list that says so."""
    if len(life.keyring.trusted) == 1 or not life.may_lose_journal:
        return
    keyring = change_keyring(life.keyring, trusted=life.keyring.trusted[-1:])
    firmware_events.build_in_keys(life, keyring)
    is_lost = firmware_events.write_firmware(life)
    life.device.start()
    life.settle()
    if is_lost:
        image = life.product.sign_image(life.newest + 1, life.keyring.trusted[0])
        require(life.device.install(image), "a key that is not trusted is accepted")
    key_list = life.product.sign_key_list(keyring, life.newest)
    life.device.insist(Action.TRUST, key_list)  # without a copy of any list, it is not newer
    life.keyring = keyring


def revoke_key(life: Life) -> None:
    """Revoke a key that is trusted or retired. A new one replaces the last."""
    keyring = life.keyring
    key = life.random.randint(0, keyring.trusted[-1])
    trusted = tuple(other for other in keyring.trusted if other != key) or (key + 1,)
    if (
        key not in keyring.revoked
        and trusted[-1] <= LAST_KEY
        and trusted[-1] >= keyring.trusted[-1]
    ):
        revoked = (*keyring.revoked, key)
        send_key_list(life, change_keyring(keyring, trusted=trusted, revoked=revoked))


def recover_from_thief(life: Life) -> None:
    """A thief installs the highest version that there is. Revoking the key undoes that."""
    key = life.keyring.trusted[-1]
    if key == LAST_KEY:
        return
    life.shared.operations_left = 0
    life.key_of[THIEFS_VERSION] = key
    life.allowed.add(THIEFS_VERSION)
    is_rejected = life.random.randrange(2)
    life.shared.rejected_version = THIEFS_VERSION * is_rejected
    life.device.install(life.image_of(THIEFS_VERSION))
    life.settle()
    life.former = NONE
    if not is_rejected:
        life.former = life.running if life.running != life.fallback else NONE
        life.running = THIEFS_VERSION
    trusted = (*life.keyring.trusted[:-1], key + 1)
    revoked = (*life.keyring.revoked, key)
    send_key_list(life, change_keyring(life.keyring, trusted=trusted, revoked=revoked))
    life.floor = life.floor_in_slots = life.newest
    firmware_events.replace_firmware(life)
    for _ in range(2):  # one for each slot, of which either may still have the thief's version
        life.check_at_rest()
        life.begin_event(cut=0)
        send_good_image(life)


def hand_over_root(life: Life) -> None:
    """Change the root. The list names all keys that the device still needs, as the manual asks."""
    needed_keys = {life.key_of[v] for v in (life.running, life.former) if v in life.key_of}
    if life.keyring.root == 0 and needed_keys <= set(life.keyring.trusted):
        send_key_list(life, change_keyring(life.keyring, root=1))


def replace_root_by_firmware(life: Life) -> None:
    """A firmware with a new root overrules the stored list: the way back from a stolen root."""
    needed_keys = {life.key_of[v] for v in (life.running, life.former) if v in life.key_of}
    if life.keyring.root == 0 and needed_keys <= {life.keyring.trusted[-1]}:
        life.keyring = change_keyring(life.keyring, root=1)
        firmware_events.build_in_keys(life, life.keyring)
        firmware_events.replace_firmware(life)


def send_forbidden_key_lists(life: Life) -> None:
    sign = life.product.sign_key_list
    keyring = life.keyring
    strangers = change_keyring(keyring, trusted=(KEY_COUNT - 1,))
    valid = sign(strangers, life.newest)
    old_version = life.random.choice((keyring.version, life.random.randint(0, keyring.version)))
    refusals = {
        "an older key list": sign(replace(strangers, version=max(old_version, 1)), life.newest),
        "a list of another root": sign(replace(strangers, root=1 - keyring.root), life.newest),
        "a list without its first signature": flip_bit(life, valid, range(64)),
        "a list without its second signature": flip_bit(life, valid, range(64, 128)),
        "a changed key list": flip_bit(life, valid, range(128, len(valid))),
        "a part of a key list": valid[:-1],
    }
    if keyring.version == 0:
        del refusals["an older key list"]
    for name, key_list in refusals.items():
        require(life.device.insist(Action.TRUST, key_list), f"{name} is accepted")


def plant_key_list(life: Life) -> None:
    """Put a list that no root has signed among the copies, as any package could."""
    strangers = change_keyring(life.keyring, trusted=(KEY_COUNT - 1,))
    forged = flip_bit(life, life.product.sign_key_list(strangers, life.newest), range(64, 128))
    end = life.random.choice(life.chip.slots) + life.chip.layout.slot_bytes
    for address in range(end - len(forged), end - 24 * len(forged), -len(forged)):
        if (life.device.flash[address : address + len(forged)] == 0xFF).all():
            life.device.program(address, forged)
            break
    firmware_events.replace_firmware(life)
