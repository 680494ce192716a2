"""The digits examples of earlier releases run as they were written."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.cli.runner import Cli
from tests.support.optional import optional
from tests.support.project.project import ROOT

RELEASES = ("0f2ca88e", "cb6172c6", "72baa79f", "6a0176d7")  # each imports other names


def python(cli: Cli, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
    command, options = [sys.executable, *arguments], {"capture_output": True, "text": True}
    return subprocess.run(command, cwd=cli.home, env=cli.environment, check=False, **options)


def test_retired_python_module_imports_with_a_deprecation_warning(cli: Cli) -> None:
    ran = python(cli, "-c", "from tinymlaas.words import number; print(number(1234, ' B'))")
    assert ran.stdout == "1,234 B\n"
    assert "DeprecationWarning: tinymlaas.words is retired" in ran.stderr
    assert "ModuleNotFoundError" in python(cli, "-c", "import tinymlaas.wordz").stderr


@pytest.mark.slow
@pytest.mark.parametrize("release", RELEASES)
def test_demo_of_an_earlier_release_still_runs(release: str, cli: Cli) -> None:
    command = ["git", "archive", release, "examples/digits"]
    files = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
    if files.returncode:
        pytest.skip(optional("this checkout has no history"))
    subprocess.run(["tar", "-x"], cwd=cli.home, input=files.stdout, check=True)
    ran = python(cli, "examples/digits/demo.py", "--digits", "4")
    assert ran.returncode == 0, ran.stderr
    assert "bit-exact on 4 of 4" in ran.stdout
