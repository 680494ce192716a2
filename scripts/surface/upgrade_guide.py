"""Reads which incompatible changes the upgrade guide declares as deliberate."""

from __future__ import annotations

import re

_STEP = re.compile(r"^#### [^\n]+\n(.*?)(?=^#{1,4} |\Z)", re.M | re.S)
_FENCE = re.compile(r"^```.*?^```", re.M | re.S)
_DECLARATION = re.compile(r"<!-- breaks (.+?) -->")


def find_undeclared(breaks: list[str], guide: str, release: str) -> list[str]:
    """Return the `breaks` that no step in the guide's section "From `release`" declares.

    A step is the text under a heading of the fourth level. It declares the lines that match its
    comments ``<!-- breaks LINE -->``, in which ``*`` stands for any text.
    """
    prose = _FENCE.sub("", guide)  # a comment in an example looks like a heading
    section = prose.partition(f"\n## From {release}\n")[2].partition("\n## ")[0]
    patterns = [
        ".*".join(map(re.escape, line.split("*")))
        for step in _STEP.findall(section)
        if _DECLARATION.sub("", step).strip()
        for line in _DECLARATION.findall(step)
    ]
    return [line for line in breaks if not any(re.fullmatch(pattern, line) for pattern in patterns)]
