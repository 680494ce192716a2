"""Reads the events that releases up to 0.7 have left in stores and queues.

Those releases kept some fields of `data` apart, as JSON in the envelope's string `additions`. It
has the shape of `data`, and null stands for an item of a list that has no such fields.
"""

from __future__ import annotations

from typing import Any

KEY = "additions"


def merge_additions(fields: Any, additions: Any) -> Any:
    """Return the parsed JSON `fields` with `additions` merged into them, at any depth."""
    if isinstance(fields, dict) and isinstance(additions, dict):
        return fields | {
            name: merge_additions(fields.get(name), addition)
            for name, addition in additions.items()
        }
    if isinstance(fields, list) and isinstance(additions, list):
        return [merge_additions(*pair) for pair in zip(fields, additions, strict=True)]
    return fields if additions is None else additions
