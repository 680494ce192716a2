"""An interrupted package goes on where it stopped: the agent's side (`agent/resume.h`)."""

from __future__ import annotations

import random
import struct
import subprocess
import zlib
from collections.abc import Callable
from pathlib import Path

import pytest
from aiocoap import Code, Message

from tests.support.devices import images
from tests.support.devices.bench import SIGNER, Device, PowerCut
from tests.unit.devices.interrupted_packages import (
    BLOCK,
    FIRMWARE,
    begin,
    held,
    large,
    rest,
    runs,
)
from tinymlaas.devices import delta
from tinymlaas.devices.simulation import AGENT, key_as_hex
from tinymlaas.module.image import Image

URI = b"coap://server/p/x"


def serve(device: Device, path: str, package: bytes, blocks: int = 1000) -> None:
    """Have the device fetch `package`, and lose the link after so many blocks."""
    assert device.ask(Code.PUT, path, URI).code == Code.CHANGED
    for number in range(min(blocks, -(-len(package) // BLOCK))):
        device.after(0)
        (request,) = device.messages()
        assert request.opt.block2.block_number == number
        end = (number + 1) * BLOCK
        answer = Message(code=Code.CONTENT, payload=package[end - BLOCK : end])
        answer.opt.block2 = (number, end < len(package), 5)
        device.answer(request, answer)
    if blocks * BLOCK < len(package):
        for _ in range(6):  # a request and its repetitions
            device.after(40)
        device.sent.clear()


def written(device: Device) -> bytes:
    """Return what the firmware's updater was given, which must have come in order."""
    made = b""
    for (_, head), (_, data) in zip(device.calls[::2], device.calls[1::2], strict=True):
        assert int.from_bytes(head[:4], "little") == len(made)
        made += data
    return made


@pytest.mark.parametrize("ecc", [0, 1])
def test_pushed_transfer_resumes_after_each_reset(
    device_with: Callable[..., Device], net: Image, ecc: int
) -> None:
    device, file = device_with(erase_bytes=1024, ecc=ecc), large(net, 2)
    device.adopt(images.signed(net, SIGNER, 1))
    begin(device, file, 7)
    assert held(device, file) == 7 * BLOCK
    for _ in range(2):  # a start writes a record of its own
        device.start()
        assert (held(device, file), device.read("9/0/7"), device.read("9/0/9")) == (2048, "0", "52")
    # The server's next block is not taken for that of a rest, whatever its number.
    late = device.ask(Code.PUT, "9/0/2", bytes(BLOCK), block1=(4, True, 5))
    assert late.code == Code.REQUEST_ENTITY_INCOMPLETE
    begin(device, rest(file, 2048), 1)
    begin(device, rest(file, 2048), 10)  # its first block comes twice
    device.start()
    assert (held(device, file), device.infer()) == (6144, 1)
    assert device.push(rest(file, 6144)) == Code.CHANGED
    assert (runs(device), held(device, b"")) == (2, 0)


@pytest.mark.parametrize("operations", range(0, 30, 3))
def test_transfer_resumes_after_a_power_cut_during_a_flash_operation(
    device_with: Callable[..., Device], net: Image, operations: int
) -> None:
    device, file = device_with(erase_bytes=1024, ecc=1), large(net)
    device.cut_power_after(operations)
    with pytest.raises(PowerCut):
        device.push(file)
    device.start()
    count = held(device, file)
    assert count >= (operations - 4) // 8 * 2048
    assert device.push(rest(file, count) if count else file) == Code.CHANGED
    assert runs(device) == 1


def test_transfer_restarts_if_the_slot_is_erased_as_a_whole(device: Device, net: Image) -> None:
    begin(device, large(net), 9)
    device.start()
    assert held(device, b"") == 0
    assert device.push(rest(large(net), 4096)) == Code.REQUEST_ENTITY_INCOMPLETE
    assert device.push(large(net)) == Code.CHANGED


def test_another_image_replaces_an_unfinished_one(
    device_with: Callable[..., Device], net: Image
) -> None:
    device = device_with(erase_bytes=1024)
    begin(device, large(net, 1), 9)
    device.start()
    assert device.push(rest(large(net, 2), 4096)) == Code.BAD_REQUEST
    begin(device, large(net, 2), 2)
    device.start()
    assert held(device, b"") == 0
    assert (device.push(large(net, 2)), runs(device)) == (Code.CHANGED, 2)


def test_delta_resumes_as_a_delta_and_after_a_reset_as_a_full_image(
    device_with: Callable[..., Device], net: Image
) -> None:
    device, files = device_with(erase_bytes=1024), [large(net, version) for version in range(4)]
    device.adopt(files[1])
    package = delta.encode(files[1], files[2], 1)
    begin(device, package, 3, kind=delta.CONTENT_FORMAT)
    assert device.push(rest(package, held(device, package)), kind=delta.CONTENT_FORMAT) == 68
    assert (runs(device), device.run()) == (2, 2)
    begin(device, delta.encode(files[2], files[3], 2), 8, kind=delta.CONTENT_FORMAT)
    device.start()
    assert (count := held(device, files[3])) >= 4096
    assert (device.push(rest(files[3], count)), runs(device)) == (Code.CHANGED, 3)


def test_fetch_resumes_after_a_lost_link_and_after_a_reset(
    device_with: Callable[..., Device], net: Image
) -> None:
    device, file = device_with(erase_bytes=1024), large(net)
    device.register()
    serve(device, "9/0/3", file, 5)
    assert (held(device, file), device.read("9/0/9")) == (5 * BLOCK, "52")
    serve(device, "9/0/3", rest(file, 5 * BLOCK), 5)
    assert held(device, file) == 10 * BLOCK - 8
    device.start()
    device.register()
    serve(device, "9/0/3", rest(file, held(device, file)))
    assert runs(device) == 1


def test_firmware_transfer_resumes_by_push_or_pull(device_with: Callable[..., Device]) -> None:
    device, file = device_with(updater=1), random.Random(1).randbytes(6000)
    device.register()
    begin(device, file, 2, "5/0/0")
    serve(device, "5/0/1", rest(file, held(device, file, FIRMWARE)), 3)
    assert (held(device, file, FIRMWARE), device.read("5/0/5")) == (5 * BLOCK - 8, "4")
    assert device.push(rest(file, 5 * BLOCK - 8), path="5/0/0") == Code.CHANGED
    assert (written(device), device.read("5/0/3"), held(device, b"", FIRMWARE)) == (file, "2", 0)


def test_firmware_transfer_resumes_after_a_reset_if_the_updater_can(
    device_with: Callable[..., Device],
) -> None:
    file = random.Random(1).randbytes(3000)
    device = device_with(updater=1, kept_bytes=1024, kept_crc=zlib.crc32(file[:1024]))
    assert device.push(rest(file, held(device, file, FIRMWARE)), path="5/0/0") == Code.CHANGED
    assert device.calls[0] == (b"o", struct.pack("<II", 1024, 0))
    assert b"".join(data for kind, data in device.calls if kind == b"f") == file[1024:]


@pytest.fixture(scope="module")
def run_own_transport(net: Image, tmp_path_factory: pytest.TempPathFactory) -> Callable[..., bytes]:
    """Runs own_transport.c with some arguments, and returns what it prints."""
    sources = [AGENT / f"{name}.c" for name in ("updater", "slots", "module", "sha256", "p256")]
    command = ["gcc", "-Wall", "-Werror", "-DTINYMLAAS_WITHOUT_LWM2M", f"-I{AGENT}", *sources]
    port, program = Path(__file__).with_name("own_transport.c"), tmp_path_factory.mktemp("own")
    subprocess.run([*command, port, "-o", program / "device"], check=True)
    given = bytes.fromhex(key_as_hex(SIGNER.public_key)) + large(net, 7)
    return lambda *words: subprocess.check_output([program / "device", *words], input=given)


def test_custom_transport_transfer_resumes_after_a_reset(run_own_transport) -> None:
    assert run_own_transport() == b"4096 7 2 0 0"


def test_smaller_slots_refuse_a_new_large_image_but_keep_a_stored_one(run_own_transport) -> None:
    assert run_own_transport("32768") == b"50 4096 7 2 0 0 kept"
    assert run_own_transport("0") == b"50 4096 7 2 0 0 lost"
