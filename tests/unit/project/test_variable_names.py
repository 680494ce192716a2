"""The linter refuses variables whose names do not say what they hold."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from scripts.variable_names import SOURCE_FOLDERS, find_refused_names
from tests.support.project.project import ROOT, packages


@pytest.mark.parametrize(
    ("source", "name"),
    [
        ("def f(given): ...", "given"),
        ("async def f(*, whole=False): ...", "whole"),
        ("def f(): found = 1", "found"),
        ("def f(): _found2 = 1", "_found2"),
        ("def f(rows): return [each for each in rows]", "each"),
        ("def f(rows):\n for at, row in enumerate(rows): ...", "at"),
        ("def f():\n try: ...\n except OSError as why: ...", "why"),
        ("class C:\n def f(self):\n  def g(kept): ...", "kept"),
        ("key = lambda one: one.size", "one"),
        ("def stage(self, who, what): how = 1", "how"),
        ("def report(who): ...", "who"),
    ],
)
def test_a_refused_word_is_found_wherever_it_is_bound(source: str, name: str) -> None:
    assert [name for _, name in find_refused_names(source)] == [name]


@pytest.mark.parametrize(
    "source",
    [
        "def f(given_flags): found_at = given_flags.given",
        "def f(): return g(most=1)",
        "class Record:\n chosen: int = 0",
        "class Progress:\n def stage(self, who, what): ...",
    ],
)
def test_nouns_fields_and_released_arguments_pass(source: str) -> None:
    assert find_refused_names(source) == []


def test_the_command_names_the_file_and_the_line_and_fails(tmp_path: Path) -> None:
    file = tmp_path / "planted.py"
    file.write_text("def f():\n    found = 1\n")
    command = [sys.executable, "-m", "scripts.variable_names", tmp_path]
    run = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert run.returncode == 1
    assert run.stdout.startswith(f"{file}:2: `found` does not say what it holds")


def test_all_packages_are_checked() -> None:
    assert sorted(SOURCE_FOLDERS) == sorted(packages())
