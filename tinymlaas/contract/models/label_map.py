"""Reads a label map of TensorFlow's Object Detection API, which is in protobuf's text format.

The grammar is that of https://protobuf.dev/reference/protobuf/textformat-spec/. The protobuf
library is not used, since it needs the message's schema and neither a client nor the scheduler
installs it.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

_START = re.compile(r"^[ \t]*+item\s*+(?::\s*+)?(?:\[\s*+)?[{<]", re.MULTILINE)
_TOKEN = re.compile(
    r"""(?P<skipped>\s++|\#.*+)
      | (?P<string>"(?:[^"\\\n]|\\.)*+"|'(?:[^'\\\n]|\\.)*+')
      | (?P<word>[\w.+-]++)
      | (?P<mark>.)""",
    re.VERBOSE,
)
_ESCAPE = re.compile(
    rb"\\(?:(?P<octal>[0-7]{1,3})|x(?P<hex>[0-9a-fA-F]{1,2})"
    rb"|(?P<point>u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8})|(?P<plain>.))"
)
_PLAIN_ESCAPES = dict(zip(b"abfnrtv?\\'\"", b"\a\b\f\n\r\t\v?\\'\"", strict=True))
_ITEM_FIELDS = ("id", "name", "display_name")


def is_label_map(text: str) -> bool:
    """Return whether a line of `text` begins an item of a label map."""
    return _START.search(text) is not None


def parse_items(text: str) -> Iterator[tuple[int, str]]:
    """Yield each class id of a label map with its display name, or else its name.

    Raises:
        ValueError: the text is malformed, or an item lacks one of the two.
    """
    # `depth` counts open braces, and `field` is the latest field name. While `after_field` is true,
    # the next word is its value. `values` has the wanted fields of the present item.
    depth = 0
    field = ""
    after_field = False
    values: dict[str, list[str]] = {}
    for token in _TOKEN.finditer(text):
        kind = token.lastgroup
        word = token[0]
        if kind == "mark":
            depth += {"{": 1, "<": 1, "}": -1, ">": -1}.get(word, 0)
            if word not in "{}<>[]:,;" or depth < 0:
                line = text.count("\n", 0, token.start()) + 1
                raise ValueError(f"line {line} of the label map has a stray {word!a}")
            if word in "}>" and depth == 0:
                yield _parse_item(values)
                values = {}
            after_field = after_field and word == ":"
        elif kind == "word" and not after_field:
            field = word
            after_field = True
        elif kind != "skipped":
            after_field = False
            # Deeper messages, such as keypoints, have ids and names of their own.
            if depth == 1 and field in _ITEM_FIELDS:
                values.setdefault(field, []).append(word)
    if depth:
        raise ValueError("the label map ends inside an item")


def _parse_item(values: dict[str, list[str]]) -> tuple[int, str]:
    number = " ".join(values.get("id", ()))
    literals = values.get("display_name") or values.get("name")
    if not re.fullmatch("[0-9]{1,9}", number) or not literals:
        raise ValueError("each item of a label map needs an id and a name")
    if not all(literal[0] in "'\"" for literal in literals):
        raise ValueError(f"the name of item {number} in the label map needs quotes")
    try:
        # Adjacent literals are one string, and an escape stands for a byte of its UTF-8.
        parts = (_ESCAPE.sub(_decode_escape, literal[1:-1].encode()) for literal in literals)
        return int(number), b"".join(parts).decode()
    except (ValueError, KeyError, OverflowError):
        raise ValueError(
            f"the name of item {number} in the label map has an unknown escape, or is not UTF-8"
        ) from None


def _decode_escape(escape: re.Match[bytes]) -> bytes:
    if escape["octal"]:
        return bytes([int(escape["octal"], 8)])
    if escape["hex"]:
        return bytes([int(escape["hex"], 16)])
    if escape["point"]:
        return chr(int(escape["point"][1:], 16)).encode()
    return bytes([_PLAIN_ESCAPES[escape["plain"][0]]])
