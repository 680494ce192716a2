"""How many seconds the quick and the slow tests of each file take.

Parallel runs write what they measure to `MEASURED`. `make durations` adds that to `RECORDED`, which
is committed. Durations decide only order and shards, so a stale one cannot change a result.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from pathlib import Path

from tests.support.parallel.schedule import UNIT_TESTS

RECORDED = Path("tests/durations.json")
MEASURED = Path("out/durations.json")
KINDS = ("quick", "slow")
KINDS_BY_MARK_EXPRESSION = {"not slow": ("quick",), "slow": ("slow",), "": KINDS}

Durations = dict[str, dict[str, float]]
"""Seconds, by kind of test and then by file."""

# Rough guesses for a file that was never measured.
_SECONDS_PER_TEST_FUNCTION = {"quick": 3.0, "slow": 55.0}
_UNIT_TEST_FACTOR = 0.1


def read(path: Path) -> Durations:
    found = json.loads(path.read_text()) if path.exists() else {}
    return {kind: found.get(kind, {}) for kind in KINDS}


def update(root: Path, target: Path, new: Durations) -> None:
    """Add `new` to the file `target` below `root`, and drop the test files that are gone."""
    path = root / target
    merged = {
        kind: {
            file: round(seconds, 1)
            for file, seconds in sorted((old | new.get(kind, {})).items())
            if (root / file).exists()
        }
        for kind, old in read(path).items()
    }
    path.parent.mkdir(exist_ok=True)
    path.write_text(json.dumps(merged, indent=1) + "\n")


def estimate(root: Path, files: Iterable[str], mark_expression: str) -> dict[str, float]:
    """Return the expected seconds of each file, which are never 0."""
    recorded = read(root / RECORDED)
    kinds = KINDS_BY_MARK_EXPRESSION.get(mark_expression, KINDS)

    def seconds(file: str, kind: str) -> float:
        return recorded[kind][file] if file in recorded[kind] else _guess(root, file, kind)

    return {file: max(0.1, sum(seconds(file, kind) for kind in kinds)) for file in files}


def _guess(root: Path, file: str, kind: str) -> float:
    source = (root / file).read_bytes()
    functions = source.count(b"def test_")
    if re.search(rb"^pytestmark = .*mark\.slow", source, re.MULTILINE):
        functions = functions if kind == "slow" else 0
    elif kind == "slow":
        functions = len(re.findall(rb"mark\.(?:slow|wide|pairwise)", source))
    factor = _UNIT_TEST_FACTOR if file.startswith(UNIT_TESTS) else 1.0
    return functions * _SECONDS_PER_TEST_FUNCTION[kind] * factor
