"""Parses the TOML that users write, in time and memory proportional to its length."""

from __future__ import annotations

import re
import tomllib
from typing import Any

MAX_KEY_PARTS = 16
# tomllib keeps every prefix of a dotted key, so 32 kB of `a.a.a.…` take it a gigabyte. This finds
# such a key wherever it is, and never goes back over what it has read.
_PART = r"""(?:[\w-]++|"(?:[^"\\\n]|\\.)*+"|'[^'\n]*+')"""
_LONG_KEY = re.compile(rf"(?:\.[ \t]*+{_PART}[ \t]*+){{{MAX_KEY_PARTS}}}")


class NotToml(ValueError):
    """A text is not TOML, or exceeds a limit. The message ends with the place, if that is known."""


def load_toml(text: str | bytes) -> dict[str, Any]:
    """Return the table in `text`. The caller limits its length.

    Raises:
        NotToml: it is malformed, or nested too deeply.
    """
    if isinstance(text, bytes):
        try:
            text = text.decode("utf-8-sig")  # TOML is UTF-8, which Notepad may mark
        except UnicodeDecodeError as error:
            line = error.object.count(b"\n", 0, error.start) + 1
            raise NotToml(f"Save it as UTF-8, which TOML requires (at line {line})") from None
    if long_key := _LONG_KEY.search(text):
        line = text.count("\n", 0, long_key.start()) + 1
        column = long_key.start() - text.rfind("\n", 0, long_key.start())
        raise NotToml(
            f"A key has more than {MAX_KEY_PARTS} parts (at line {line}, column {column})"
        )
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise NotToml(str(error)) from None
    except RecursionError:
        raise NotToml("Arrays or tables are nested too deeply") from None
    except ValueError:  # Python refuses to convert thousands of digits
        raise NotToml("A number has too many digits") from None
