"""Users' bytes become the text that they wrote, or are refused with the cause."""

from __future__ import annotations

import random

import pytest

from tinymlaas.contract.text import cut_between_characters, decode_text
from tinymlaas.contract.toml_text import NotToml, load_toml

PIECES = [*'éàÉßµ°²±“”–€猫ж👍,;."[]()\n', "größe", "0.5", "-1", "T (°C)", "да"]
NUMBERS = "0.125,-1.5,3\n" * 2000


def random_texts(count: int) -> list[str]:
    generator = random.Random(0)
    return ["".join(generator.choices(PIECES, k=generator.randint(1, 12))) for _ in range(count)]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32"])
def test_valid_unicode_is_never_taken_for_a_code_page(encoding: str) -> None:
    for text in random_texts(300):
        assert decode_text(text.encode(encoding)) == text


@pytest.mark.parametrize("encoding", ["utf-8", "cp1252"])
def test_a_first_accent_may_come_late(encoding: str) -> None:
    text = f"{NUMBERS}1,2,größe\n{NUMBERS[:1000]}"
    assert decode_text(text.encode(encoding)) == text


@pytest.mark.parametrize(
    ("text", "encoding", "cause"),
    [
        ("кот\nпёс", "cp1251", "not UTF-8, UTF-16 or Windows-1252"),
        ("猫\n犬", "shift_jis", "not UTF-8, UTF-16 or Windows-1252"),
        ("cat\ndog", "utf-16-le", "UTF-16 without a byte order mark"),
        ("été\n猫", "utf-16-be", "UTF-16 without a byte order mark"),
    ],
)
def test_other_encodings_must_be_stated(text: str, encoding: str, cause: str) -> None:
    with pytest.raises(UnicodeError, match=cause):
        decode_text(text.encode(encoding))
    assert decode_text(text.encode(encoding), encoding) == text


def test_any_bytes_keep_their_ascii() -> None:
    assert decode_text(bytes(range(256)), any_bytes=True)[:128] == bytes(range(128)).decode()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16", "utf-32"])
def test_the_start_of_a_file_is_read_wherever_it_is_cut(encoding: str) -> None:
    text = "time,µT\n" + "1.25,猫👍\n" * 5
    data = text.encode(encoding)
    for end in range(16, len(data)):
        start = decode_text(cut_between_characters(data[:end]))
        assert start
        assert text.startswith(start)


def test_toml_is_utf8() -> None:
    assert load_toml('a = "é"'.encode("utf-8-sig")) == {"a": "é"}
    with pytest.raises(NotToml, match=r"Save it as UTF-8.*line 2"):
        load_toml('a = 1\nb = "é"'.encode("cp1252"))
