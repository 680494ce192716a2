"""The import rules hold, and a violation of any of them is seen."""

from __future__ import annotations

import configparser
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.project.project import ROOT, copy, packages, tracked

LINT_IMPORTS = Path(sys.executable).parent / "lint-imports"

VIOLATIONS = [
    ("layers", "tinymlaas/contract", "import tinymlaas.workers.compilers"),
    ("layers", "storage", "import tinymlaas.broker"),
    ("layers", "storage", "import tinymlaas.workers.compilers"),
    ("layers", "tinymlaas/targets", "import tinymlaas.storage"),
    ("layers", "tinymlaas/compiler", "import tinymlaas.workers.compilers.tvm"),
    ("layers", "scheduler", "import tinymlaas.workers"),
    ("layers", "workers", "import tinymlaas.scheduler"),
    ("layers", "workers", "import tinymlaas.cli"),
    ("layers", "tinymlaas/models", "import tinymlaas.data.evaluate"),
    ("folders", "tinymlaas/compiler", "import tinymlaas.module.toolchain"),
    ("folders", "tinymlaas/module", "import tinymlaas.module.verify"),
    ("folders", "tinymlaas/prepare/quantise", "import tinymlaas.compiler"),
    ("folders", "tinymlaas/client/orders", "import tinymlaas.client.jobs"),
    ("folders", "tinymlaas/farm/webhooks", "import tinymlaas.farm.web"),
    ("frameworks", "tinymlaas/client/workflows", "import tinymlaas.prepare.frameworks.dispatch"),
    ("core", "workers/build", "import tinymlaas.workers.compilers.ethos_u"),
    ("core", "tinymlaas/module/verify", "import tinymlaas.storage.fleet_store"),
    ("core", "workers/tasks", "import tinymlaas.storage.s3"),
    ("compiler", "tinymlaas/compiler/passes", "import tinymlaas.compiler.emit"),
    ("kernels", "tinymlaas/compiler/kernels/dense", "import tinymlaas.compiler.kernels.pooling"),
    ("samples", "tinymlaas/prepare/training", "import tinymlaas.data.samples.tables.logs"),
    ("scheduler", "scheduler", "import onnx"),
    ("scheduler", "scheduler", "def late():\n    import pika\n"),
    ("contract", "tinymlaas/contract", "from pathlib import Path"),
    ("contract", "tinymlaas/contract", "import subprocess"),
]


def rules() -> configparser.ConfigParser:
    parser = configparser.ConfigParser()
    parser.read(ROOT / ".importlinter")
    return parser


def lint(folder: Path, *options: str) -> subprocess.CompletedProcess[str]:
    command = [str(LINT_IMPORTS), "--no-cache", *options]
    wide = os.environ | {"COLUMNS": "300"}  # unwrapped
    return subprocess.run(
        command, cwd=folder, env=wide, capture_output=True, text=True, check=False
    )


def sources(folder: Path) -> Path:
    """Copy into `folder` what the linter reads."""
    ours = tracked(*packages())
    found = [path for path in ours if path.suffix == ".py" or (ROOT / path).is_symlink()]
    return copy([*found, Path(".importlinter"), Path("scripts/import_contracts.py")], folder)


@pytest.fixture
def project(tmp_path: Path) -> Path:
    return sources(tmp_path)


@pytest.fixture(scope="module")
def broken(tmp_path_factory: pytest.TempPathFactory) -> str:
    """What the linter says of all violations at once, each in a module of its own."""
    folder = sources(tmp_path_factory.mktemp("broken"))
    for number, (_, package, statement) in enumerate(VIOLATIONS):
        (folder / package / f"planted{number}.py").write_text(statement)
    result = lint(folder)
    assert result.returncode != 0
    return result.stdout


def test_import_rules_hold(project: Path) -> None:
    result = lint(project)
    assert result.returncode == 0, result.stdout


@pytest.mark.parametrize("number", range(len(VIOLATIONS)))
def test_planted_import_violation_is_detected(broken: str, number: int) -> None:
    contract, package, statement = VIOLATIONS[number]
    name = rules()[f"importlinter:contract:{contract}"]["name"]
    assert f"{name} BROKEN" in broken
    _, _, said = broken.partition("Broken contracts")
    _, _, said = said.partition(f"\n{name}\n")
    place = ".".join(Path("tinymlaas", package.removeprefix("tinymlaas/")).parts)
    imported = re.search(r"import ([\w.]+)|from (\w+)", statement)
    assert imported is not None
    chain = rf"{place}\.planted{number} -> {imported[1] or imported[2]}\b"
    assert re.search(chain, re.split(r"\n\S.*\n-+\n", said)[0])


def test_files_of_a_package_may_not_import_one_another_in_a_circle(project: Path) -> None:
    with (project / "tinymlaas" / "models" / "static_shapes.py").open("a") as file:
        file.write("\n\ndef late():\n    import tinymlaas.models.summary\n")
    result = lint(project)
    assert result.returncode != 0
    assert f"{rules()['importlinter:contract:circles']['name']} BROKEN" in result.stdout
    assert "No cycles are allowed in tinymlaas.models." in result.stdout


def test_compilers_may_not_import_one_another(project: Path) -> None:
    other = project / "workers" / "compilers" / "other"
    other.mkdir()
    (other / "__init__.py").write_text("import tinymlaas.workers.compilers.tvm\n")
    settings = project / ".importlinter"
    listed = "type = independence\nmodules =\n"
    settings.write_text(
        settings.read_text().replace(listed, listed + "    tinymlaas.workers.compilers.other\n")
    )
    result = lint(project)
    assert result.returncode != 0
    assert "No compiler imports another BROKEN" in result.stdout


def test_import_rule_covers_every_compiler() -> None:
    listed = rules()["importlinter:contract:compilers"]["modules"].split()
    folder = ROOT / "workers" / "compilers"
    found = {path.parent.name for path in folder.glob("*/__init__.py")} - {"source_trees"}
    assert sorted(listed) == sorted(f"tinymlaas.workers.compilers.{name}" for name in found)


def test_every_module_of_tinymlaas_has_a_layer(project: Path) -> None:
    (project / "tinymlaas" / "homeless.py").touch()
    assert "tinymlaas.homeless" in lint(project).stdout


@pytest.mark.parametrize(
    ("importer", "imported"),
    [
        ("tests.unit.test_planted", "tests.unit.test_other"),
        ("tests.integration.test_planted", "tests.unit.builders"),
        ("tests.support.planted", "tests.integration.builders"),
        ("tests.unit.test_planted", "benchmarks"),
    ],
)
def test_planted_import_between_tests_is_detected(
    tmp_path: Path, importer: str, imported: str
) -> None:
    copy([Path("tests/.importlinter"), Path("scripts/import_contracts.py")], tmp_path)
    for package in ("scripts", "tests", "tests/unit", "tests/integration", "tests/support"):
        (tmp_path / package).mkdir(exist_ok=True)
        (tmp_path / package / "__init__.py").touch()
    (tmp_path / f"{imported.replace('.', '/')}.py").touch()
    assert lint(tmp_path, "--config=tests/.importlinter").returncode == 0

    (tmp_path / f"{importer.replace('.', '/')}.py").write_text(f"import {imported}")
    result = lint(tmp_path, "--config=tests/.importlinter")
    assert result.returncode != 0
    assert f"{importer} -> {imported}" in result.stdout
