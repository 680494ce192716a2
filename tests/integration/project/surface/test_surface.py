"""What the last release's manual showed is still there, or the upgrade guide has its step."""

from __future__ import annotations

import copy
import json
import subprocess
import sys
from pathlib import Path

import pytest

from scripts.surface.__main__ import RELEASED
from scripts.surface.listing import breaks
from scripts.surface.manual import read_shown_names, select_shown
from scripts.surface.upgrade_guide import find_undeclared
from tests.support.project import project

OLD = json.loads(RELEASED.read_bytes())["surface"]


def compared(root: Path) -> tuple[int, list[str]]:
    command = [sys.executable, "-m", "scripts.surface"]
    done = subprocess.run(command, cwd=root, capture_output=True, text=True, check=False)
    assert done.stdout, done.stderr
    return done.returncode, done.stdout.splitlines()[:-1]


def test_every_break_of_the_last_release_has_an_upgrade_step() -> None:
    assert compared(project.ROOT) == (0, [])


@pytest.mark.parametrize("part", OLD)
def test_api_removal_is_reported_once(part: str) -> None:
    name = min(OLD[part])
    new = OLD | {part: {k: v for k, v in OLD[part].items() if k.split(" :: ")[0] != name}}
    assert breaks(OLD, new) == [f"{part}: {name} is gone"]


def test_only_what_the_manual_shows_is_recorded(tmp_path: Path) -> None:
    (tmp_path / "docs/reference").mkdir(parents=True)
    (tmp_path / "README.md").write_text(
        "Run `tool --shown`, with no secret.\n```c\nkws_run();\n```"
    )
    (tmp_path / "docs/reference/upgrades.md").write_text("Once there was `--former`.")
    shown = {
        "tool": {},
        "tool :: --shown": {},
        "tool :: --must": {"required": True},
        "net_run()": {},
    }
    hidden = {"tool :: --former": {}, "secret": {}, "secret :: --shown": {}, "net_step()": {}}
    assert select_shown(shown | hidden, read_shown_names(tmp_path)) == shown


_DECLARATION = "<!-- breaks commands: tinymlaas * :: --old is gone -->\n"
_STEP = f"#### Use `--new`\n\nWrite it for `--old`.\n\n```sh\n# before\n```\n{_DECLARATION}"


@pytest.mark.parametrize(
    ("guide", "is_declared"),
    [
        (f"\n## From 1.0\n\n### Laptop\n\n#### Another step\n\nDo it.\n\n{_STEP}", True),
        (f"\n## From 1.0\n\n#### A step\n\nDo it.\n\n### Farm\n\nText.\n{_DECLARATION}", False),
        (f"\n## From 1.0\n\n## From 0.9\n\n### Laptop\n\n{_STEP}", False),
        ("\n## From 1.0\n\n### Laptop\n\n#### A step\n\n<!-- breaks * -->\n", False),
    ],
    ids=["step", "no step", "earlier release", "step without text"],
)
def test_a_break_passes_only_with_a_step_from_that_release(guide: str, is_declared: bool) -> None:
    old, other = (f"commands: tinymlaas fit :: {option} is gone" for option in ("--old", "--other"))
    expected = [other] if is_declared else [old, other]
    assert find_undeclared([old, other], guide, "1.0") == expected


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

    replace("tinymlaas.farm.web.api", "tinymlaas.http_api")
    replace('"--as"', '"--for"')
    replace("quantised_only: bool = _option(\n        False", "quantised_only: bool = _option(True")
    replace("TINYMLAAS_DEBUG", "TINYMLAAS_TRACEBACK")
    replace("uint32_t tinymlaas_agent_tick(", "void tinymlaas_agent_tick(")
    replace("_ARENA_ALIGN", "_ARENA_ALIGNMENT")
    (tmp_path / "tinymlaas/farm/web/api").rename(tmp_path / "tinymlaas/http_api")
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
