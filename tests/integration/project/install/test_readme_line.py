"""The README's and the Quickstart's lines, typed into the pip of a new environment."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import sys
from pathlib import Path

import pytest

from tests.integration.project.install.installed import Installed, project, repository_url
from tests.integration.project.install.pythons import newest_python
from tests.support.docs.pages import steps
from tests.support.project.project import ROOT, copy
from tinymlaas.system.broken_imports import TESTED_VERSIONS

README = ROOT / "README.md"
COMMANDS = [step.command for step in steps(README.read_text(encoding="utf-8"))]
(LINE,) = (command for command in COMMANDS if command.startswith("pip install "))


def clone_without_links(folder: Path) -> Path:
    """Return the project as Git for Windows checks it out, with a text file for each link."""
    for link in (project(folder) / "tinymlaas").iterdir():
        if link.is_symlink():
            target = os.readlink(link)
            link.unlink()
            link.write_text(target)
    return folder


@pytest.mark.parametrize("versions", ["tested", pytest.param("newest", marks=pytest.mark.slow)])
def test_the_readmes_line_alone_compiles_trees_pipelines_and_networks(
    tmp_path: Path, versions: str
) -> None:
    installed = Installed(tmp_path, newest_python(), pip=True)
    clone = clone_without_links(installed.home / "clone")
    copy([Path("examples/digits/digits_int8.tflite")], clone)
    # Upper bounds give these very versions on the newest Python, and others on an older one.
    bounds = TESTED_VERSIONS.read_text().replace("==", "<=") if versions == "tested" else ""
    (constraints := tmp_path / "constraints.txt").write_text(bounds)
    variables = dict.fromkeys(("PIP_CONSTRAINT", "PIP_BUILD_CONSTRAINT"), str(constraints))
    installed.run_pip(*shlex.split(LINE), cwd=clone, **variables)
    tour = shutil.copy(ROOT / "tests" / "portable" / "readme_tour.py", installed.home)
    printed = installed.run(
        *installed.bare_machine(), installed.python, tour, "README.md", cwd=clone
    )
    assert "5 modules are verified" in printed


def test_the_workflow_runs_the_readmes_line_and_example_on_other_systems() -> None:
    workflow = (ROOT / ".github" / "workflows" / "readme.yml").read_text()
    assert f"run: {LINE}\n" in workflow
    assert "tests/portable/readme_tour.py README.md" in workflow


@pytest.mark.slow
def test_the_pip_that_comes_with_python_takes_the_manuals_url(tmp_path: Path) -> None:
    page = (ROOT / "docs/start/install.md").read_text(encoding="utf-8")
    (line,) = re.findall(r"`(pip install '[^']*git\+file:[^']*')`", page)
    repository_url(clone := tmp_path / "clone")
    installed = Installed(tmp_path, sys.executable, pip=True)
    installed.run_pip(*shlex.split(line.replace("/path/to/a/clone", str(clone))), "--no-deps")
    assert list(tmp_path.glob("v/lib/*/site-packages/tinymlaas/workers/__init__.py"))
