"""What is told to whoever lacks an extra works for the way tinymlaas was installed."""

from __future__ import annotations

import json
import shlex
import subprocess
import tomllib
from importlib.metadata import PathDistribution, packages_distributions
from pathlib import Path

import pytest

from tests.support.project.project import ROOT
from tinymlaas.cli.errors import explain
from tinymlaas.contract.errors import Failure
from tinymlaas.sandbox import error_transfer
from tinymlaas.system import extras

EXTRAS = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
METADATA = """\
Metadata-Version: 2.4
Name: tinymlaas
Version: 0.1.0
Requires-Dist: rich>=14
Requires-Dist: onnx>=1.19; extra == 'tvm'
Requires-Dist: keras>=3.15; (python_version < '3.13') and extra == 'tvm'
Requires-Dist: boto3>=1.42; extra == 'farm'
"""


@pytest.fixture
def told(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """The words that a user is to type, after the installer's own."""

    def of(origin: object, extra: str = "tvm") -> list[str]:
        folder = tmp_path / "tinymlaas-0.1.0.dist-info"
        folder.mkdir(exist_ok=True)
        (folder / "METADATA").write_text(METADATA)
        (folder / "direct_url.json").write_text(json.dumps(origin))
        monkeypatch.setattr("importlib.metadata.distribution", lambda _: PathDistribution(folder))
        monkeypatch.setattr(extras, "installer_command", lambda: "pip install")
        words = shlex.split(extras.install_command(extra))
        assert words[:2] == ["pip", "install"]
        return words[2:]

    return of


def test_install_hint_names_the_local_wheel(told, tmp_path: Path) -> None:
    wheel = tmp_path / "with a space" / "tinymlaas-0.1.0-py3-none-any.whl"
    wheel.parent.mkdir()
    wheel.touch()
    origin = {"url": wheel.as_uri(), "archive_info": {}}
    assert told(origin) == [f"tinymlaas[tvm] @ {wheel.as_uri()}"]


@pytest.mark.parametrize(
    "origin", [{}, [], {"url": "file:///gone/tinymlaas.whl", "archive_info": {}}]
)
def test_install_hint_lists_packages_if_the_origin_is_unknown(told, origin: object) -> None:
    """Its own name would find nothing on an index, or a stranger's package."""
    assert told(origin) == ["onnx>=1.19", "keras>=3.15; (python_version < '3.13')"]
    assert told(origin, "farm") == ["boto3>=1.42"]


def test_install_hint_pins_the_repository_commit(told) -> None:
    origin = {
        "url": "https://example.org/t.git",
        "vcs_info": {"vcs": "git", "commit_id": "0f2ca88", "requested_revision": "main"},
    }
    assert told(origin) == ["tinymlaas[tvm] @ git+https://example.org/t.git@0f2ca88"]
    within = told({**origin, "subdirectory": "python"})
    assert within == ["tinymlaas[tvm] @ git+https://example.org/t.git@0f2ca88#subdirectory=python"]


def test_install_hint_for_a_checkout_uses_its_constraints(told, tmp_path: Path) -> None:
    origin = {"url": tmp_path.as_uri(), "dir_info": {"editable": True}}
    assert told(origin) == ["-e", f"{tmp_path}[tvm]"]
    (tmp_path / "constraints.txt").touch()
    assert told(origin) == ["-c", f"{tmp_path}/constraints.txt", "-e", f"{tmp_path}[tvm]"]


def test_suggested_installer_command_works() -> None:
    command = [*shlex.split(extras.installer_command()), "--help"]
    ran = subprocess.run(command, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stderr
    assert "install" in ran.stdout


def test_modules_are_listed_with_the_extra_that_brings_them() -> None:
    """Of what is installed here, which is all: a module's distribution stands in that extra."""
    provided = packages_distributions()
    for extra, modules in extras.MODULES.items():
        asked = " ".join(EXTRAS[extra]).lower().replace("_", "-")
        for module in set(modules) - {"botocore"}:  # boto3's own half
            names = [name.lower().replace("_", "-") for name in provided.get(module, [])]
            assert not names or any(name in asked for name in names), (extra, module, names)


def test_missing_library_error_includes_the_install_command(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    error = ModuleNotFoundError("No module named 'matplotlib'", name="matplotlib.pyplot")
    monkeypatch.setattr(extras.importlib.util, "find_spec", lambda _: None)
    command = extras.install_command("plot")
    assert explain(error).report.reasons == (f"matplotlib is not installed: {command}",)
    from_inside = error_transfer.decode(
        json.loads(error_transfer.encode_missing_library("matplotlib"))
    )
    assert isinstance(from_inside, Failure)
    assert from_inside.reasons == (f"matplotlib is not installed: {command}",)
    unknown = explain(ModuleNotFoundError("No module named 'x'", name="x"))
    assert unknown.kind == "internal error"


def test_installed_library_is_not_reported_missing() -> None:
    assert extras.advice_for_import_error(ModuleNotFoundError(name="onnx")) is None
    assert extras.advice_for_import_error(ModuleNotFoundError(name=None)) is None
    assert isinstance(error_transfer.decode({"error": "lacking", "reasons": []}), Failure)


def test_package_without_a_wheel_for_this_platform_is_not_suggested(monkeypatch) -> None:
    required = [
        "tflite>=2; extra == 'models'",
        "tflite-micro>=0; (platform_machine == 'vax') and extra == 'models'",
        "ethos-u-vela==5; (python_version >= '3') and extra == 'ethos-u'",
    ]
    monkeypatch.setattr("importlib.metadata.requires", lambda _: required)
    assert extras.missing_library_message("tflite_micro", "tflm").startswith(
        "tflite-micro has no wheel for Python"
    )
    assert extras.missing_library_message("tflite", "models").startswith(
        "tflite is not installed: "
    )
    assert extras.missing_library_message("ethosu", "ethos-u").startswith(
        "ethosu is not installed: "
    )
