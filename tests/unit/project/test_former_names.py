"""Programs written against the packages' former names keep working."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.unit.project.project import ROOT

# What the digits example has imported, by either name of the package.
IMPORTS = """
from {package}.models.reference import open_reference
from {package}.samples import accuracy
from {package}.verify import tflm_host
from {package}.verify.quantising import quantised
from tinymlaas.cli.stopping import heeded
assert callable(open_reference) and callable(accuracy) and callable(quantised)
assert callable(tflm_host.run) and callable(heeded)
"""


@pytest.mark.parametrize("package", ["workers", "tinymlaas.workers"])
def test_worker_modules_import_under_old_and_new_names(package: str, tmp_path: Path) -> None:
    shutil.copy(ROOT / "tinymlaas/former_names/workers.py", tmp_path)  # as in the wheel
    run = subprocess.run(
        [sys.executable, "-c", IMPORTS.format(package=package)],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        check=False,
    )
    assert run.returncode == 0, run.stderr


def test_the_retired_package_boards_does_not_hide_the_function() -> None:
    program = (
        "import tinymlaas.boards.catalog\n"
        "assert tinymlaas.boards.catalog.get('rpi-pico') in tinymlaas.boards()"
    )
    subprocess.run([sys.executable, "-c", program], check=True)
