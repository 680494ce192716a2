"""Decodes text files as editors save them: with or without a byte-order mark."""

from __future__ import annotations

import codecs
import contextlib
import re
import unicodedata
from collections.abc import Iterable

# Windows PowerShell writes UTF-16 with `>`, Notepad either.
_MARKS = (
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF32_LE, "utf-32-le"),  # it begins like the mark of UTF-16
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
ENCODINGS = (
    "(cp|windows|ibm)[-_]?[0-9]{3,4}|iso[-_]?8859[-_][0-9]{1,2}|latin[-_]?[0-9]{1,2}|ascii"
    "|utf[-_]?(8|(16|32)([-_]?(b|l)e)?)|koi8[-_](r|u)|mac[-_]?(roman|cyrillic)"
    "|gbk|gb2312|gb18030|big5|shift[-_]?jis|euc[-_]?(jp|kr)"
)
"""A pattern for the encodings that editors save files in. Python has others, some very slow."""


def decode(data: bytes) -> str:
    """Return the text of a file that a user wrote: UTF-8, or what its byte-order mark says.

    Raises:
        UnicodeDecodeError: it is no such text.
    """
    for mark, encoding in _MARKS:
        if data.startswith(mark):
            return data[len(mark) :].decode(encoding)
    return data.decode("utf-8")


def decode_with_encoding(data: bytes, encoding: str | None) -> str:
    """Return the text of a file in the stated `encoding`; a byte-order mark takes precedence.

    Without either, the file is UTF-8, or UTF-16 if its separators show the order of its bytes.

    Raises:
        UnicodeError: it is no such text.
    """
    if any(data.startswith(mark) for mark, _ in _MARKS):
        return decode(data)
    if encoding is None and b"\0" in data:
        orders = [
            order
            for order in ("utf-16-le", "utf-16-be")
            if any(separator in data.decode(order, "replace") for separator in "\n\r,;")
        ]
        encoding = orders[0] if len(orders) == 1 else None
    return data.decode(encoding or "utf-8")


def looks_like_cp1252(data: bytes) -> bool:
    """Return whether `data` is not Unicode, but reads well as Windows-1252.

    In Western text most letters are ASCII. In Cyrillic, Greek and Asian code pages few are.
    """
    with contextlib.suppress(UnicodeError):
        decode_with_encoding(data, None)
        return False
    # A zero, a byte that Windows-1252 does not define, or three non-ASCII bytes in a row.
    if re.search(rb"[\0\x81\x8d\x8f\x90\x9d]|[\x80-\xff]{3}", data):
        return False
    return 2 * len(re.findall(rb"[\x80-\xff]", data)) <= len(re.findall(rb"[A-Za-z]", data))


def parse_encoding_name(value: object) -> str:
    """Return Python's name for a text encoding, such as ``cp1251`` for ``Windows-1251``.

    Raises:
        ValueError: there is no such encoding.
    """
    name = str(value).strip().lower()
    if re.fullmatch(ENCODINGS, name):
        with contextlib.suppress(LookupError):
            return codecs.lookup(name).name
    raise ValueError("write the name of an encoding, such as cp1252, cp1251, gbk or shift_jis")


def fold_name(name: str) -> str:
    """Return a key that is equal for names that differ only in letter case or Unicode form."""
    # This is the canonical caseless match of the Unicode Standard, section 3.13, composed again.
    return unicodedata.normalize("NFC", unicodedata.normalize("NFD", name).casefold())


def respell(name: str, names: Iterable[str]) -> str:
    """Return `name` as it is written among `names`, where it may have another Unicode form."""
    composed = unicodedata.normalize("NFC", name)
    return next((x for x in names if unicodedata.normalize("NFC", x) == composed), name)


def path_text(name: object) -> str:
    """Return a file's name or path for messages and JSON; bytes that are not UTF-8 are escaped."""
    return str(name).encode(errors="backslashreplace").decode()


def decode_leniently(data: bytes) -> str:
    """Decode a text file as Unicode or, failing that, as Windows-1252, which Excel uses."""
    try:
        return decode(data)
    except UnicodeDecodeError:
        return data.decode("cp1252", "replace")
