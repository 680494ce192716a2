"""Our top-level `workers.py` and `scheduler.py` hide no package of a user's."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.project.project import ROOT


def run_python(folder: Path, *arguments: str) -> str:
    """Run Python in ``folder/project``, with the shims before ``folder/later`` on its path."""
    (folder / "site").mkdir(exist_ok=True)
    for shim in ("scheduler.py", "workers.py"):
        shutil.copy(ROOT / "tinymlaas/former_names" / shim, folder / "site")
    (folder / "project").mkdir(exist_ok=True)
    return subprocess.check_output(
        [sys.executable, *arguments],
        cwd=folder / "project",
        env={"PYTHONPATH": f"{folder}/site:{folder}/later"},
        text=True,
    ).strip()


@pytest.mark.parametrize(
    ("place", "has_init"), [("project", False), ("site", False), ("later", False), ("later", True)]
)
@pytest.mark.parametrize("module", ["workers.tasks", "scheduler.core"])
def test_a_users_package_is_imported_and_run(
    tmp_path: Path, module: str, place: str, has_init: bool
) -> None:
    package, name = module.split(".")
    folder = tmp_path / place / package
    folder.mkdir(parents=True)
    (folder / f"{name}.py").write_text("print('imported')")
    (folder / "__main__.py").write_text("print('run')")
    if has_init:
        (folder / "__init__.py").touch()
    assert run_python(tmp_path, "-c", f"import {module}") == "imported"
    assert run_python(tmp_path, "-m", package) == "run"


def test_a_folder_without_code_does_not_hide_our_former_name(tmp_path: Path) -> None:
    (tmp_path / "project/workers").mkdir(parents=True)
    (tmp_path / "project/workers/tvm.log").touch()
    found = run_python(tmp_path, "-c", "import workers.tasks; print(workers.tasks.__file__)")
    assert Path(found).samefile(ROOT / "workers/tasks/__init__.py")


def test_our_program_runs_if_the_users_folder_has_none(tmp_path: Path) -> None:
    (tmp_path / "project/workers").mkdir(parents=True)
    (tmp_path / "project/workers/my_plugin.py").touch()
    assert "pool" in run_python(tmp_path, "-m", "workers", "--help")
