"""A pytest plugin that keeps the messages a farm says, as seeds.

``pytest -p tests.fuzz.record tests/unit/scheduler/test_service.py tests/unit/workers``
writes the shortest and the longest of every kind to ``out/messages``; those worth
it go to seeds/messages.
"""

from __future__ import annotations

from typing import Any

from tests.fuzz.__main__ import ROOT
from tinymlaas.contract import wire

OUT = ROOT / "out" / "messages"
_parse = wire.parse
_sizes: dict[str, tuple[int, int]] = {}


def parse(data: bytes, kind: Any, limit: int = wire.MAX_BYTES, **options: bool) -> Any:
    """Parse as `wire.parse` does, and keep the message if there is none shorter or none longer."""
    message = _parse(data, kind, limit, **options)
    least, most = _sizes.get(kind.__name__, (len(data) + 1, 0))
    OUT.mkdir(parents=True, exist_ok=True)
    for number, better in ((1, len(data) < least), (2, len(data) > most)):
        if better:
            (OUT / f"{kind.__name__}.{number}.json").write_bytes(data)
    _sizes[kind.__name__] = (min(least, len(data)), max(most, len(data)))
    return message


wire.parse = parse  # before anything imports it by its name
