"""Reads ``--file-pattern``, which says where a file's path has its class and its group."""

from __future__ import annotations

import re

_PARTS = {"{label}": "(?P<label>[^/]+?)", "{group}": "(?P<group>[^/]+?)", "*": "[^/]*?"}
_MAX_CHARS = 200
_MAX_WILDCARDS = 6


def parse_file_pattern(value: object) -> str:
    """Check a pattern such as ``{group}/{label}_*.csv``, and return it with forward slashes.

    Raises ValueError if it is empty, too long or ambiguous.
    """
    text = value.strip().replace("\\", "/") if isinstance(value, str) else ""
    parts = _split(text)
    wildcards = parts[1::2]
    literals = parts[::2]
    # Wildcards need text between them, and no other braces may occur.
    is_clear = all(literals[1:-1]) and not re.search("[{}]", "".join(literals))
    is_unique = all(wildcards.count(placeholder) < 2 for placeholder in ("{label}", "{group}"))
    if (
        not 0 < len(text) <= _MAX_CHARS
        or len(wildcards) > _MAX_WILDCARDS
        or not is_clear
        or not is_unique
    ):
        raise ValueError(
            "write the end of a path as in {group}/{label}_*.csv. Use {label} and {group} at most "
            f"once each, and up to {_MAX_WILDCARDS} of these and * in all, with some text between "
            "them"
        )
    return text


def compile_file_pattern(pattern: str) -> re.Pattern[str]:
    """Convert a ``--file-pattern`` into a regular expression for paths that end with it."""
    parts = (_PARTS.get(part) or re.escape(part) for part in _split(pattern))
    return re.compile("(?:.*/)?" + "".join(parts), re.IGNORECASE)


def _split(pattern: str) -> list[str]:
    """Split a pattern into literal texts, at even indices, and the wildcards between them."""
    return re.split(r"(\{label\}|\{group\}|\*)", pattern)
