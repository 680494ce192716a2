"""Puts users' names into messages so that they stay text, on a terminal and in a shell."""

from __future__ import annotations

import re
import shlex
import sys
from collections.abc import Iterable

_PLAIN_ON_WINDOWS = re.compile(r"[\w+=:./\\-]+")
# A name, with a value such as a shape.
_PLAIN_ARGUMENT = re.compile(r"[\w.:/-]+(=[\w.:/,…-]*)?")
# In a template: an option and its value, if that has a field, as in ``--shape {name}={sizes}``.
_OPTION_WITH_FIELD = re.compile(r"(--[a-z][a-z0-9-]* )((?:[\w=,]*\{\w[^{}]*\})+)")


def format_message(template: str, /, **fields: object) -> str:
    """Fill in `template` as `str.format` does, and return one printable line.

    The value of an option is quoted as one word, so that the option can be pasted into a shell.
    """
    parts = [part.format(**fields) for part in _OPTION_WITH_FIELD.split(template)]
    # The split gives text, flag, value, text, flag, value and so on. Only the values are quoted.
    parts[2::3] = map(quote_argument, parts[2::3])
    return escape_controls("".join(parts))


def escape_controls(text: str) -> str:
    """Return `text` with spaces for line breaks, and other unprintable characters escaped."""
    if text.isprintable():
        return text
    spaced = re.sub(r"\s", " ", text)
    return "".join(c if c.isprintable() else ascii(c)[1:-1] for c in spaced)


def quote_argument(word: str) -> str:
    """Return an option's value for advice, so that it can be pasted into a shell.

    Double quotes are preferred, since cmd.exe and Python read them too.
    """
    if _PLAIN_ARGUMENT.fullmatch(word):
        return word
    return command_line([word]) if set(word) & set('"$`\\!') else f'"{word}"'


def command_line(words: Iterable[str]) -> str:
    """Return `words` quoted for this system's shell; cmd.exe knows no single quotes."""
    if sys.platform != "win32":
        return shlex.join(words)
    return " ".join(map(_quote_for_windows, words))


def _quote_for_windows(word: str) -> str:
    return word if _PLAIN_ON_WINDOWS.fullmatch(word) else '"' + word.replace('"', '""') + '"'
