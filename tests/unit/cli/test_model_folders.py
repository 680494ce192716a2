"""Which file of a folder is its model, and when a pickle in it is loaded."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.user_files.archives import zip_files
from tinymlaas.client.orders.model_files import is_data_set, read_model
from tinymlaas.contract.errors import UsageError
from tinymlaas.prepare.frameworks import dispatch
from tinymlaas.prepare.frameworks.model_folders import find_model


@pytest.mark.parametrize(
    "names",
    [
        ["out/NET.ONNX", "out/._NET.ONNX", "checkpoint.pt", "scaler.pkl", ".cache/old.onnx"],
        ["model.skops", "main.c"],
        ["net.onnx", "net.onnx.data", "labels.txt"],
        ["net.keras", "best.weights.h5"],
    ],
)
def test_other_files_are_passed_over(names: list[str], tmp_path: Path) -> None:
    for name in names:
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    assert find_model(tmp_path, "a", 100) == tmp_path / names[0]
    assert not is_data_set(tmp_path)
    (tmp_path / "walk.csv").touch()
    assert is_data_set(tmp_path)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("flavors: {onnx: {data: ../outside.onnx}}", "not in its folder"),
        ("flavors: {onnx: {data: lost.onnx}}", "not in its folder"),
        ("flavors: {python_function: {data: a}}", r"\(python_function\) name no model"),
        ("flavors: {onnx: {data: [1]}}", "damaged"),
        ("flavors: [", "damaged"),
        ("", "damaged"),
    ],
)
def test_unusable_mlmodel_is_explained(text: str, reason: str, tmp_path: Path) -> None:
    (tmp_path / "outside.onnx").touch()
    (tmp_path / "run").mkdir()
    (tmp_path / "run" / "MLmodel").write_text(text)
    with pytest.raises(UsageError, match=reason):
        read_model(tmp_path / "run", 100)


@pytest.mark.parametrize(
    "members",
    [
        {"model.pkl": b"\x80\x04sklearn.tree"},
        {"model.skops": zip_files({"schema.json": b"{}"})},
        {"schema.json": b"{}"},
    ],
)
def test_without_a_sandbox_only_a_named_pickle_is_loaded(members, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(dispatch, "is_linux", lambda: False)
    (tmp_path / "a.zip").write_bytes(zip_files(members))
    with pytest.raises(UsageError, match="can run code"):
        read_model(tmp_path / "a.zip", 1000)
