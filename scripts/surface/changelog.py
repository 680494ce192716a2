"""Reads which incompatible changes the changelog declares as deliberate."""

from __future__ import annotations

import re

_STEPS = re.compile(r"^\*\*What you must do\*\*$(.*?)(?=^\*\*\w+\*\*$|^## |\Z)", re.M | re.S)
_BULLET = re.compile(r"^- .*(?:\n(?: .*)?$)*", re.M)
_DECLARATION = re.compile(r"<!-- breaks (.+?) -->")


def find_undeclared(breaks: list[str], changelog: str, release: str) -> list[str]:
    """Return the `breaks` that no step of the changelog declares, above the section of `release`.

    A step is a bullet under "What you must do". It declares the lines that match its comments
    ``<!-- breaks LINE -->``, in which ``*`` stands for any text.
    """
    newer_sections = changelog.partition(f"\n## {release}\n")[0]
    patterns = [
        ".*".join(map(re.escape, line.split("*")))
        for steps in _STEPS.findall(newer_sections)
        for bullet in _BULLET.findall(steps)
        if _DECLARATION.sub("", bullet).strip("- \n")
        for line in _DECLARATION.findall(bullet)
    ]
    return [line for line in breaks if not any(re.fullmatch(pattern, line) for pattern in patterns)]
