"""What a release offered to programs is still there; and the comparison would notice if not."""

from __future__ import annotations

import copy
import json
import subprocess
import sys
from pathlib import Path

import pytest

from scripts.surface.__main__ import RELEASED
from scripts.surface.listing import breaks, merged
from tests.support.project import project

OLD = json.loads(RELEASED.read_bytes())


def compared(root: Path) -> tuple[int, list[str]]:
    command = [sys.executable, "-m", "scripts.surface"]
    done = subprocess.run(command, cwd=root, capture_output=True, text=True, check=False)
    assert done.stdout, done.stderr
    return done.returncode, done.stdout.splitlines()[:-1]


def test_every_released_api_item_is_still_offered() -> None:
    assert compared(project.ROOT) == (0, [])


@pytest.mark.parametrize("part", OLD)
def test_api_removal_is_reported_once(part: str) -> None:
    name = min(OLD[part])
    new = OLD | {part: {k: v for k, v in OLD[part].items() if k.split(" :: ")[0] != name}}
    assert breaks(OLD, new) == [f"{part}: {name} is gone"]


def test_recording_a_release_keeps_what_earlier_ones_offered() -> None:
    old = {"names": {"dropped": {}, "both": {"accepts": ["a", "b"], "maximum": 1}}}
    new = {"names": {"added": {}, "both": {"accepts": ["b", "c"], "maximum": 2}}}
    both = {"accepts": ["a", "b", "c"], "maximum": 2}
    assert merged(old, new) == {"names": {"dropped": {}, "added": {}, "both": both}}


_COMPILE, _ORDER = "tinymlaas:compile", OLD["python"]["tinymlaas:compile"]["order"]
_LABELLED = next(name for name, facts in OLD["metrics"].items() if facts["labels"])


@pytest.mark.parametrize(
    ("part", "name", "facts", "compatible"),
    [
        ("commands", "tinymlaas compile :: --new", {"required": False}, True),
        ("commands", "tinymlaas compile :: --new", {"required": True}, False),
        ("commands", "tinymlaas new :: --new", {"required": True}, True),
        ("commands", "tinymlaas compile :: --board", {"required": False, "default": "host"}, True),
        ("commands", "tinymlaas compile :: --compiler", {"default": "tvm"}, False),
        ("commands", "tinymlaas compile :: --first", {"flag": False}, False),
        ("commands", "tinymlaas compile :: --shape", {"accepts": []}, False),
        ("commands", "tinymlaas compile :: --name", {"maximum": 9}, False),
        ("python", _COMPILE, {"order": [*_ORDER, "new"]}, True),
        ("python", _COMPILE, {"order": _ORDER[::-1]}, False),
        ("python", f"{_COMPILE} :: name", {"required": True}, False),
        ("python", "class UsageError", {"bases": ["Exception"]}, False),
        ("schemas", "event-compile :: data.new", {"required": True}, False),
        ("schemas", "module-manifest :: name", {"yields": ["null", "string"]}, False),
        ("schemas", "module-manifest :: name", {"always": False}, False),
        ("metrics", _LABELLED, {"labels": []}, False),
        ("agent", "agent.h struct tinymlaas_port", {"order": ["int new", "void *context"]}, False),
    ],
)
def test_api_changes_are_classified_as_compatible_or_breaking(
    part: str, name: str, facts: dict, compatible: bool
) -> None:
    new = OLD | {part: copy.copy(OLD[part])}
    new[part][name] = OLD[part].get(name, {}) | facts
    assert len(breaks(OLD, new)) == (0 if compatible else 1)


@pytest.mark.slow
def test_api_comparison_finds_breaking_changes_but_ignores_moves(tmp_path: Path) -> None:
    project.copy(project.tracked(), tmp_path)
    texts = [p for p in tmp_path.rglob("*") if p.suffix in (".py", ".h", ".j2") and p.is_file()]

    def replace(old: str, new: str) -> None:
        found = [p for p in texts if old.encode() in p.read_bytes() and p.name != RELEASED.name]
        assert found, old
        for path in found:
            path.write_bytes(path.read_bytes().replace(old.encode(), new.encode()))

    replace("tinymlaas.web.api", "tinymlaas.http_api")
    replace('"--as"', '"--for"')
    replace("quantised_only: bool = _option(\n        False", "quantised_only: bool = _option(True")
    replace("TINYMLAAS_DEBUG", "TINYMLAAS_TRACEBACK")
    replace("uint32_t tinymlaas_agent_tick(", "void tinymlaas_agent_tick(")
    replace("_ARENA_ALIGN", "_ARENA_ALIGNMENT")
    (tmp_path / "tinymlaas/web/api").rename(tmp_path / "tinymlaas/http_api")
    status, lines = compared(tmp_path)
    assert status == 1
    signs = (
        "export :: --",
        "harness :: --as",
        "quantised_only",
        "--quantised-only",
        "--int8",
        "TINYMLAAS_DEBUG",
        "agent_tick",
        "NET_ARENA_ALIGN",
    )
    assert [sign for sign in signs if sign not in "".join(lines)] == []
    assert [line for line in lines if not any(sign in line for sign in signs)] == []
