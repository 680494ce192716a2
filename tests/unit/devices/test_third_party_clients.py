"""What the server needs for other makers' clients: identities, boards, formats, sockets."""

from __future__ import annotations

import asyncio
import contextlib
import random
import socket
import sys
from pathlib import Path

import pytest

from tinymlaas.client.fleet import key_table
from tinymlaas.client.fleet.fleet import Fleet
from tinymlaas.contract.errors import UsageError
from tinymlaas.devices import refusals, senml, udp
from tinymlaas.devices.resources import MalformedPayload
from tinymlaas.devices.transport import Peer, Port
from tinymlaas.farm import device_server
from tinymlaas.storage.directory import DirectoryStore
from tinymlaas.storage.fleet_store import FleetStore
from tinymlaas.targets.reported import facts_from_profile


@pytest.fixture
def store(tmp_path: Path) -> FleetStore:
    return FleetStore(DirectoryStore(tmp_path), "local")


@pytest.mark.parametrize("title", ["Endpoint", "name"])
def test_identities_are_imported_and_kept(store: FleetStore, title: str) -> None:
    table = f"PSK Identity,{title},key\nid 1,a,{'11' * 16}\nb,b,{'22' * 16}\n,c,{'33' * 16}"
    found, said = key_table.read(table.encode())
    assert "identities from 'PSK Identity'" in said
    Fleet(store).import_keys(found)
    Fleet(store).label(["a"], {"site": "oslo"})
    identities = {name: each.identity for name, each in store.read_enrolment().devices.items()}
    assert identities == {"a": "id 1", "b": "", "c": ""}


@pytest.mark.parametrize(("identity", "why"), [("a", "same"), ("x", "same"), ("\n", "ASCII")])
def test_identity_cannot_be_shared_by_two_devices(
    store: FleetStore, identity: str, why: str
) -> None:
    fleet = Fleet(store)
    fleet.add(["a"])
    fleet.add(["b"], identity="x")
    with pytest.raises(UsageError, match=why):
        fleet.add(["c"], identity=identity)
    assert set(store.read_enrolment().devices) == {"a", "b"}


def test_board_label_must_name_a_known_board(store: FleetStore) -> None:
    with pytest.raises(UsageError, match="no board"):
        Fleet(store).label(["a"], {"board": "nucleo.toml"})
    facts = facts_from_profile("nucleo-l4r5zi")
    assert (facts["core"], facts["slot_bytes"]) == ("cortex-m4", 2 << 20)


@pytest.mark.parametrize("kind", [senml.JSON, senml.CBOR, senml.LWM2M_CBOR])
def test_damaged_payload_raises_only_a_malformed_error(kind: int) -> None:
    good = b"\xa1\x82\x03\x00\xa2\x09\x18\x29\x03\x611"
    if kind != senml.LWM2M_CBOR:
        good = senml.encode_senml("3/0", {9: 41, 3: "1"}, kind)
    assert senml.decode_resource_values(good, kind) == {(3, 0, 9): "41", (3, 0, 3): "1"}
    chance = random.Random(kind)
    for _ in range(3000):
        data = bytearray(good)
        for _ in range(chance.randrange(1, 4)):
            data[chance.randrange(len(data))] = chance.randrange(256)
        with contextlib.suppress(MalformedPayload):
            senml.decode_resource_values(bytes(data), kind)
    with pytest.raises(MalformedPayload):
        senml.decode_resource_values((b"[" if kind == senml.JSON else b"\x81") * 30_000, kind)


def test_unknown_clients_cannot_flood_the_log(monkeypatch: pytest.MonkeyPatch) -> None:
    lines = []
    log = type("Log", (), {"warning": lambda _, text, **more: lines.append(more)})
    monkeypatch.setattr(refusals, "_log", log())
    noted = refusals.RejectionLog()
    for number in range(1000):
        noted.log_rejection("DTLS", f"name\n{number // 2}", "127.0.0.1:1", "why")
    assert len({line["device"] for line in lines}) == len(lines) == 100
    assert all(line["device"].isprintable() for line in lines)


@pytest.mark.parametrize(
    ("address", "uri"),
    [
        ("", "coap://127.0.0.2:7001"),
        ("fleet.example", "coap://fleet.example:7001"),
        (" coaps://fleet.example:443/", "coap://fleet.example:443"),
        ("[2001:db8::1]:9", "coap://[2001:db8::1]:9"),
        ("2001:db8::1", None),
        ("fleet.example:65536", None),
    ],
)
def test_devices_receive_the_servers_public_address(
    monkeypatch: pytest.MonkeyPatch, address: str, uri: str | None
) -> None:
    given = []
    monkeypatch.setattr(device_server, "run_for_exit_status", lambda run: run())
    monkeypatch.setattr(device_server, "_run", lambda addresses, _: given.append(addresses))
    arguments = ["--port", "7000", "--address", address]
    if uri is None:
        with pytest.raises(SystemExit, match="2"):
            device_server.main(arguments)
        return
    device_server.main(arguments)
    port = Port(lambda *_: None)
    port.address, port.public = given[0].secure, given[0].public
    assert Peer(port, ("127.0.0.1", 1), "127.0.0.2").server_uri == uri


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has several loopback addresses")
def test_reply_is_sent_from_the_address_that_received_the_request() -> None:
    """RFC 7252, 5.3.2."""

    async def ask() -> tuple[bytes, tuple[str, int]]:
        def echo(datagram: bytes, sender: udp.Address, own: str) -> None:
            server.send(datagram, sender, own)

        server = udp.Socket("0.0.0.0", 0, echo)
        with socket.socket(type=socket.SOCK_DGRAM) as device, contextlib.closing(server):
            device.setblocking(False)
            device.sendto(b"echo", ("127.0.0.2", server.address[1]))
            return await asyncio.wait_for(asyncio.get_running_loop().sock_recvfrom(device, 9), 60)

    data, sender = asyncio.run(ask())
    assert (data, sender[0]) == (b"echo", "127.0.0.2")
