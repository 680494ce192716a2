"""Exports of Edge Impulse are recognised, with the layout of its public firmware projects."""

import shutil
import zipfile
from pathlib import Path

import pytest

from tinymlaas.client.orders.model_files import read_model
from tinymlaas.contract.errors import InvalidModel, UsageError
from tinymlaas.models.file_check import check_format

SOURCE = '#include "edge-impulse-sdk/tensorflow/lite/c/common.h"\nTfLiteStatus net_invoke();\n'


def read(path: Path) -> None:
    check_format(read_model(path, 1 << 20), path.name)


def write_export(folder: Path, model: str) -> None:
    for name in (f"tflite-model/{model}", "edge-impulse-sdk/README.md"):
        (folder / name).parent.mkdir(parents=True)
        (folder / name).write_text(SOURCE)
    shutil.make_archive(str(folder), "zip", folder)


@pytest.mark.parametrize("given", ["src.zip", ".", "src", "src/tflite-model/net_compiled.cpp"])
def test_eon_export_is_pointed_to_its_tflite_model(given: str, tmp_path: Path) -> None:
    write_export(tmp_path / "src", "net_compiled.cpp")
    with pytest.raises((InvalidModel, UsageError), match=r"EON Compiler.* Download the TensorFlow"):
        read(tmp_path / given)


def test_archive_without_eon_gives_the_model_in_it(tmp_path: Path) -> None:
    write_export(tmp_path / "library", "net.h")
    model = b"\x1c\0\0\0TFL3" + bytes(range(40))
    with zipfile.ZipFile(tmp_path / "library.zip", "a") as archive:
        archive.writestr("tflite-model/learn_5.h", f"char net[] = {{{str([*model])[1:-1]}}};")
    assert read_model(tmp_path / "library.zip", 1 << 20) == model
