"""The help begins with the commands and options that most people need."""

from __future__ import annotations

import re
import subprocess
import sys


def test_the_help_begins_with_where_to_start() -> None:
    command = [sys.executable, "-m", "tinymlaas", "--help"]
    shown = subprocess.check_output(command, env={"PYTHONUTF8": "1"}, encoding="utf-8")
    usage, start, first, second, *_ = filter(None, map(str.strip, shown.splitlines()))
    assert usage.startswith("Usage:")
    assert start.startswith("Start with")
    assert first.startswith("tinymlaas compile MODEL --board NAME")
    assert second.startswith("tinymlaas train RECORDINGS --board NAME")


def test_compile_shows_a_dozen_options_first() -> None:
    command = [sys.executable, "-m", "tinymlaas", "compile", "--help"]
    shown = subprocess.check_output(command, env={"PYTHONUTF8": "1"}, encoding="utf-8")
    first_panel = shown.partition("─ Options ─")[2].partition("╰")[0]
    flags = set(re.findall(r"^│[ *]{1,4}(--[\w-]+)", first_panel, re.MULTILINE)) - {"--help"}
    assert {"--board", "--data", "--export", "--output"} <= flags
    assert len(flags) <= 12
