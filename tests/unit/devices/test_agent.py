"""The agent's C code: what it answers and installs, and that nothing costs it its module."""

from __future__ import annotations

import random
import shutil
from dataclasses import replace
from pathlib import Path

import pytest
from aiocoap import Code, Message, Type
from aiocoap.optiontypes import BlockOption
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.devices import images
from tests.support.devices.bench import FLASH_BYTES, SIGNER, Device, PowerCut
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.devices import delta
from tinymlaas.module.image import Image
from tinymlaas.module.signing.keys import LocalSigner


def test_agent_registers_and_describes_the_device(device: Device) -> None:
    said = device.register()
    assert said.startswith('ep=bench&lt=300&lwm2m=1.1&b=U </>;rt="oma.lwm2m";ct=11542,')
    assert "</9/0>" in said
    assert (device.read("3/0/0"), device.read("26241/0/1")) == ("tests", "host")
    whole = device.ask(Code.GET, "3/0")
    assert whole.opt.content_format == 11542
    assert whole.payload.startswith(b"\xc5\x00tests\xc5\x01bench")
    links = device.ask(Code.GET, "9", accept=40).payload.decode()
    assert links.startswith("</9>,</9/0/0>,</9/0/1>,</9/0/2>")
    for path, code in [("3/0/99", "4.04"), ("77/0/1", "4.04"), ("3/1/0", "4.04"), ("3/0", "4.06")]:
        answer = device.ask(Code.GET, path, accept=110 if code == "4.06" else None)
        assert answer.code.dotted == code, path


def test_agent_updates_its_registration_and_reregisters_when_forgotten(device: Device) -> None:
    device.register()
    assert device.after(200) <= 10
    assert not device.sent
    device.after(30)
    (update,) = device.messages()
    assert update.opt.uri_path == ("rd", "a7")
    device.answer(update, Message(code=Code.NOT_FOUND))
    device.after(1)
    assert next(device.messages()).opt.uri_path == ("rd",)


def test_unanswered_request_is_retried_with_exponential_backoff(device: Device) -> None:
    device.after(0)
    times = []
    for second in range(1, 70):
        before = len(device.sent)
        device.after(1)
        times += [second] * (len(device.sent) - before)
    assert times[:4] == [2, 6, 14, 30]
    assert len(set(device.sent[:5])) == 1


def test_a_module_is_installed_used_and_replaced(device: Device, net: Image) -> None:
    device.register()
    assert device.infer() == 0
    for version in (3, 4, 9):
        device.install(images.signed(net, SIGNER, version))
        assert device.infer() in (0, 3, 4)  # it is tested, and the former one still used
        device.after(1)
        assert device.infer() == version
        assert [device.read(f"9/0/{r}") for r in (1, 7, 9, 12)] == [str(version), "4", "2", "1"]
    device.start()
    assert device.infer() == 9


def test_rejected_image_leaves_the_previous_module_running(device: Device, net: Image) -> None:
    device.install(images.signed(net, SIGNER, 5))
    device.infer()
    device.after(1)
    good = images.signed(net, SIGNER, 6)
    damaged = [bytearray(good) for _ in range(3)]
    for place, data in zip((10, 150, 2000), damaged, strict=True):
        data[place] ^= 4
    m4 = replace(net, target=CapabilityClass(core=Core.CORTEX_M4))
    cases = [
        *((bytes(data), "53") for data in damaged),
        (good[:-16], "53"),
        (good + b"\0", "53"),
        (images.signed(net, LocalSigner.generate(), 6), "53"),
        (images.signed(net, SIGNER, 5), "57"),
        (images.signed(net, SIGNER, 4), "57"),
        (images.signed(m4, SIGNER, 6), "54"),
        (images.signed(net, SIGNER, 6, address=0x8000), "54"),
        (images.signed(net, SIGNER, 6, arena_bytes=1 << 20), "51"),
        (images.signed(net, SIGNER, 6, content=net.content + bytes(70_000)), "50"),
    ]
    for data, result in cases:
        assert device.push(data).dotted in ("4.00", "4.13")
        assert (device.read("9/0/7"), device.read("9/0/9")) == ("0", result)
        assert device.ask(Code.POST, "9/0/4").code == Code.METHOD_NOT_ALLOWED
        assert device.infer() == 5
    device.install(good)
    device.infer()
    device.after(1)
    assert device.infer() == 6


def test_module_failing_its_self_test_is_not_activated(device: Device, net: Image) -> None:
    device.install(images.signed(net, SIGNER, 1))
    device.infer()
    device.after(1)
    wrong = net.content[:-1] + bytes([net.content[-1] ^ 1])
    device.install(images.signed(net, SIGNER, 2, content=wrong))
    assert device.infer() == 1
    device.after(1)
    assert (device.infer(), device.read("9/0/9")) == (1, "58")


def test_module_that_crashes_the_device_is_rolled_back(
    device: Device, net: Image, tmp_path: Path
) -> None:
    device.install(images.signed(net, SIGNER, 1))
    device.infer()
    device.after(1)
    bad = images.make(tmp_path / "bad", statement="__builtin_trap();")
    device.install(images.signed(bad, SIGNER, 2))
    for _ in range(3):
        device.crash_in_module()
    device.after(1)
    assert (device.infer(), device.read("9/0/9")) == (1, "58")


def test_agent_rolls_back_to_the_previous_module(device: Device, net: Image) -> None:
    for version in (1, 2):
        device.install(images.signed(net, SIGNER, version))
        device.infer()
        device.after(1)
    assert device.ask(Code.POST, "26241/0/20").code == Code.CHANGED
    device.infer()
    device.after(1)
    assert device.infer() == 1
    assert device.push(images.signed(net, SIGNER, 2)).dotted == "4.00"  # still not an older one


@pytest.mark.parametrize("size", [5, 2])  # a server may choose smaller blocks: RFC 7959, 2.4
def test_agent_fetches_a_package_by_uri(device: Device, net: Image, size: int) -> None:
    device.register()
    data = images.signed(net, SIGNER, 3)
    uri = b"coap://server.example:5683/images/net-3"
    assert device.ask(Code.PUT, "9/0/3", uri).code == Code.CHANGED
    while device.read("9/0/7") == "1":
        device.after(1)
        for request in device.messages():
            assert request.opt.uri_path == ("images", "net-3")
            start, step = request.opt.block2.start, 16 << size
            number, part, more = start // step, data[start:][:step], start + step < len(data)
            answer = Message(code=Code.CONTENT, payload=part)
            answer.opt.block2 = BlockOption.BlockwiseTuple(number, more, size)
            device.answer(request, answer)
    assert (device.read("9/0/7"), device.read("9/0/9")) == ("3", "3")
    device.after(1)
    assert next(device.messages()).opt.uri_path == ("rd", "a7")  # the server hears of it at once


def test_duplicate_request_gets_the_same_answer_and_runs_once(device: Device, net: Image) -> None:
    assert device.push(images.signed(net, SIGNER, 1)) == Code.CHANGED
    install = Message(code=Code.POST)
    install.mtype, install.mid, install.token = Type.CON, 999, b"t"
    install.opt.uri_path = ("9", "0", "4")
    for _ in range(3):
        device.tell(b"d", install.encode())
    assert len(device.sent[-3:]) == 3
    assert len(set(device.sent[-3:])) == 1
    assert Message.decode(device.sent[-1]).code == Code.CHANGED


def test_agent_notifies_observers_of_a_change(device: Device, net: Image) -> None:
    device.register()
    first = device.ask(Code.GET, "9/0/7", observe=0)
    assert first.opt.observe is not None
    device.after(1)
    assert not device.sent
    device.push(images.signed(net, SIGNER, 1))
    device.sent.clear()
    device.after(1)
    (told,) = device.messages()
    assert (told.token, told.payload) == (b"srv", b"3")
    device.ask(Code.GET, "9/0/7", observe=1)
    device.ask(Code.POST, "9/0/4")
    device.sent.clear()
    device.after(1)
    assert not device.sent


@pytest.mark.parametrize("as_delta", [False, True])
def test_agent_survives_a_power_cut_at_any_moment(
    program: Path, net: Image, tmp_path: Path, as_delta: bool
) -> None:
    """Whenever that is, the former module or the new one runs, and the update succeeds later."""
    first = Device(program, tmp_path / "first", SIGNER.public_key)
    for version in range(1, 4):  # so that the journal is about to begin a new page
        first.install(old := images.signed(net, SIGNER, version))
        first.infer()
        first.after(1)
    first.stop()
    new = images.signed(net, SIGNER, 4)
    package, kind = new, 42
    if as_delta:
        package, kind = delta.encode(old, new, 3), delta.CONTENT_FORMAT
    cuts = 0
    while True:
        flash = tmp_path / "flash"
        shutil.copy(first.flash, flash)
        device = Device(program, flash, SIGNER.public_key)
        device.cut_power_after(cuts)
        try:
            device.install(package, kind)
            device.infer()
            device.after(1)
            device.stop()
            break
        except PowerCut:
            cuts += 7 if as_delta and 3 < cuts < 90 else 1  # a delta is written 32 bytes at a time
        device.start()
        found = device.infer()
        device.after(1)
        assert found in (3, 4), f"after operation {cuts}"
        if device.infer() == 3:
            device.install(package, kind)
            device.infer()
            device.after(1)
        assert device.infer() == 4, f"after operation {cuts}"
        device.stop()
    assert cuts > 10


def test_agent_survives_arbitrary_datagrams(device: Device, net: Image) -> None:
    """Random and mutated ones; the bench aborts at any access outside slot and journal."""
    chance = random.Random(7)
    device.register()
    device.install(images.signed(net, SIGNER, 1))
    device.infer()
    device.after(1)
    seeds = []
    for path in ("3/0", "9/0/2", "9/0/3", "9/0/4", "9/0/10", "1/0/1", "26241", "9/0/7"):
        for code in (Code.GET, Code.PUT, Code.POST):
            message = Message(code=code, payload=chance.randbytes(chance.choice([0, 1, 40, 300])))
            message.token, message.mtype, message.mid = b"x", Type.CON, chance.randrange(65536)
            message.opt.uri_path = tuple(path.split("/"))
            message.opt.block1 = BlockOption.BlockwiseTuple(chance.randrange(3), True, 4)
            message.opt.observe = 0
            seeds.append(message.encode())
    for _ in range(6000):
        data = bytearray(chance.choice(seeds))
        for _ in range(chance.randrange(5)):
            place = chance.randrange(len(data))
            match chance.randrange(4):
                case 0:
                    data[place] = chance.randrange(256)
                case 1:
                    del data[place : place + chance.randrange(1, 9)]
                case 2:
                    data[place:place] = chance.randbytes(chance.randrange(1, 9))
                case 3:
                    data = data[:place] or bytearray(b"\x40")
            data = data or bytearray(b"\x40")
        device.tell(b"d", bytes(data) if chance.random() < 0.9 else chance.randbytes(40))
        device.sent.clear()
        if chance.random() < 0.02:
            device.after(chance.randrange(100))
        assert device.infer() in (0, 1)
    assert device.flash.stat().st_size == FLASH_BYTES


def test_refused_package_uri_starts_no_download(device: Device, net: Image) -> None:
    device.install(images.signed(net, SIGNER, 1))
    device.infer()
    device.register()
    assert device.ask(Code.PUT, "9/0/3", b"coap://server/" + b"x" * 200).code.dotted == "4.00"
    device.after(1)
    assert not [each for each in device.messages() if each.code == Code.GET]
    assert (device.read("9/0/9"), device.infer()) == ("56", 1)


def test_agent_cannot_roll_back_to_a_refused_old_image(device: Device, net: Image) -> None:
    for version in (5, 6):
        device.install(images.signed(net, SIGNER, version))
        device.settle()
    assert device.push(images.signed(net, SIGNER, 7)) == Code.CHANGED
    assert device.ask(Code.POST, "9/0/4").code == Code.CHANGED
    assert device.ask(Code.PUT, "9/0/2", images.signed(net, SIGNER, 2)).code == Code.BAD_REQUEST
    device.start()
    for path in ("26241/0/20", "9/0/10"):
        assert device.ask(Code.POST, path).code == Code.METHOD_NOT_ALLOWED
    assert device.settle() == 6


def test_second_rollback_does_not_undo_the_first(device: Device, net: Image) -> None:
    for version in (1, 2):
        device.install(images.signed(net, SIGNER, version))
        device.settle()
    device.start()
    for code in (Code.CHANGED, Code.METHOD_NOT_ALLOWED):
        assert device.ask(Code.POST, "26241/0/20").code == code
        assert device.settle() == 1


def test_update_does_not_overwrite_a_running_inference(device: Device, net: Image) -> None:
    device.install(images.signed(net, SIGNER, 1))
    device.settle()
    assert device.tell(b"h", bytes(4))
    device.install(images.signed(net, SIGNER, 2))
    assert device.settle() == 2
    assert device.push(images.signed(net, SIGNER, 3)) == Code.SERVICE_UNAVAILABLE
    assert device.tell(b"h", bytes(4)) == 1
    device.install(images.signed(net, SIGNER, 3))
    assert device.settle() == 3


_DAMAGE = st.none() | st.tuples(st.integers(0, 4000), st.integers(1, 255))
_PACKAGES = st.tuples(
    st.sampled_from(["push", "delta", "fetch"]), st.integers(1, 9), st.booleans(), _DAMAGE
)
_ORDERS = st.sampled_from(["9/0/4", "9/0/6", "9/0/10", "9/0/11", "26241/0/20", "reset"])


def _offer(device: Device, how: str, data: bytes) -> None:
    if how != "fetch":
        device.push(data, 6, delta.CONTENT_FORMAT if how == "delta" else 42)
        return
    device.ask(Code.PUT, "9/0/3", b"coap://server/image")
    for _ in range(12):
        device.after(4)
        for request in device.messages():
            answer = Message(code=Code.CHANGED)
            if (block := request.opt.block2) is not None:
                answer = Message(code=Code.CONTENT, payload=data[block.start :][:512])
                answer.opt.block2 = (block.block_number, block.start + 512 < len(data), 5)
            elif request.opt.uri_path == ("rd",):
                answer = Message(code=Code.CREATED, location_path=("rd", "a7"))
            device.answer(request, answer)


def test_agent_runs_only_signed_code_whatever_the_server_does(
    program: Path, net: Image, tmp_path: Path
) -> None:
    """Whole sessions with damaged and foreign packages. What runs is always a signed file, and
    is newer than all before it unless it has run before.
    """
    own, foreign = (
        {version: images.signed(net, signer, version) for version in range(10)}
        for signer in (SIGNER, LocalSigner.generate())
    )
    installed = set()

    @settings(max_examples=25, deadline=None, derandomize=True, database=None)
    @given(
        st.lists(
            _PACKAGES | _PACKAGES.map(lambda p: (*p[:2], False, None)) | _ORDERS,
            min_size=6,
            max_size=14,
        )
    )
    def play(steps: list) -> None:
        (tmp_path / "flash").unlink(missing_ok=True)
        device, ran = Device(program, tmp_path / "flash", SIGNER.public_key), [0]
        for step in [("push", 1, False, None), *steps]:
            if step == "reset":
                device.start()
            elif isinstance(step, str):
                device.ask(Code.POST, step)
            else:
                how, version, forged, damage = step
                data, runs = (foreign if forged else own)[version], device.infer()
                sent = bytearray(delta.encode(own[runs], data, runs) if how == "delta" else data)
                if damage is not None:
                    sent[damage[0] % len(sent)] ^= damage[1]
                _offer(device, how, bytes(sent))
                device.ask(Code.POST, "9/0/4")
                device.ask(Code.POST, "9/0/10")
            runs = device.settle()
            assert runs == 0 or own[runs] in device.flash.read_bytes()
            if runs > ran[-1]:
                installed.add(step[0])
                ran.append(runs)
            assert runs == 0 or runs in ran
        device.stop()

    play()
    assert installed == {"push", "delta", "fetch"}
