"""A module file is not replaced by another model's without a word."""

from __future__ import annotations

from pathlib import Path

import pytest

from tinymlaas.client.delivery import written_modules
from tinymlaas.client.delivery.written_modules import OutputGuard
from tinymlaas.contract.errors import UsageError


@pytest.fixture
def models(tmp_path: Path) -> Path:
    for name in ("kws-v1.onnx", "kws.v1.onnx", "kws-v1.tflite"):
        (tmp_path / name).write_bytes(name.encode())
    return tmp_path


def output(folder: Path, model: str, *, named: bool = False) -> OutputGuard:
    return OutputGuard(
        folder / "store", folder / "kws_v1.zip", folder / model, has_given_name=named
    )


def written(folder: Path, model: str) -> None:
    (folder / "kws_v1.zip").write_bytes(model.encode())
    output(folder, model).remember(model.encode())


def test_model_may_overwrite_its_own_module(models: Path) -> None:
    assert output(models, "kws-v1.onnx").check() == ()
    written(models, "kws-v1.onnx")
    assert output(models, "kws-v1.onnx").check() == ()


def test_another_models_module_is_not_overwritten(models: Path) -> None:
    written(models, "kws-v1.onnx")
    with pytest.raises(UsageError, match=r"is the module of .*kws-v1\.onnx: .*--name NAME"):
        output(models, "kws.v1.onnx").check()


def test_overwriting_by_explicit_name_or_same_stem_gives_a_note(models: Path) -> None:
    written(models, "kws-v1.onnx")
    for other in (output(models, "kws.v1.onnx", named=True), output(models, "kws-v1.tflite")):
        (remark,) = other.check()
        assert "kws-v1.onnx before" in remark


def test_renamed_model_may_overwrite_its_former_module(models: Path) -> None:
    written(models, "kws-v1.onnx")
    (models / "kws-v1.onnx").unlink()
    assert len(output(models, "kws.v1.onnx").check()) == 1
    assert output(models, "kws-v1.tflite").check() == ()


def test_externally_changed_module_file_may_be_overwritten(models: Path) -> None:
    written(models, "kws-v1.onnx")
    (models / "kws_v1.zip").write_bytes(b"other")
    assert output(models, "kws.v1.onnx").check() == ()


def test_unwritable_output_record_is_not_an_error(models: Path) -> None:
    (models / "store").write_bytes(b"a file")
    written(models, "kws-v1.onnx")
    assert output(models, "kws.v1.onnx").check() == ()


def test_number_of_remembered_outputs_is_limited(
    models: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(written_modules, "_KEPT", 2)
    for number in range(5):
        place = models / f"{number}.zip"
        OutputGuard(models / "store", place, models / "kws-v1.onnx", has_given_name=False).remember(
            b""
        )
    assert len(list((models / "store" / "outputs").iterdir())) == 2


def test_modules_from_a_farm_are_protected_from_overwriting(models: Path) -> None:
    def fetched(model: str) -> OutputGuard:
        place = models / "kws_v1.zip"
        return OutputGuard(models / "store", place, Path(model), has_given_name=False, on_farm=True)

    (models / "kws_v1.zip").write_bytes(b"module")
    fetched("kws-v1.onnx").remember(b"module")
    assert fetched("kws-v1.onnx").check() == ()
    with pytest.raises(UsageError, match=r"is the module of kws-v1\.onnx"):
        fetched("kws.v1.onnx").check()
