"""Programs written against the packages' former names keep working."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.project.project import ROOT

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


@pytest.mark.parametrize("first", ["{}", "tinymlaas.{}"])
def test_a_clone_has_one_module_under_both_names(first: str) -> None:
    program = f"""
from importlib import import_module
for name in "broker.errors", "scheduler.rules.plan", "storage.port", "workers.tasks":
    import_module({first!r}.format(name))
    for module in name, name.partition(".")[0]:
        assert import_module(module) is import_module("tinymlaas." + module), module
        assert import_module(module).__spec__.name == "tinymlaas." + module
import broker.errors, tinymlaas
try:
    raise broker.errors.BrokerUnavailable("down")
except tinymlaas.BrokerError:
    pass
"""
    subprocess.run([sys.executable, "-c", program], cwd=ROOT, check=True)


@pytest.mark.parametrize("program", ["scheduler", "workers"])
def test_a_clone_runs_a_program_under_its_former_name(program: str) -> None:
    command = [sys.executable, "-m", program, "--help"]
    assert "--http-port" in subprocess.check_output(command, cwd=ROOT, text=True)
