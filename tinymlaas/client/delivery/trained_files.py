"""Writes a trained model, and the settings of its features, beside its module."""

from __future__ import annotations

import json
from pathlib import Path

from tinymlaas.client.delivery.module_files import OTHER_MODULE_NAME, check_module_path, write_file
from tinymlaas.client.own_files import refuse_foreign_file
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.module.archive_layout import TRAINED_MODEL_PATH
from tinymlaas.module.record import read_record
from tinymlaas.system.seals import seal_text

_FEATURES_SUFFIX = ".features.toml"


def features_path(model: Path) -> Path:
    """Return the path of the ``.features.toml`` file beside the trained `model`."""
    return model.with_suffix(_FEATURES_SUFFIX)


def check_training_outputs(module: Path) -> None:
    """Check that a training whose module is written to `module` replaces no file of the user's.

    Raises:
        UsageError: it might, whichever kind of model it chooses.
    """
    check_module_path(module)
    # A file without a seal is no loss either, if the module beside it holds the same.
    copies = _list_files(read_archive(module.read_bytes())) if module.is_file() else {}
    for suffix in (".tflite", ".onnx", _FEATURES_SUFFIX, ".tmi"):
        path = module.with_suffix(suffix)
        if path.is_file() and not _has_lines_of(path, copies.get(suffix)):
            refuse_foreign_file(path, OTHER_MODULE_NAME)


def write_trained_files(archive: Archive, module: Path) -> Path:
    """Write the model and features of the trained `archive` beside `module`; return the model's.

    Raises:
        UsageError: a file cannot be written.
    """
    contents = _list_files(archive)
    if features := contents.pop(_FEATURES_SUFFIX, None):
        write_file(features_path(module), seal_text(features))
    suffix, model = contents.popitem()
    write_file(module.with_suffix(suffix), model)  # the training has sealed it
    return module.with_suffix(suffix)


def _has_lines_of(path: Path, content: bytes | None) -> bool:
    """Return whether the file at `path` has `content`; a record may order the features' keys."""
    if content is None:
        return False
    return sorted(path.read_bytes().split(b"\n")) == sorted(content.split(b"\n"))


def _list_files(archive: Archive) -> dict[str, bytes]:
    """Return a module's trained model and its features by their suffixes; none if it has none."""
    report = read_record(archive).training
    if report is None:
        return {}
    model = archive.members[TRAINED_MODEL_PATH]
    # A TFLite file has its identifier in bytes 4 to 7.
    contents = {".tflite" if model[4:8] == b"TFL3" else ".onnx": model}
    if feature_keys := report.feature_keys:
        lines = [
            f"{name} = {json.dumps(value)}\n"
            for name, value in feature_keys.items()
            if value is not None
        ]
        contents[_FEATURES_SUFFIX] = "".join(lines).encode()
    return contents
