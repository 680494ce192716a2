"""The server as other makers' clients see it.

Sources: LwM2M 1.1 core, 6.2 (registration), and transport bindings, 6.4.3 and 6.5 (queue mode);
RFC 7641 (observe); RFC 6347 (DTLS); LwM2M 1.2 core, "Bootstrap Operations", and objects 0 and 1.
"""

from __future__ import annotations

import json
import random
from collections.abc import Iterator

import pytest
from aiocoap import Code, Message, Type

from tests.integration.devices.fleets import Site
from tests.integration.devices.others import confirmable, reply
from tests.support.devices.coap_requests import ask, request
from tests.support.devices.lines import Line, SecureLine


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with Site(tmp_path_factory.mktemp("site")) as made:
        yield made


def secure(site: Site, name: str, **how: object) -> SecureLine:
    key, line = site.fleet.add([name]).devices[name].key, SecureLine(site.port + 1)
    site.until(lambda: SecureLine(site.port + 1).shake(name, key))  # the server has read the key
    assert line.shake(name, key, **how)
    return line


def test_a_client_without_tlv_is_read_and_observed(site: Site) -> None:
    line, values = Line(site.port), {"0": "Acme\x1b[2J", "1": "Füller", "9": "80"}
    assert ask(line, "rd", "ep=texts", "b=UQ", links=b"</3>;ver=1.1,</3/0>").code == Code.CREATED
    while True:
        asked = Message.decode(line.receive(60))
        value = values.get("".join(asked.opt.uri_path[2:]))
        answer = Message(code=Code.NOT_FOUND if asked.opt.accept == 0 else Code.NOT_ACCEPTABLE)
        if value is not None:
            answer = Message(code=Code.CONTENT, payload=value.encode(), observe=asked.opt.observe)
        answer.mtype, answer.mid, answer.token = Type.ACK, asked.mid, asked.token
        line.send(answer.encode())
        if asked.opt.observe is not None:
            break
    device = site.device("texts")
    assert (device.facts.maker, device.facts.model) == ("Acme\ufffd[2J", "Füller")
    assert (device.facts.battery, device.registration.queue_mode) == (80, True)
    answer.mtype, answer.mid, answer.payload, answer.opt.observe = Type.NON, 7, b"79", 5
    line.send(answer.encode())
    site.until(lambda: site.fleet.device("texts").facts.battery == 79)


@pytest.mark.parametrize("end", ["lifetime", "deregistration"])
def test_device_registration_can_change_address_and_end(site: Site, end: str) -> None:
    location = "/".join(ask(Line(site.port), "rd", f"ep={end}").opt.location_path)
    assert site.device(end).registration.lifetime == 86_400
    moved = Line(site.port)
    if end == "lifetime":
        assert ask(moved, location, "lt=1").code == Code.CHANGED
    else:
        assert ask(moved, location, code=Code.DELETE).code == Code.DELETED
    site.until(lambda: site.fleet.device(end).registration is None)
    assert ask(moved, location).code == Code.NOT_FOUND


@pytest.mark.parametrize("query", [(), ("ep=a b",), ("ep=a", "lt=-1"), ("ep=" + "x" * 121,)])
def test_a_malformed_registration_is_refused(site: Site, query: tuple[str, ...]) -> None:
    assert ask(Line(site.port), "rd", *query).code == Code.BAD_REQUEST


@pytest.mark.parametrize(("cipher", "lose"), [("CCM8", 2), ("CBC-SHA256", 3), ("GCM-SHA256", 1)])
def test_a_handshake_survives_the_loss_of_any_flight(site: Site, cipher: str, lose: int) -> None:
    assert ask(secure(site, cipher, cipher=cipher, lose=lose), "rd").code == Code.CREATED
    assert site.device(cipher).registration.secure


def test_a_key_is_good_for_its_own_device_only(site: Site) -> None:
    first, second = secure(site, "first"), secure(site, "second")
    location = "/".join(ask(first, "rd", "ep=first").opt.location_path)
    for other in (second, Line(site.port)):
        assert ask(other, "rd", "ep=first").code == Code.FORBIDDEN
        assert ask(other, location, code=Code.DELETE).code == Code.NOT_FOUND
    assert not SecureLine(site.port + 1).shake("first", "00" * 16, seconds=1)
    assert not SecureLine(site.port + 1).shake("nobody", "00" * 16)

    key = site.fleet.add(["first"]).devices["first"].key
    assert first.shake("first", key)  # as after a reset, from the same address
    assert ask(first, location).code == Code.CHANGED

    site.device("first")
    site.fleet.remove(["first"])
    site.until(lambda: "first" not in site.online())
    first.send(request("rd", "ep=first"))
    assert not first.receive(0.5)
    assert not first.shake("first", key)


def logged(site: Site, *words: str) -> None:
    def found() -> bool:
        lines = site.server.log.read_text().splitlines()
        return any(all(word in line for word in words) for line in lines)

    site.until(found)


def test_dtls_identity_may_differ_from_the_device_name(site: Site) -> None:
    key = site.fleet.add(["urn:imei:1"], identity="factory 7").devices["urn:imei:1"].key
    line = SecureLine(site.port + 1)
    site.until(lambda: line.shake("factory 7", key))
    assert ask(line, "rd", "ep=other").code == Code.FORBIDDEN
    assert ask(line, "rd", "ep=urn:imei:1").code == Code.CREATED
    assert not SecureLine(site.port + 1).shake("urn:imei:1", key)
    logged(site, "refused", "other", "factory 7")
    logged(site, "refused", "urn:imei:1", "no device has this PSK identity")


def test_refusals_are_logged_with_their_reasons(site: Site) -> None:
    secure(site, "keyed")
    assert ask(Line(site.port), "rd", "ep=keyed").code == Code.FORBIDDEN
    assert ask(Line(site.port), "bs", "ep=keyed").code == Code.FORBIDDEN
    assert ask(Line(site.port), "rd", "ep=later", "lwm2m=2.0").code == Code.PRECONDITION_FAILED
    assert not SecureLine(site.port + 1).shake("keyed", "00" * 16, seconds=3)
    logged(site, "keyed", "over DTLS")
    logged(site, "later", "version 1")
    logged(site, "keyed", "another key")


@pytest.mark.parametrize("cipher", ["CCM8", "GCM-SHA256"])
def test_a_session_follows_its_device_to_another_port(site: Site, cipher: str) -> None:
    kinds = ("CCM8", "CBC-SHA256", "GCM-SHA256")
    neighbours = [secure(site, f"near-{each}", cipher=each) for each in kinds]
    line = secure(site, f"moves-{cipher}", cipher=cipher)
    line.session.send(request("rd"))
    captured = line.session.bio_read(4096)
    with line.socket:
        line.socket = Line(site.port + 1).socket
    Line.send(line, captured)
    assert Message.decode(line.receive(60)).code == Code.CREATED
    thief = Line(site.port + 1)
    thief.send(captured)
    for each in (*neighbours, line):
        assert ask(each, "rd").code == Code.CREATED
    assert not thief.receive(0)


def test_forged_datagrams_do_not_end_a_dtls_session(site: Site) -> None:
    kinds, chance = ("CCM8", "CCM", "GCM-SHA256", "CBC-SHA256"), random.Random(5)
    sessions = [secure(site, f"tried-{each}", cipher=each) for each in kinds]
    stranger = Line(site.port + 1)

    def record(size: int, head: bytes = b"\x17\xfe\xfd\0\1") -> bytes:
        return head + (5000).to_bytes(6) + size.to_bytes(2) + chance.randbytes(size)

    heads = (b"\x17\xfe\xff\0\1", b"\x17\xfe\xfd\0\2", b"\x15\xfe\xfd\0\0")
    datagrams = [
        record(size) for size in (1, 7, 8, 15, 16, 23, 24, 25, 1400, 16_500, 17_000, 60_000)
    ]
    datagrams += [record(40)[:20], record(40) + record(3), *(record(40, each) for each in heads)]
    for datagram in (*datagrams, *(record(40) + record(2, each) for each in heads), record(0)):
        stranger.send(datagram)
        for session in sessions:
            assert ask(session, "rd").code == Code.CREATED


def test_a_second_session_leaves_the_registered_one_alone(site: Site) -> None:
    first = secure(site, "twice")
    location = "/".join(ask(first, "rd").opt.location_path)
    assert ask(secure(site, "twice"), "p/none", code=Code.GET).code == Code.NOT_FOUND
    assert ask(first, location).code == Code.CHANGED


@pytest.mark.parametrize("preferred", ["pct=110", "x=1"])
def test_bootstrap_writes_the_server_account_to_the_device(site: Site, preferred: str) -> None:
    name = f"new-{preferred}"
    site.fleet.add([name], key=(b"key " * 4).hex())
    line, steps, written = secure(site, name), [], {}
    assert ask(line, "bspack", code=Code.GET).code == Code.NOT_IMPLEMENTED
    assert ask(line, "bs", f"ep={name}", preferred).code == Code.CHANGED
    while "POST bs" not in steps:
        asked = Message.decode(line.receive(60))
        steps.append(f"{asked.code} {'/'.join(asked.opt.uri_path)}")
        written[steps[-1]] = asked.payload
        if asked.code == Code.GET:
            reply(line, asked, Code.CONTENT, payload=b'lwm2m="1.0",</0>,</0/0>,</0/1>')
        else:
            reply(line, asked, Code.DELETED if asked.code == Code.DELETE else Code.CHANGED)
    assert list(written) == ["DELETE 0", "DELETE 1", "GET 0", "PUT 0/2", "PUT 1/0", "POST bs"]
    account, uri = written["PUT 0/2"], f"coaps://127.0.0.1:{site.port + 1}"
    if preferred == "pct=110":
        assert {"n": "/0/2/0", "vs": uri} in json.loads(account)
        assert {"n": "/0/2/5", "vd": "a2V5IGtleSBrZXkga2V5IA"} in json.loads(account)
    else:
        assert account.startswith(bytes([0xC8, 0, len(uri)]) + uri.encode())
        assert b"\xc8\x05\x10key key key key " in account
    logged(site, "bootstrapped", name)


@pytest.mark.parametrize(
    ("kind", "payload"),
    [
        (110, b'[{"bn":"/3/0/","n":"9","v":41,"t":-1},{"n":"9","v":50,"t":-9}]'),
        (112, b"\x81\xa2\x00\x66/3/0/9\x02\x18\x29"),
        (11544, b"\xa1\x82\x03\x00\xa1\x09\x18\x29"),
    ],
)
def test_server_accepts_values_sent_by_a_device(site: Site, kind: int, payload: bytes) -> None:
    line, name = Line(site.port), f"sends-{kind}"

    def send(data: bytes, content_format: int = kind) -> Code:
        line.send(confirmable(Code.POST, "dp", payload=data, content_format=content_format))
        while not (answer := Message.decode(line.receive(60))).code.is_response():
            pass
        return answer.code

    assert send(payload) == Code.BAD_REQUEST
    ask(line, "rd", f"ep={name}")
    site.device(name)
    assert (send(payload[:-1]), send(payload, 0)) == (128, Code.UNSUPPORTED_CONTENT_FORMAT)
    assert send(payload) == Code.CHANGED
    site.until(lambda: site.fleet.device(name).facts.battery == 41)


def test_device_server_survives_mutated_datagrams(site: Site) -> None:
    chance, session = random.Random(3), secure(site, "steady")
    plain, raw = Line(site.port), Line(site.port + 1)
    hello = b"\x16\xfe\xfd" + bytes(9) + b"\x40\x01" + bytes(63)
    for number in range(1500):
        line = (plain, raw)[number % 2]
        data = bytearray(request("rd", "ep=x", "lt=1", links=b"</3/0>") if line is plain else hello)
        for _ in range(chance.randrange(1, 4)):
            data[chance.randrange(len(data))] = chance.randrange(256)
        line.send(data[: chance.choice([999, chance.randrange(len(data))])])
        if number % 50 == 0:
            assert ask(session, "rd").code == Code.CREATED
