"""The limits that docs/reference/limits.md tells are those of the code."""

from __future__ import annotations

import re

import pytest

from scripts import reference_limits
from tests.support.project.project import ROOT
from tinymlaas.models.model_limits import DEFAULT_LIMITS as MODEL
from tinymlaas.sandbox.step_limits import DEFAULTS

PAGE = (ROOT / "docs" / "reference" / "limits.md").read_text(encoding="utf-8")
SIZES = {"MiB": 1 << 20, "GiB": 1 << 30}


def size(text: str) -> int:
    number, unit = text.split()
    return int(number) * SIZES[unit]


def test_every_sandbox_step_is_in_the_documented_limits_table() -> None:
    rows = re.findall(
        r"^\| `(\w+)` \| (\d+ GiB) \| (\d+ .iB) \| (\d+) \| (\d+) \| (\d+) ", PAGE, re.M
    )
    shown = {row[0]: (size(row[1]), size(row[2]), *map(int, row[3:])) for row in rows}
    assert shown == {
        str(step): (each.memory, each.files, each.processes, each.cpu, each.seconds)
        for step, each in DEFAULTS.items()
    }


@pytest.mark.parametrize(
    "line",
    [
        f"more than {MODEL.fields:,} fields, {MODEL.packed >> 20} Mi packed integers, or "
        f"{MODEL.depth} levels",
        f"more than {MODEL.visited:,} tables",
        f"more than {MODEL.elements:,} elements",
    ],
)
def test_documented_limit_matches_the_code(line: str) -> None:
    assert line in PAGE


def test_the_tables_of_input_limits_are_current() -> None:
    assert reference_limits.page() == PAGE, "run 'make docs-reference'"
