"""Turns users' bytes into text, compares names in any Unicode form, and writes messages' parts."""

from __future__ import annotations

import codecs
import contextlib
import math
import re
import unicodedata
from collections.abc import Iterable, Sequence

_MAX_LISTED_NAMES = 8
_MAX_WRITTEN_COUNT = 1 << 60  # a forged number may have more digits than Python converts
# In the order of preference. UTF-16 and UTF-32 need a byte order mark, and Latin-1 fits any bytes.
_DETECTED_ENCODINGS = ["utf_8", "utf_32", "utf_16", "cp1252", "latin_1"]
_WIDE_MARKS = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE, codecs.BOM_UTF32_BE)
_MAX_CUT_BYTES = 4096
ZEROS_CAUSE = "it holds NUL characters, so it is binary, or UTF-16 without a byte order mark"
ENCODINGS = (
    "(cp|windows|ibm)[-_]?[0-9]{3,4}|iso[-_]?8859[-_][0-9]{1,2}|latin[-_]?[0-9]{1,2}|ascii"
    "|utf[-_]?(8|(16|32)([-_]?(b|l)e)?)|koi8[-_](r|u)|mac[-_]?(roman|cyrillic)"
    "|gbk|gb2312|gb18030|big5|shift[-_]?jis|euc[-_]?(jp|kr)"
)
"""A pattern for the encodings that editors save files in. Python has others, some very slow."""


def decode_text(
    data: bytes, encoding: str | None = None, *, any_bytes: bool = False, max_chaos: float = 0.2
) -> str:
    """Return the text of a user's file, without its byte order mark.

    Unless its `encoding` is stated, the file is Unicode or Windows-1252. Nearly any bytes are
    valid in that code page, so it is refused from `max_chaos` on, which is charset-normalizer's
    measure of implausible characters.

    `any_bytes` is for files that matter for their ASCII, such as tables of numbers and source code.
    Nothing is then refused, so the text may hold zeros, and wrong letters for another code page's.

    Raises:
        UnicodeError: it is no such text; the message gives the cause.
    """
    if encoding is not None:
        try:
            return data.decode(encoding).removeprefix("\ufeff")
        except UnicodeError:
            raise UnicodeError(f"it is not {encoding} text") from None
    if not any_bytes and b"\0" in data and not data.startswith(_WIDE_MARKS):
        raise UnicodeError(ZEROS_CAUSE)
    if data.isascii():  # the library's answer too, but most commands then need not import it
        return data.decode()
    from charset_normalizer import from_bytes

    # Judging plausibility is most of the work, and `any_bytes` does not ask for it.
    steps, chunk_size = (1, 16) if any_bytes else (5, 512)
    # The library's own ranking and limit would take some valid UTF-8 for Windows-1252.
    matches = from_bytes(
        data,
        steps,
        chunk_size,
        cp_isolation=_DETECTED_ENCODINGS,
        threshold=math.inf,
        preemptive_behaviour=False,
    )
    match = min(matches, key=lambda match: _DETECTED_ENCODINGS.index(match.encoding))
    is_western = match.encoding == "cp1252" and match.chaos < max_chaos and b"\0" not in data
    if not (any_bytes or is_western or match.encoding.startswith("utf")):
        raise UnicodeError("it is not UTF-8, UTF-16 or Windows-1252 text")
    return str(match)


def is_code_page(data: bytes, text: str) -> bool:
    """Return whether `decode_text` took `data` for a code page, which may be the wrong one."""
    # Unicode needs several bytes for each character beyond ASCII.
    return len(text) == len(data) and not text.isascii()


def cut_between_characters(start: bytes) -> bytes:
    """Shorten the `start` of a longer file, so that it ends with a whole character."""
    # In UTF-8, UTF-16 and UTF-32, two bytes below 128 before a multiple of four end a character.
    ends = range(len(start) // 4 * 4, max(0, len(start) - _MAX_CUT_BYTES), -4)
    return next((start[:end] for end in ends if start[end - 2 : end].isascii()), start)


def extract_ascii(start: bytes) -> bytes:
    """Return the `start` of a file without marks and zeros, to know a format in any encoding."""
    return start.replace(b"\0", b"").lstrip(codecs.BOM_UTF8 + codecs.BOM_UTF16)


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


def join_names(names: Sequence[str]) -> str:
    """Join the first few `names` with commas, for a message."""
    unlisted_count = len(names) - _MAX_LISTED_NAMES
    remainder = f" and {unlisted_count} more" if unlisted_count > 0 else ""
    return (", ".join(names[:_MAX_LISTED_NAMES]) or "nothing") + remainder


def format_bytes(count: int) -> str:
    """Write a size for a message, such as ``97.5 MiB``; see `_format_in_unit`."""
    units = (("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10))
    return _format_in_unit(count, units) or f"{count:,} bytes"


def format_count(count: int) -> str:
    """Write a large number for a message, such as ``10.8 billion``; see `_format_in_unit`."""
    return _format_in_unit(count, (("billion", 10**9), ("million", 10**6))) or f"{count:,}"


def _format_in_unit(count: int, units: Iterable[tuple[str, int]]) -> str:
    """Write `count` in the first unit that it reaches, or else return "".

    It is rounded up to a tenth, so that an amount just above a limit does not read as that limit.
    """
    if count > _MAX_WRITTEN_COUNT:
        return f"over {_format_in_unit(_MAX_WRITTEN_COUNT, units)}"
    for name, unit in units:
        if count >= unit:
            integer, tenths = divmod(-(-10 * count // unit), 10)
            return f"{integer:,}.{tenths} {name}" if tenths else f"{integer:,} {name}"
    return ""
