"""An editable install of the clone offers `tinymlaas`, and no other folder of the clone."""

from __future__ import annotations

import ast
import subprocess
import sys
import sysconfig
import venv
import zipfile
from pathlib import Path

import pytest

from tests.support.project.project import ROOT, tracked

_OTHER_FOLDERS = sorted(
    {path.parts[0] for path in tracked("*.py") if not path.parts[0].startswith(".")} - {"tinymlaas"}
)


@pytest.fixture(scope="module")
def python(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The interpreter of a new environment, which has the editable wheel and our libraries."""
    folder = tmp_path_factory.mktemp("editable")
    build = "import sys, hatchling.build; hatchling.build.build_editable(sys.argv[1])"
    subprocess.run([sys.executable, "-c", build, folder], cwd=ROOT, check=True)
    venv.create(folder / "venv", symlinks=True)
    (site_packages,) = folder.glob("venv/lib/*/site-packages")
    with zipfile.ZipFile(next(folder.glob("*.whl"))) as wheel:
        wheel.extractall(site_packages)
    (site_packages / "libraries.pth").write_text(sysconfig.get_path("purelib"))
    return folder / "venv" / "bin" / "python"


def run(python: Path, folder: Path, *arguments: str) -> list[str]:
    output = subprocess.check_output([python, *arguments], cwd=folder, env={}, text=True)
    return output.splitlines()


def test_the_package_is_that_of_the_clone(python: Path, tmp_path: Path) -> None:
    program = (
        "import importlib.resources, tinymlaas.workers\n"
        "print(tinymlaas.__file__, *tinymlaas.__path__, tinymlaas.workers.__file__, sep='\\n')\n"
        "print(importlib.resources.files('tinymlaas'))\n"
    )
    package = ROOT / "tinymlaas"
    expected = [package / "__init__.py", package, package / "workers" / "__init__.py", package]
    assert list(map(Path, run(python, tmp_path, "-c", program))) == expected
    assert run(python, tmp_path, "-m", "tinymlaas", "--version")[0].startswith("tinymlaas ")


def test_no_other_folder_of_the_clone_is_found(python: Path, tmp_path: Path) -> None:
    assert {"broker", "deploy", "scripts", "tests", "workers"} <= set(_OTHER_FOLDERS)
    program = "import sys, tinymlaas, importlib.util as u; print(*map(u.find_spec, sys.argv[1:]))"
    (specs,) = run(python, tmp_path, "-c", program, *_OTHER_FOLDERS)
    assert specs.split() == ["None"] * len(_OTHER_FOLDERS)


def test_a_users_folders_without_init_files_are_imported(python: Path, tmp_path: Path) -> None:
    program = "import tinymlaas.workers\n"
    for name in _OTHER_FOLDERS:
        (tmp_path / name).mkdir()
        (tmp_path / name / "mine.py").write_text("print(__name__)")
        program += f"import {name}.mine\n"
    assert run(python, tmp_path, "-c", program) == [f"{name}.mine" for name in _OTHER_FOLDERS]


@pytest.mark.slow
def test_a_type_checker_sees_the_packages_types(python: Path, tmp_path: Path) -> None:
    program = "import tinymlaas; reveal_type(tinymlaas.__version__)"
    assert run(python, tmp_path, "-m", "mypy", "-c", program)[0].endswith('str"')


def list_imported_names(file: Path) -> set[str]:
    """Return the top-level names that `file` imports, also inside its functions."""
    names = set()
    for node in ast.walk(ast.parse(file.read_bytes())):
        if isinstance(node, ast.Import):
            names |= {alias.name.partition(".")[0] for alias in node.names}
        elif isinstance(node, ast.ImportFrom) and node.module:
            names.add(node.module.partition(".")[0])
    return names


def test_a_benchmark_that_needs_the_clones_root_puts_it_on_the_path() -> None:
    """Else ``python benchmarks/NAME.py`` fails, although all tests of its builders pass."""
    files = {file.stem: file for file in (ROOT / "benchmarks").glob("*.py")}
    imports = {name: list_imported_names(file) for name, file in files.items()}
    needing_root = set(_OTHER_FOLDERS)
    while importers := {name for name in files if imports[name] & needing_root} - needing_root:
        needing_root |= importers
    sources = {name: files[name].read_text() for name in needing_root & files.keys()}
    commands = {name: source for name, source in sources.items() if '"__main__"' in source}
    assert "kernels" in commands
    assert [name for name, source in commands.items() if "\nsys.path." not in source] == []
