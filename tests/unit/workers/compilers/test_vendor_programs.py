"""The compilers xmos and nncase cost nothing where they are not used, and say what they lack."""

from __future__ import annotations

import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.project.project import ROOT
from tests.support.scheduler.races import PLAIN, race
from tinymlaas.contract.errors import UsageError
from tinymlaas.system import extras
from tinymlaas.workers.compilers import registry
from tinymlaas.workers.compilers.nncase import runtime


def test_looking_for_compilers_imports_nothing_of_these_vendors() -> None:
    program = (
        "import sys; from tinymlaas.workers.compilers import registry; "
        "registry.discover(); registry.discover_accelerators(); "
        "print([name for name in sys.modules if 'nncase' in name or 'xmos' in name])"
    )
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "[]\n"


@pytest.mark.parametrize(("board", "name"), [("canmv-k230", "nncase"), ("xk-evk-xu316", "xmos")])
def test_vendors_board_names_the_missing_extra(board: str, name: str) -> None:
    with pytest.raises(UsageError, match=f"needs the extra '{name}', and on a farm the pool"):
        race(board, PLAIN)


def test_xmos_is_installed_without_replacing_numpy(monkeypatch: pytest.MonkeyPatch) -> None:
    absent = replace(registry.FOR_ACCELERATORS["xmos"], requires="no_such_library")
    monkeypatch.setitem(registry.FOR_ACCELERATORS, "xmos", absent)
    pin = extras.WITHOUT_DEPENDENCIES["xmos"]
    assert registry.discover_accelerators().unavailable["xmos"].endswith(f"--no-deps {pin}")
    for file in ("pyproject.toml", "constraints.txt", "docs/models/accelerators.md"):
        assert pin in (ROOT / file).read_text()


def test_only_dotnet_7_serves_nncase(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runtime, "_DOTNET_ROOTS", (tmp_path,))
    (tmp_path / "shared/Microsoft.NETCore.App/8.0.1").mkdir(parents=True)
    assert runtime.describe_missing_dotnet().endswith("-c conda-forge dotnet-runtime=7")
    (tmp_path / "shared/Microsoft.NETCore.App/7.0.20").mkdir()
    assert (runtime.find_dotnet(), runtime.describe_missing_dotnet()) == (tmp_path, "")
