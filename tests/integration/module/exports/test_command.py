"""`tinymlaas export` and `compile --export`."""

from __future__ import annotations

import json
import zipfile
from dataclasses import replace
from pathlib import Path

import pytest

from tests.integration.module.exports.conftest import M4, MODELS, Modules
from tests.support.cli.runner import Cli
from tests.support.module.exports.exported_projects import exported
from tests.support.project.project import ROOT
from tinymlaas.client.delivery.exporting import export
from tinymlaas.contract.errors import UsageError
from tinymlaas.module.archive import read_archive
from tinymlaas.module.exports.package import PackageMetadata, make_files
from tinymlaas.module.exports.systems import find_build_systems


def test_export_uses_the_users_version_and_licence(
    user: Cli, modules: Modules, tmp_path: Path
) -> None:
    asked = ("--as", "PlatformIO, arduino", "--version", "v2.1.0", "--license", "MIT", "--json")
    first, second = user("export", modules("digits"), *asked, "-o", tmp_path).json["exports"]
    library = json.loads(Path(first["path"], "library.json").read_text())
    assert (library["version"], library["license"]) == ("2.1.0", "MIT")
    with zipfile.ZipFile(second["path"]) as packed:
        assert b"\nversion=2.1.0\n" in packed.read("digits/library.properties")
        licence = packed.read("digits/LICENSE.txt")
    assert b"licence MIT" in licence
    assert b"TERMS AND CONDITIONS" in licence


def test_third_party_constants_are_exported_with_their_licence_notice(modules: Modules) -> None:
    archive = read_archive(modules("digits").read_bytes())
    assert b"The Gemmlowp Authors" in archive.members["src/digits_model.c"]  # for its softmax
    notice = archive.members["NOTICE.txt"]
    assert b"The Gemmlowp Authors" in notice
    assert b"KISS FFT" not in notice
    assert (ROOT / "NOTICE").read_bytes().startswith(notice)
    older = replace(
        archive, members={k: v for k, v in archive.members.items() if "NOTICE" not in k}
    )
    for module in (archive, older):
        files = make_files(module, *find_build_systems(["arduino"]), PackageMetadata())
        assert files["NOTICE.txt"] == notice


@pytest.mark.no_fork
def test_compile_with_export_matches_the_export_command(user: Cli, tmp_path: Path) -> None:
    model, compiler = MODELS["digits"]
    asked = ("compile", model, "--board", M4, "--compiler", compiler, "--name", "digits", "--first")
    refused = user(*asked, "--export", "esp-idf", cwd=tmp_path)
    assert (refused.status, list(tmp_path.iterdir())) == (2, [])
    assert "esp32-c3" in refused.lines[0]
    assert "digits-arduino.zip" in user(*asked, "--export", "arduino", cwd=tmp_path).out
    again = exported(tmp_path / f"digits-{M4}.zip", "arduino", tmp_path / "again")
    assert again.read_bytes() == (tmp_path / again.name).read_bytes()


def test_malformed_export_requests_are_rejected() -> None:
    with pytest.raises(UsageError, match="choose from arduino"):
        find_build_systems(["mbed"])
    with pytest.raises(UsageError, match="three numbers"):
        PackageMetadata("1.02.0")
    with pytest.raises(UsageError, match="SPDX"):
        PackageMetadata(license='MIT", "x')


def test_a_new_export_replaces_the_old_and_nothing_else(modules: Modules, tmp_path: Path) -> None:
    archive = read_archive(modules("digits").read_bytes())
    more = {"src/old.c": b'#include "old.h"\n', "src/old.h": b""}
    older = replace(archive, members={**archive.members, **more})
    folder = Path(export(older, *find_build_systems(["cmake"]), tmp_path, PackageMetadata()).path)
    assert '"digits_old.h"' in (folder / "src/digits_old.c").read_text()
    (folder / "mine.c").write_text("mine")
    exported(modules("digits"), "cmake", tmp_path)
    assert not list(folder.glob("src/*old*"))
    (folder / "example/main.c").write_text("mine")
    with pytest.raises(UsageError, match=r"main\.c was changed after it was exported"):
        exported(modules("digits"), "cmake", tmp_path)
    assert (folder / "mine.c").read_text() == (folder / "example/main.c").read_text() == "mine"


def test_line_ends_that_git_changes_are_not_edits(modules: Modules, tmp_path: Path) -> None:
    folder = exported(modules("digits"), "platformio", tmp_path)
    for file in (each for each in folder.rglob("*") if each.is_file()):
        file.write_bytes(file.read_bytes().replace(b"\n", b"\r\n"))
    exported(modules("digits"), "platformio", tmp_path)
    header = folder / "include/digits.h"
    assert b"\r" not in header.read_bytes()
    header.write_bytes(header.read_bytes().replace(b"\n", b"\r\n") + b"/* mine */\r\n")
    with pytest.raises(UsageError, match=r"digits\.h was changed after it was exported"):
        exported(modules("digits"), "platformio", tmp_path)


def test_module_with_a_kernel_library_tree_is_exported_only_prebuilt(modules: Modules) -> None:
    archive = read_archive(modules("digits").read_bytes())
    tree = replace(archive, members={**archive.members, "src/kernels/conv.cc": b""})
    arduino, cmake = find_build_systems(["arduino", "cmake"])
    with pytest.raises(UsageError, match="export it as cmake"):
        make_files(tree, arduino, PackageMetadata())
    files = make_files(tree, cmake, PackageMetadata())
    assert "lib/libdigits.a" in files
    assert b"src/" not in files["CMakeLists.txt"]
