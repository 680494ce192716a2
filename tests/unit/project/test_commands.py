"""The two commands a newcomer is told are the ones CI runs and the Makefile has."""

from __future__ import annotations

import os
import re
import subprocess

import pytest

from tests.support.project.project import ROOT

MAKEFILE = (ROOT / "Makefile").read_text()


def test_ci_runs_the_readme_command() -> None:
    for script in (".ci/run", ".github/workflows/test.yml"):
        targets = re.findall(r"make (test\S*|lint)\n", (ROOT / script).read_text())
        assert targets == ["test", "lint", "test-rest"]
    assert "make test" in (ROOT / "README.md").read_text()
    assert "make demo" in (ROOT / "README.md").read_text()


@pytest.mark.parametrize("script", sorted(set(re.findall(r"scripts/\w+\.\w+", MAKEFILE))))
def test_every_script_the_makefile_names_is_there(script: str) -> None:
    path = ROOT / script
    assert path.is_file()
    if path.suffix == ".sh":
        assert path.stat().st_mode & 0o111, "must be executable"


@pytest.mark.parametrize(
    "target",
    ["setup", "demo", "demo-farm", "quick", "test", "test-full", "test-all", "lint", "schemas"],
)
def test_makefile_has_the_documented_target(target: str) -> None:
    result = subprocess.run(
        ["make", "--dry-run", target], cwd=ROOT, capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stderr
    assert "scripts/setup.sh" in result.stdout, "must set up what is missing first"


def plan_make(*words: str) -> str:
    command = ["make", "--dry-run", *words]
    return subprocess.check_output(command, cwd=ROOT, env={"PATH": os.environ["PATH"]}, text=True)


def test_make_test_goes_without_the_sandbox_but_not_in_ci() -> None:
    assert "allow_sandbox.py" in plan_make("test")
    assert "allow_sandbox.py" not in plan_make("test", "CI=true")
    assert "NEEDS_SANDBOX=true scripts/setup.sh test" in plan_make("test", "CI=true")


def test_make_test_with_an_area_installs_everything() -> None:
    assert "scripts/setup.sh && scripts/test.sh --area=graph" in plan_make("test", "AREA=graph")


def test_every_test_folder_is_a_package() -> None:
    """Else tests/unit/storage would shadow storage."""
    tests = ROOT / "tests"
    inside = {
        folder
        for path in tests.rglob("*.py")
        for folder in path.parents
        if folder.is_relative_to(tests)
    }
    assert not [str(path) for path in inside if not (path / "__init__.py").is_file()]
