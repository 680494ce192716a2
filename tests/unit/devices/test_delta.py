"""Updates that send only differences."""

from __future__ import annotations

import random
from pathlib import Path

import pytest
from aiocoap import Code

from tests.support.devices import images
from tests.support.devices.bench import Device, compile_bench
from tinymlaas.devices import delta
from tinymlaas.module.signing.keys import LocalSigner

SIGNER = LocalSigner.generate()
DELTA = 65042


def test_delta_is_small_when_a_third_of_the_weights_change_by_one() -> None:
    chance = random.Random(1)
    code, weights = chance.randbytes(8000), chance.randbytes(22_000)
    changed = bytes(
        (byte + chance.choice((1, -1))) % 256 if chance.random() < 0.3 else byte for byte in weights
    )
    size = len(delta.encode(weights + code, changed + code, 1))
    assert size < 0.12 * len(weights + code)
    assert len(delta.encode(code, code, 1)) < 60


@pytest.mark.parametrize("size", [0, 1, 5, 6])
def test_device_rebuilds_the_new_image_from_a_delta(
    program: Path, tmp_path: Path, size: int
) -> None:
    net, other = images.make(tmp_path / "a"), images.make(tmp_path / "b", fill=77)
    first, second = images.signed(net, SIGNER, 1), images.signed(other, SIGNER, 2)
    grown = images.signed(other, SIGNER, 3, content=other.content + random.Random(2).randbytes(999))
    device = Device(program, tmp_path / "flash", SIGNER.public_key)
    device.install(first)
    for old, new, version in ((first, second, 1), (second, grown, 2)):
        device.infer()
        device.after(1)
        assert device.infer() == version
        made = delta.encode(old, new, version)
        assert device.push(made, size, DELTA) == Code.CHANGED, device.read("9/0/9")
        for resource in ("4", "10"):
            assert device.ask(Code.POST, f"9/0/{resource}").code == Code.CHANGED
    device.infer()
    device.after(1)
    assert device.infer() == 3
    device.stop()


def test_a_delta_for_another_module_or_a_damaged_one_changes_nothing(
    program: Path, tmp_path: Path
) -> None:
    net = images.make(tmp_path / "a")
    old, new = images.signed(net, SIGNER, 1), images.signed(net, SIGNER, 2)
    device = Device(program, tmp_path / "flash", SIGNER.public_key)
    made = bytearray(delta.encode(old, new, 1))
    assert device.push(bytes(made), 5, DELTA).dotted == "4.00"  # it has no module
    device.install(old)
    device.infer()
    device.after(1)
    assert device.push(delta.encode(old, new, 7), 5, DELTA).dotted == "4.00"
    chance = random.Random(5)
    for _ in range(300):
        damaged = bytearray(made)
        damaged[chance.randrange(8, len(made))] ^= 1 << chance.randrange(8)
        device.push(bytes(damaged[: chance.randrange(1, len(made) + 1)]), 1, DELTA)
        assert device.infer() == 1
    device.stop()


def test_compressed_image_needs_an_agent_that_advertises_support(
    program: Path, tmp_path: Path
) -> None:
    chance, net = random.Random(3), images.make(tmp_path / "a")
    weights = bytes(round(chance.gauss(0, 2)) % 256 for _ in range(4000))
    first = images.signed(net, SIGNER, 1, content=net.content + weights)
    second = images.signed(net, SIGNER, 2, content=net.content + chance.randbytes(999))
    assert len(delta.compress(first)) < 0.6 * len(first)

    plain = Device(program, tmp_path / "plain", SIGNER.public_key)
    assert plain.ask(Code.GET, "26241/0/25").code == Code.NOT_FOUND
    assert plain.push(delta.compress(first), 5, DELTA).dotted == "4.00"
    plain.stop()

    able = compile_bench(tmp_path, "-DTINYMLAAS_COMPRESSED_IMAGES", "-O0")
    device = Device(able, tmp_path / "flash", SIGNER.public_key)
    assert device.read("26241/0/25") == "0"
    for version, size, made in (
        (1, 0, delta.compress(first)),
        (2, 6, delta.encode(first, second, 1)),
        (3, 5, delta.compress(images.signed(net, SIGNER, 3))),
    ):
        assert device.push(made, size, DELTA) == Code.CHANGED, device.read("9/0/9")
        for resource in ("4", "10"):
            assert device.ask(Code.POST, f"9/0/{resource}").code == Code.CHANGED
        device.infer()
        device.after(1)
        assert device.infer() == version
    device.stop()
