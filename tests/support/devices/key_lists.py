"""Signed lists of keys for the agent, and the keys that it reports."""

from __future__ import annotations

import struct

from aiocoap import Code

from tests.support.devices.bench import Device
from tinymlaas.module.signing import key_list
from tinymlaas.module.signing.keys import LocalSigner

ROOT, NEW_ROOT, SECOND, THIRD = (LocalSigner.generate() for _ in range(4))
PORT = {"root": ROOT.public_key.point.hex(), "page_bytes": 1024}


def listing(
    version: int,
    *keys: LocalSigner,
    revoked: tuple[LocalSigner, ...] = (),
    root: LocalSigner = ROOT,
    by: LocalSigner | None = None,
    newest: int = 100,
) -> bytes:
    prefixes = tuple(each.public_key.fingerprint[:8] for each in revoked)
    public = tuple(each.public_key for each in keys)
    return key_list.sign_key_list(
        key_list.KeyList(version, root.public_key, public, prefixes, newest), root, by
    )


def send(device: Device, data: bytes, size: int = 5) -> Code:
    return device.push(data, size, path="26241/0/27")


def report(device: Device) -> bytes:
    return device.ask(Code.GET, "26241/0/26").payload


def expected(version: int, *keys: LocalSigner, root: LocalSigner = ROOT) -> bytes:
    ids = "".join(each.public_key.fingerprint[:16] for each in (root, *keys))
    return struct.pack("<I", version) + bytes.fromhex(ids)
