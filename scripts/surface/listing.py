"""Defines the list of what is offered, and which changes to it are compatible."""

from __future__ import annotations

import enum
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Part = dict[str, dict[str, Any]]
"""The facts of each thing, by its name. ``A :: b`` is an option, parameter or field of ``A``."""
Surface = dict[str, Part]

UPPER_BOUNDS = ("maximum", "maxLength", "maxItems")
LOWER_BOUNDS = ("minimum", "minLength", "minItems")
_MAY_GROW = ("accepts", "bases", "labels", "statuses", "buckets", "types")


def plain(value: Any) -> Any:
    """Return a default value as JSON holds it; of an object, nothing that may be renamed."""
    if isinstance(value, enum.Enum):
        return value.value
    if isinstance(value, bool | int | float | str | None):
        return value
    if isinstance(value, tuple | list):
        return [*map(plain, value)]
    return str(value) if isinstance(value, Path) else "an object"


def written(release: str, surface: Surface) -> str:
    """Return JSON with a line for each thing, so that its diffs can be read."""

    def lines(part: Part) -> str:
        pairs = sorted(part.items())
        return ",\n".join(f" {json.dumps(k)}: {json.dumps(v, sort_keys=True)}" for k, v in pairs)

    parts = ",\n".join(
        f"{json.dumps(name)}: {{\n{lines(part)}\n}}" for name, part in surface.items()
    )
    return f'{{"release": {json.dumps(release)}, "surface": {{\n{parts}}}}}\n'


def owner_of(name: str) -> str:
    """Return the command, function or field that `name` is a part of; empty if there is none."""
    if name.endswith(("[]", "{}")):
        return name[:-2]
    owner, _, field = name.rpartition(" :: ")
    return f"{owner} :: {field.rpartition('.')[0]}" if owner and "." in field else owner


def breaks(old: Surface, new: Surface) -> list[str]:
    """Return a line for each change that would break a program written against `old`."""
    return [f"{name}: {line}" for name in old for line in _breaks(old[name], new.get(name, {}))]


def _breaks(old: Part, new: Part) -> Iterator[str]:
    gone: tuple[str, ...] = ()  # the parts of what is gone are not told again
    for name, facts in sorted(old.items()):
        if name in new:
            for fact in sorted(facts.keys() | new[name].keys()):
                before = facts.get(fact)
                now = new[name].get(fact)
                if not _keeps(fact, before, now) and not (fact == "default" and facts["required"]):
                    yield f"{name}: {fact} was {json.dumps(before)}, is {json.dumps(now)}"
        elif not name.startswith(gone):
            gone += tuple(name + sign for sign in " .[{")
            yield f"{name} is gone"
    for name in sorted(new.keys() - old.keys()):
        if new[name].get("required") and owner_of(name) in old:
            yield f"{name} is new, and required"


def _keeps(fact: str, before: Any, now: Any) -> bool:  # noqa: PLR0911 - a table of rules
    if fact in _MAY_GROW:
        return set(before or ()) <= set(now or ())
    if fact == "yields":
        return "any" in (before or ()) or set(now or ()) <= set(before or ())
    if fact == "order":
        # The #endif that ends a C struct is no field, and joins the next field that is appended.
        fields = [each for each in before or () if each != "#endif "]
        return bool((now or [])[: len(fields)] == fields)
    if fact in UPPER_BOUNDS:
        return now is None or (before is not None and now >= before)
    if fact in LOWER_BOUNDS:
        return now is None or (before is not None and now <= before)
    if fact == "required":
        return bool(before or not now)
    if fact in ("always", "starred"):
        return bool(now or not before)
    return bool(before == now)
