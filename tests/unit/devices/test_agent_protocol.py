"""The agent against CoAP (RFC 7252, 7641, 7959) and LwM2M 1.1, with sensors and object 5."""

from __future__ import annotations

import random
import struct
from collections.abc import Callable

import pytest
from aiocoap import Code, Message, Type

from tests.support.devices import images
from tests.support.devices.bench import SIGNER, Device
from tinymlaas.devices import resources
from tinymlaas.module.image import Image

Maker = Callable[..., Device]


def packed(kind: Type, code: Code, mid: int, token: bytes = b"", **options: object) -> bytes:
    message = Message(code=code, **options)
    message.mtype, message.mid, message.token = kind, mid, token
    return message.encode()


def answers(device: Device, datagram: bytes) -> list[bytes]:
    device.sent.clear()
    device.tell(b"d", datagram)
    return [device.sent.pop() for _ in list(device.sent)]


@pytest.mark.parametrize(
    "rest",
    [
        b"\x40\x00",  # a ping (4.3)
        b"\x40\x20",  # a reserved class (4.2)
        b"\x49\x01",  # a token's length that is reserved (3)
        b"\x40\x45",  # a response to nothing (5.3.2)
    ],
)
def test_unprocessable_confirmable_message_gets_a_coap_reset(device: Device, rest: bytes) -> None:
    assert answers(device, rest + b"\x12\x34") == [b"\x70\x00\x12\x34"]
    assert answers(device, bytes([rest[0] | 0x10, rest[1]]) + b"\x12\x35") == []


def test_agent_handles_a_separate_coap_response(device: Device) -> None:
    """Sections 4.2, 4.5 and 5.2.2."""
    device.after(1)
    (request,) = device.messages()
    answers(device, packed(Type.ACK, Code.EMPTY, request.mid ^ 1))
    device.after(2)
    assert len(list(device.messages())) == 1
    answers(device, packed(Type.ACK, Code.EMPTY, request.mid))
    for _ in range(40):
        device.after(1)
    assert not device.sent
    created = packed(Type.CON, Code.CREATED, 7, request.token, location_path=("rd", "1"))
    assert answers(device, created) == answers(device, created) == [b"\x60\x00\x00\x07"]
    device.after(230)
    (update,) = device.messages()
    assert (update.opt.uri_path, update.opt.uri_query) == (("rd", "1"), ())


@pytest.mark.parametrize("kind", [Type.ACK, Type.RST])
def test_agent_retries_after_a_coap_reset_or_missing_response(device: Device, kind: Type) -> None:
    device.after(1)
    (request,) = device.messages()
    answers(device, packed(kind, Code.EMPTY, request.mid))
    for _ in range(70 if kind == Type.ACK else 6):
        device.after(1)
    assert next(device.messages()).mid != request.mid


def test_late_duplicate_of_the_first_block_does_not_restart_the_transfer(
    device: Device, net: Image
) -> None:
    data = images.signed(net, SIGNER, 1)
    options = {"uri_path": ("9", "0", "2"), "block1": (0, True, 6), "payload": data[:1024]}
    first = packed(Type.CON, Code.PUT, 900, **options)
    answers(device, first)
    for number in (1, 2):
        part = data[1024 * number :][:1024]
        assert device.ask(Code.PUT, "9/0/2", part, block1=(number, True, 6)).code == Code.CONTINUE
        answers(device, first)


def test_agent_answers_with_the_right_coap_codes(device: Device) -> None:
    for code, path, payload, options, expected in [
        (Code.GET, ".well-known/core", b"", {}, "4.04"),
        (Code.GET, "9/0/4", b"", {}, "4.05"),
        (Code.GET, "9/0/258", b"", {}, "4.04"),
        (Code.GET, "26241/0/10", b"", {"accept": 0}, "4.06"),
        (Code.GET, "3/0", b"", {"block2": (9, False, 2)}, "4.02"),
        (Code.GET, "3/0", b"", {"if_none_match": True}, "4.02"),
        (Code.DELETE, "3/0", b"", {}, "4.05"),
        (Code.FETCH, "77", b"", {}, "4.05"),
        (Code.POST, "3/0/0", b"", {}, "4.05"),
        (Code.PUT, "3/0/0", b"x", {}, "4.05"),
        (Code.PUT, "1/0/1", b"0", {}, "4.00"),
        (Code.PUT, "1/0/1", b"60", {"content_format": 112}, "4.15"),
        (Code.PUT, "9/0/2", b"short", {"block1": (0, True, 2)}, "4.00"),
    ]:
        answer = device.ask(code, path, payload, **options)
        assert (answer.code.dotted, answer.opt.block1) == (expected, None), path
    assert device.read("1/0/1") == "300"
    answers(device, packed(Type.CON, Code.GET, 5, uri_path=("26241", "0", "15")))
    (empty,) = answers(device, packed(Type.NON, Code.GET, 6, uri_path=("26241", "0", "15")))
    assert (Message.decode(empty).mtype, empty[-1]) == (Type.NON, 0xC0)  # no marker of a payload


@pytest.mark.parametrize("size", [None, 0, 6])
def test_long_coap_response_is_sent_blockwise(device_with: Maker, size: int | None) -> None:
    device, data = device_with(text="x" * 120), b""
    block = None if size is None else (0, False, size)
    while True:
        answer = device.ask(Code.GET, "26241", block2=block)
        assert answer.opt.block2.start == len(data)
        data += answer.payload
        if not answer.opt.block2.more:
            break
        block = (answer.opt.block2.block_number + 1, False, answer.opt.block2.size_exponent)
    found = resources.decode_tlv(data)
    assert (found[7], found[8], len(found[24])) == (b"x" * 120, b"x" * 120, 84)


def test_observations_keep_their_periods_and_end_one_by_one(device: Device) -> None:
    device.ask(Code.PUT, "1/0/1", b"999999")
    device.register()
    assert device.ask(Code.PUT, "3/0/0", uri_query=("pmax=30",)).code == Code.CHANGED
    device.ask(Code.PUT, "26241/0/12", uri_query=("pmin=20",))
    for path in ("3/0/0", "26241/0/12"):
        device.ask(Code.GET, path, observe=0)
    device.ask(Code.PUT, "9/0/2", bytes(16), block1=(0, True, 0))

    def told(seconds: int) -> list[Message]:
        device.after(seconds)
        return list(device.messages())

    assert told(19) == []
    (changed,) = told(1)
    (again,) = told(10)
    assert (changed.payload, again.payload) == (b"16", b"tests")
    answers(device, packed(Type.RST, Code.EMPTY, changed.mid))
    device.ask(Code.PUT, "9/0/2", bytes(16), block1=(1, True, 0))
    (daily,) = told(86400)
    assert (daily.mtype, daily.payload) == (Type.CON, b"tests")
    answers(device, packed(Type.ACK, Code.EMPTY, daily.mid))
    assert [each.mtype for each in told(30)] == [Type.NON]


def test_sensors_are_ipso_objects(device_with: Maker) -> None:
    device = device_with(sensors=3)
    assert device.register().endswith("</26241/0>,</3303/0>,</3313/0>,</3303/1>")
    assert (device.read("3303/1/5700"), device.read("3303/0/5701")) == ("-12.045", "Cel")
    assert device.read("3313/0/5703") == "0.005"
    found = resources.decode_tlv(device.ask(Code.GET, "3313/0").payload)
    axes = [struct.unpack(">f", found[number])[0] for number in (5702, 5703, 5704)]
    assert axes == pytest.approx([-12.045, 0.005, 12.055])
    assert device.ask(Code.GET, "3303/2").code == Code.NOT_FOUND
    assert device_with(sensors=40).register().endswith(">")  # as many as a datagram holds


def received(device: Device) -> bytes:
    """Return what the firmware's updater has since offset 0, which came in order and ended."""
    data, last = b"", 0
    for (_, head), (_, part) in zip(device.calls[::2], device.calls[1::2], strict=True):
        offset, last = struct.unpack("<II", head)
        assert offset in (0, len(data))
        data = data[:offset] + part
    device.calls.clear()
    assert last
    return data


def test_pushed_firmware_is_passed_to_the_updater(device_with: Maker) -> None:
    device, data = device_with(updater=1), random.Random(1).randbytes(5000)

    def standing() -> str:
        return f"{device.read('5/0/3')} {device.read('5/0/5')}"

    assert "</5/0>" in device.register()
    assert device.ask(Code.POST, "5/0/2").code == Code.METHOD_NOT_ALLOWED
    device.set(b"x", 2)
    assert (device.push(data, path="5/0/0"), standing()) == (Code.BAD_REQUEST, "0 2")
    device.set(b"x", 0)
    for _ in range(2):  # the same block under another id
        device.ask(Code.PUT, "5/0/0", data[:16], block1=(0, True, 0))
    assert device.ask(Code.PUT, "5/0/0", data[:16], block1=(5, True, 0)).code.dotted == "4.08"
    assert (device.ask(Code.PUT, "5/0/0", b"\0").code, standing()) == (Code.CHANGED, "0 0")
    assert (device.push(data, path="5/0/0"), standing()) == (Code.CHANGED, "2 0")
    assert received(device) == data
    for result, calls, then in ((8, [b"a"], "2 8"), (0, [b"a", b"b"], "3 0")):
        device.set(b"x", result)
        assert (device.ask(Code.POST, "5/0/2").code, device.calls) == (Code.CHANGED, [])
        device.after(1)
        assert ([kind for kind, _ in device.calls], standing()) == (calls, then)
        device.calls.clear()


def test_agent_fetches_firmware_by_uri(device_with: Maker) -> None:
    device, data = device_with(updater=1), random.Random(2).randbytes(3000)
    device.register()
    assert device.ask(Code.PUT, "5/0/1", b"ftp://server/firmware").code == Code.BAD_REQUEST
    assert device.read("5/0/5") == "7"
    assert device.ask(Code.PUT, "5/0/1", b"coap://server/firmware").code == Code.CHANGED
    while device.read("5/0/3") == "1":
        device.after(1)
        (request,) = device.messages()
        start = request.opt.block2.start
        block = (start // 256, start + 256 < len(data), 4)
        device.answer(request, Message(code=Code.CONTENT, payload=data[start:][:256], block2=block))
    assert (device.read("5/0/3"), received(device)) == ("2", data)
