"""The toolchain that a module names is the one that has built it, the system's or the user's."""

from __future__ import annotations

import os
import subprocess
import zipfile
from pathlib import Path

import pytest

from tests.support.cli.runner import Cli
from tests.support.project.project import ROOT
from tests.support.toolchain.marked_toolchain import GCC, MARK, VERSION, toolchain
from tinymlaas.contract.errors import ToolchainError, UsageError
from tinymlaas.module.toolchain.cross_compilers import cores_by_toolchain
from tinymlaas.system import tool_paths, tools


def test_the_chosen_toolchain_builds_and_one_on_the_path_does_not(tmp_path: Path) -> None:
    own = toolchain(tmp_path / "vendor")
    (tmp_path / "home").mkdir()
    cli = Cli(tmp_path / "home", tmp_path / "cache")

    def built(**variables: str) -> tuple[str, bytes, tuple[bytes, bytes]]:
        model = ROOT / "examples" / "digits" / "digits_int8.tflite"
        asked = ("--board", "rpi-pico", "--compiler", "native", "--first", "--json")
        result = cli("compile", model, *asked, **variables).json
        with zipfile.ZipFile(cli.home / result["module"]) as module:
            (library,) = (name for name in module.namelist() if name.endswith(".a"))
            names = module.read("manifest.json"), module.read("sbom.cdx.json")
            return result["action_digest"], module.read(library), names

    first, library, names = built(PATH=f"{own}/bin:{os.environ['PATH']}")
    system = subprocess.check_output([f"/usr/bin/{GCC}", "--version"]).splitlines()[0]
    assert MARK not in library
    assert all(system in text and b"99.1.0" not in text for text in names)

    second, library, names = built(TINYMLAAS_TOOLCHAIN=f"{own}/bin")
    assert second != first
    assert library.count(MARK) == library.count(b"\x7fELF")  # no object is from the cache
    assert all(VERSION.encode() in text and system not in text for text in names)


def test_a_choice_that_would_not_build_or_would_show_the_home_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    own = toolchain(tmp_path / "vendor")
    for name in ("empty", "links"):
        (tmp_path / name).mkdir()
    (tmp_path / "links" / GCC).symlink_to(own / "bin" / GCC)
    monkeypatch.setenv("HOME", str(tmp_path))
    for name, said in {
        "gone": "does not exist",
        "empty": f"has none of {GCC}",
        "links": f"jobs cannot follow: set TINYMLAAS_TOOLCHAIN={own}$",
        ".": "holds your home folder",
    }.items():
        monkeypatch.setenv(tool_paths.VARIABLE, str(tmp_path / name))
        with pytest.raises(UsageError, match=said):
            tool_paths.user_toolchain_folders()


def test_a_compiler_that_only_the_users_path_has_is_offered(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    own = toolchain(tmp_path / "vendor")
    monkeypatch.setenv("PATH", f"{own}/bin")
    monkeypatch.setattr(tool_paths, "_SYSTEM", ())
    with pytest.raises(ToolchainError, match=f"TINYMLAAS_TOOLCHAIN={own} to use yours"):
        tools.require(GCC, "gcc-arm-none-eabi")


def test_the_compiler_of_every_core_can_be_chosen() -> None:
    assert {each.program(each.compiler) for each in cores_by_toolchain()} <= {*tool_paths.COMPILERS}
