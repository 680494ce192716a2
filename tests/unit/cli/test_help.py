"""The help of `compile` begins with the options that most people need."""

from __future__ import annotations

import re
import subprocess
import sys


def test_compile_shows_a_dozen_options_first() -> None:
    command = [sys.executable, "-m", "tinymlaas", "compile", "--help"]
    shown = subprocess.check_output(command, env={"PYTHONUTF8": "1"}, encoding="utf-8")
    first_panel = shown.partition("─ Options ─")[2].partition("╰")[0]
    flags = set(re.findall(r"^│[ *]{1,4}(--[\w-]+)", first_panel, re.MULTILINE)) - {"--help"}
    assert {"--board", "--data", "--export", "--output"} <= flags
    assert len(flags) <= 12
