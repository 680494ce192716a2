"""Reads the recipes of docs/farm/sign-in.md."""

from __future__ import annotations

import re

from tests.support.project.project import ROOT


def recipe(heading: str) -> dict[str, str]:
    """Return the code blocks of a section of the manual, by their language."""
    page = (ROOT / "docs/farm/sign-in.md").read_text()
    section = page.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    return dict(re.findall(r"```(\w+)\n(.*?)```", section, re.DOTALL))
