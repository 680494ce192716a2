"""Tables of keys as factories and spreadsheets write them."""

from __future__ import annotations

import base64

import pytest

from tinymlaas.client.fleet.fleet import Fleet
from tinymlaas.client.fleet.key_table import KeyColumns, KeyFormat, read
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.fleets.devices import ImportedKeys
from tinymlaas.storage.fleet_store import FleetStore
from tinymlaas.storage.memory import MemoryStore

A, B = "00112233445566778899aabbccddeeff", "fb" * 16
A64, B64 = (base64.b64encode(bytes.fromhex(key)).decode() for key in (A, B))
COLONS = bytes.fromhex(A).hex(":").upper()


@pytest.mark.parametrize(
    "data",
    [
        f"007,{A}\np-2,{B}".encode(),
        f"{A} 007\n{B}   p-2\n".encode(),
        f"\ufeffEndpoint Name;PSK\r\n007;{A.upper()}\r\np-2;0x{B}\r\n;\r\n".encode(),
        f"Lot\tPSK (hex)\tSerial No.\n1\t{COLONS}\t007\n1\t{B}\tp-2\n".encode("utf-16"),
        f'sep=,\n"name", "key", "note"\n="007", "{A}", "a, b"\np-2, {B}\n'.encode(),
        f"# batch 7, made in May\n\nimei,endpoint,secret\n1,007,{A64}\n2,p-2,{B64}\n".encode(),
        f"#;Gerät;device id;key\n1;Tür;007;{A}\n2;Tür;p-2;{B}\n2;;p-2;{B}".encode("cp1252"),
        f"007,{A64}\np-2,{B64}\n".encode(),
        f"Gerät|Schlüssel\r007|{A}\rp-2|{B}".encode(),
    ],
)
def test_common_key_table_formats_are_read(data: bytes) -> None:
    assert {name: each.key for name, each in read(data)[0].items()} == {"007": A, "p-2": B}


def test_key_table_columns_and_format_can_be_specified() -> None:
    data = b"Site Name,unit,code\nOslo,p-1,sixteen-letters!\n"
    found, _ = read(data, KeyColumns("UNIT", "3", ["site name"]), KeyFormat.TEXT)
    assert (bytes.fromhex(found["p-1"].key), found["p-1"].labels) == (
        b"sixteen-letters!",
        {"site-name": "Oslo"},
    )


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "a column of names and a column of keys"),
        ("name,key\n", "no device below"),
        ("PK\x03\x04", "save the table as CSV"),
        (f"a,1,{A}", "keys with --key-column"),
        (f"serial,imei,key\n1,2,{A}", "names with --name-column"),
        (f"name,key\na,{A}\nb,{A[:-1]}", "line 3: b has no key of 16 to 64 bytes in hex"),
        (f"a,{A[:-1]}\nb,{B}", "line 1: a has no key"),
        (f"name,key\na,{A}\na,{B}", "line 3: a is there twice"),
        (f"name,key,identity\na,{A},x\na,{A},y", "line 3: a is there twice, with different ident"),
        (f"name,key\na b,{A}", "line 2: a device name has"),
        (f"imei;key\n3,56938E+14;{A}", "a spreadsheet has rounded"),
        (f"name,key\na,{A},x", "line 2 has more cells"),
    ],
)
def test_ambiguous_key_table_is_refused_without_showing_a_key(text: str, reason: str) -> None:
    with pytest.raises(UsageError, match=reason) as caught:
        read(text.encode())
    assert A[:20] not in str(caught.value)


def test_key_import_is_all_or_nothing() -> None:
    store = FleetStore(MemoryStore(), "acme")
    fleet = Fleet(store)

    def imported(text: str, replace: bool = False) -> ImportedKeys:
        return fleet.import_keys(read(text.encode())[0], replace=replace)

    assert imported(f"a,{A}") == ImportedKeys(added=1)
    for text, reason in [(f"b,{A}\na,{B}", "--replace"), (f"b,{B}\nc,{B}", "the same key")]:
        with pytest.raises(UsageError, match=reason):
            imported(text)
    assert list(store.read_enrolment().devices) == ["a"]
    assert imported(f"a,{A}\nb,{B}") == ImportedKeys(added=1, unchanged=1)
    assert imported(f"a,{'11' * 16}", replace=True) == ImportedKeys(replaced=1)
    shown = fleet.add(["a", "c"], new_keys_only=True).devices
    assert (shown["a"].key, len(shown["c"].key)) == ("", 32)
