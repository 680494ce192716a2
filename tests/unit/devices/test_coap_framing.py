"""The agent's parser refuses the format errors of RFC 7252, sections 3 and 4.1."""

from __future__ import annotations

import ctypes
import subprocess
from collections.abc import Callable

import pytest

from tinymlaas.devices.simulation import AGENT


@pytest.fixture(scope="module")
def is_accepted(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], bool]:
    library = tmp_path_factory.mktemp("coap") / "coap.so"
    subprocess.run(["gcc", "-shared", "-fPIC", AGENT / "coap.c", "-o", library], check=True)
    read = ctypes.CDLL(str(library)).coap_read
    read.restype = ctypes.c_bool

    def parse(text: str) -> bool:
        datagram = bytes.fromhex(text)
        # With the padding, a parser that reads too far fails the test instead of crashing it.
        return read(ctypes.create_string_buffer(1024), datagram + bytes(1024), len(datagram))

    return parse


@pytest.mark.parametrize(
    ("valid", "malformed"),
    [
        pytest.param("40010001", "400100", id="short header"),
        pytest.param("40010001", "80010001", id="other version"),
        pytest.param("42010001 aabb", "42010001 aa", id="short token"),
        pytest.param("48010001" + "aa" * 8, "49010001" + "aa" * 9, id="long token"),
        pytest.param("40010001 b23132", "40010001 b231", id="short option"),
        pytest.param("40010001 d001", "40010001 d0", id="short delta of one byte"),
        pytest.param("40010001 e00001", "40010001 e000", id="short delta of two bytes"),
        pytest.param("40010001 e0000100", "40010001 f0000100", id="reserved delta"),
        pytest.param("40010001 ff00", "40010001 ff", id="marker without a payload"),
        pytest.param("40000001", "41000001 aa", id="empty message with a token"),
    ],
)
def test_malformed_datagram_is_refused(
    is_accepted: Callable[[str], bool], valid: str, malformed: str
) -> None:
    assert is_accepted(valid)
    assert not is_accepted(malformed)
