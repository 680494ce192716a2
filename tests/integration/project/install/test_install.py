"""tinymlaas installs as people install it: no checkout, no constraints, today's newest packages."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import zipfile
from pathlib import Path

import pytest

from tests.integration.project.install.installed import (
    Installed,
    build,
    environment_without_git,
    project,
    repository_url,
)
from tests.integration.project.install.pythons import NEWEST, OLDEST, python
from tests.support.models import mlperf
from tests.support.optional import optional
from tests.support.project.project import DIGITS, ROOT
from tinymlaas.sandbox.namespace_rights import CONTAINER_PROFILE

BOARD = "nucleo-l4r5zi"


def origin(installed: Installed) -> dict:
    (said,) = installed.folder.glob("v/lib/*/site-packages/tinymlaas-*/direct_url.json")
    return json.loads(said.read_text())


def compile_and_run(installed: Installed, *asked: object) -> dict:
    """Compile the digits, verify the module and run test digits; return the chosen candidate."""
    words = ("--board", BOARD, "--first", "-o", "out", *asked)
    result = installed.json("compile", DIGITS / "digits.onnx", *words)
    assert installed.json("verify", result["module"])["signer"]
    ran = installed.json("run", result["module"], DIGITS / "test_digits.npz", "--limit", "100")
    assert ran["accuracy"] >= 0.98
    return result["candidates"][result["chosen"]]


def float_and_int8(installed: Installed) -> None:
    plain = compile_and_run(installed, "--compiler", "native")
    integer = compile_and_run(
        installed, "--int8", "--calibration", DIGITS / "calibration_digits.npz"
    )
    assert plain["status"] == integer["status"] == "verified"
    assert integer["ram_bytes"] < plain["ram_bytes"]


@pytest.mark.slow
@pytest.mark.parametrize("version", [OLDEST, NEWEST])
def test_digits_example_runs_after_installing_the_wheel(tmp_path: Path, version: str) -> None:
    wheel = build("wheel", project(tmp_path / "project"), tmp_path / "wheel")
    installed = Installed(tmp_path, python(version))
    installed.install(f"tinymlaas[laptop] @ {wheel.as_uri()}")
    assert "archive_info" in origin(installed)
    assert installed.run(installed.python, "--version").startswith(f"Python {version}.")
    float_and_int8(installed)
    assert list(tmp_path.glob(f"v/lib/*/site-packages/tinymlaas/sandbox/{CONTAINER_PROFILE.name}"))


@pytest.mark.slow
@pytest.mark.parametrize("version", [OLDEST, NEWEST])
def test_digits_example_runs_after_installing_from_a_repository(
    tmp_path: Path, version: str
) -> None:
    installed = Installed(tmp_path, python(version))
    installed.install(f"tinymlaas[laptop] @ {repository_url(tmp_path / 'project')}")
    assert origin(installed)["vcs_info"]["vcs"] == "git"
    float_and_int8(installed)


@pytest.mark.slow
@pytest.mark.parametrize("source", ["wheel", "repository"])
def test_the_extra_standalone_needs_no_system_package(tmp_path: Path, source: str) -> None:
    sources = tmp_path / "project"
    if source == "wheel":
        url = build("wheel", project(sources), tmp_path / "wheel").as_uri()
    else:
        url = repository_url(sources)
    installed = Installed(tmp_path)
    installed.install(f"tinymlaas[standalone] @ {url}")

    def run(*words: object) -> dict:
        command = (*installed.bare_machine(), installed.tinymlaas, *words, "--json")
        return json.loads(installed.run(*map(str, command), TINYMLAAS_NO_SANDBOX="1"))

    assert run("doctor")["compiles"]
    models = [DIGITS / "digits.onnx", *mlperf.FOLDER.glob("kws_int8.tflite")]
    for model in models:
        result = run("compile", shutil.copy(model, installed.home), "--board", BOARD)
        assert result["candidates"][result["chosen"]]["status"] == "verified"
        assert run("verify", result["module"])["signer"]
        with zipfile.ZipFile(installed.home / result["module"]) as archive:
            manifest = json.loads(archive.read("manifest.json"))
        assert manifest["compiler"]["toolchain"].startswith("zig ")
        assert manifest["verification"]["simulator"].startswith("Unicorn ")


@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0, reason=optional("debootstrap needs root"))
def test_demo_runs_on_a_fresh_debian_13(tmp_path: Path) -> None:
    command = [ROOT / "scripts" / "in-debian-13.sh", tmp_path / "debian", "make", "demo"]
    try:
        ran = subprocess.run(
            command, env=environment_without_git(), capture_output=True, text=True, check=False
        )
        assert ran.returncode == 0, ran.stdout + ran.stderr[-4000:]
        assert (tmp_path / "debian/etc/debian_version").read_text().startswith("13")
        assert "bit-exact on 360 of 360" in ran.stdout
    finally:
        shutil.rmtree(tmp_path / "debian", ignore_errors=True)  # 3 GB
