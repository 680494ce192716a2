"""What is installed: one import name that is ours alone, and the wheel is whole."""

from __future__ import annotations

import subprocess
import sys
import zipfile
from importlib import import_module
from importlib.metadata import packages_distributions
from pathlib import Path

import pytest

from tests.support.project.project import ROOT, copy, packages, tracked


def test_no_other_distribution_provides_our_package() -> None:
    assert set(packages_distributions().get("tinymlaas", [])) <= {"tinymlaas"}


@pytest.mark.parametrize("package", packages())
def test_our_packages_are_imported_from_here(package: str) -> None:
    name = package if package == "tinymlaas" else f"tinymlaas.{package}"
    assert Path(import_module(name).__path__[0]).resolve() == ROOT / package


@pytest.mark.parametrize("package", sorted(set(packages()) - {"tinymlaas"}))
def test_a_clone_refuses_to_load_a_second_copy_of_a_linked_folder(package: str) -> None:
    command = [sys.executable, "-c", f"import {package}"]
    attempt = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert f"ImportError: import tinymlaas.{package}: " in attempt.stderr


@pytest.mark.parametrize("links", [True, False])
def test_the_wheel_holds_every_tracked_file_and_nothing_else(tmp_path: Path, links: bool) -> None:
    expected = tracked(*packages())
    installed = {
        (path if path.parts[0] == "tinymlaas" else Path("tinymlaas", path)).as_posix()
        for path in expected
        if not (ROOT / path).is_symlink()
    }
    rest = [Path(name) for name in ("pyproject.toml", "README.md", "LICENSE", ".gitignore")]
    project = copy([*expected, *rest], tmp_path / "project")
    for link in () if links else filter(Path.is_symlink, list((project / "tinymlaas").iterdir())):
        target = link.readlink()  # as git checks it out with core.symlinks=false
        link.unlink()
        link.write_text(str(target))
    subprocess.run(
        [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(tmp_path / "out")],
        cwd=project,
        check=True,
        capture_output=True,
    )
    (wheel,) = (tmp_path / "out").glob("*.whl")
    names = [name for name in zipfile.ZipFile(wheel).namelist() if ".dist-info/" not in name]
    assert sorted(names) == sorted(installed)
    kinds = {Path(name).suffix for name in names}
    assert {".py", ".toml", ".json", ".c", ".h"} <= kinds, "data files are missing"
