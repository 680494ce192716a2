"""A library that is installed but cannot be imported is named, with the versions that work."""

from __future__ import annotations

import importlib
import json
import sys
from pathlib import Path

import pytest

import tinymlaas
from tinymlaas.cli.errors import explain
from tinymlaas.contract.errors import NotInstalled, UnsupportedModel
from tinymlaas.sandbox import error_transfer
from tinymlaas.system.broken_imports import BrokenImport, find_broken_import

# As skl2onnx 1.20 fails beside scikit-learn 1.10, and onnx beside an old ml_dtypes or protobuf.
FAULTS = {
    "from json import Removed": "ImportError: cannot import name 'Removed' from 'json')",
    "import json; json.float4": "AttributeError: module 'json' has no attribute 'float4')",
    "import a_missing_dependency": "ModuleNotFoundError: No module named 'a_missing_dependency')",
}


def install_broken(name: str, code: str, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (folder / f"{name}.py").write_text(code)
    monkeypatch.syspath_prepend(folder)
    monkeypatch.delitem(sys.modules, name, raising=False)


@pytest.mark.parametrize("code", FAULTS)
def test_compile_blames_the_library_and_not_the_models_options(
    code: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    from sklearn.linear_model import LinearRegression

    model = LinearRegression().fit([[0.0], [1.0]], [0.0, 2.0])
    install_broken("skl2onnx", code, tmp_path, monkeypatch)
    with pytest.raises(NotInstalled) as raised:
        tinymlaas.compile(model, "host", sandbox=False)
    (reason,) = raised.value.reasons
    assert reason.startswith(f"skl2onnx is installed, but cannot be imported ({FAULTS[code]}")
    assert "'scikit-learn<=1." in reason
    assert "'numpy<=2." in reason
    assert "options" not in reason


def test_command_line_finds_the_import_behind_another_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def read_model() -> None:
        try:
            importlib.import_module("onnxscript")
        except ValueError:
            raise UnsupportedModel("it is damaged") from None

    install_broken("onnxscript", "raise ValueError('dtype size changed')", tmp_path, monkeypatch)
    with pytest.raises(UnsupportedModel) as raised:
        read_model()
    explanation = explain(raised.value)
    assert explanation.exit_status == 1
    assert explanation.report.reasons[0].startswith("onnxscript is installed, but cannot be")


def test_errors_of_a_library_that_was_imported_are_no_broken_imports() -> None:
    import onnx

    with pytest.raises(Exception, match="parsing") as raised:
        onnx.load_from_string(b"\xff")
    assert find_broken_import(raised.value) is None


@pytest.mark.parametrize(("library", "named"), [("onnx", True), ("../other", False)])
def test_a_sandbox_job_may_report_only_a_library_of_ours(library: str, named: bool) -> None:
    report = error_transfer.encode_broken_import(BrokenImport(library, "ValueError: no"))
    assert ("cannot be imported" in str(error_transfer.decode(json.loads(report)))) == named
