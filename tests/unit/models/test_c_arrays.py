"""A TFLite model is read from a C array, in the forms that firmware projects have."""

from pathlib import Path

import pytest

from tests.support.project.project import DIGITS
from tinymlaas.client.orders.model_files import read_model
from tinymlaas.contract.errors import InvalidModel
from tinymlaas.models.c_arrays import extract_tflite

MODEL = b"\x1c\0\0\0TFL3" + bytes(range(256))
HEX = ", ".join(f"0x{byte:02x}" for byte in MODEL)
SIGNED = ",".join(str((byte + 128) % 256 - 128) for byte in MODEL)


@pytest.mark.parametrize(
    "source",
    [
        f"unsigned char m_tflite[] = {{\n  {HEX}\n}};\nunsigned int m_tflite_len = 264;\n",  # xxd
        f'// caf\xe9 {{\r\n#include "a//b"\r\nnamespace n {{ alignas(8) char m[] = {{{HEX},}}; }}',
        f"/* old = {{{HEX}}} */ int sizes[] = {{1, 2}}; int8_t m[] = {{ // first\n{SIGNED}}};",
    ],
    ids=["xxd", "c++", "signed"],
)
def test_tflite_model_is_read_from_a_c_array(source: str, tmp_path: Path) -> None:
    (tmp_path / "model.cc").write_bytes(source.encode("latin-1"))
    assert read_model(tmp_path / "model.cc", 1 << 20) == MODEL


@pytest.mark.parametrize("mark", ["\ufeff", ""], ids=["marked", "unmarked"])
@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
def test_c_array_is_read_in_utf16(encoding: str, mark: str) -> None:
    source = f"{mark}// The model \u2a2f\r\nunsigned char m[] = {{\r\n  {HEX}\r\n}};\r\n"
    assert extract_tflite(source.encode(encoding), "model.h") == MODEL


@pytest.mark.parametrize(
    ("source", "reason"),
    [
        (f"char m[] = {{{HEX}", "is truncated"),
        (f"char m[] = {{{HEX}, 0x100}};", "'0x100', which is not a byte"),
        (f"char m[] = {{{HEX}}}, n[] = {{{HEX}}};", "has 2 C arrays"),
    ],
    ids=["truncated", "no byte", "two"],
)
def test_damaged_or_ambiguous_c_array_is_refused(source: str, reason: str) -> None:
    with pytest.raises(InvalidModel, match=reason):
        extract_tflite(source.encode(), "model.h")


def test_other_files_are_not_taken_for_c_arrays() -> None:
    assert extract_tflite(b"int table[] = {%b};" % (b"1, " * 50), "table.h") is None
    assert extract_tflite((DIGITS / "digits.onnx").read_bytes(), "digits.onnx") is None
