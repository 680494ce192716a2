"""Finds the model among the files of a folder, such as an unpacked ZIP file or one of MLflow."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from tinymlaas.contract.errors import UsageError
from tinymlaas.data.samples import SAMPLE_SUFFIXES
from tinymlaas.data.user_files.unzipping import FARM_LIMITS
from tinymlaas.models.c_arrays import extract_tflite
from tinymlaas.models.other_files import EON_EXPORT
from tinymlaas.system.inputs import read_input

MAX_MLMODEL_BYTES = 1 << 20
# Where an export of Edge Impulse's EON compiler has its generated C++. It holds no model to read.
_EON_FOLDERS = ("tflite-model/", "src/tflite-model/", "")
# The keys with which MLflow's flavours name their file or folder: see each one's `save_model`.
_MLFLOW_PATH_KEYS = ("data", "pickled_model", "model_data", "saved_model_dir")
_LISTED_MODELS = 4
# The folder of such a file is one model, with all that is in it.
MODEL_MEMBERS = ("MLmodel", "saved_model.pb", "saved_model.pbtxt", "model.weights.h5")
# Files that come with a model, and are no samples although they have such a suffix.
PART_OF_MODEL = re.compile(
    r"(onnx|model|weights)\.data$|(label|class|readme|licen[cs]e|requirements).*\.txt$",
    re.IGNORECASE,
)


@dataclass(frozen=True)
class ModelKind:
    """A form in which a folder may hold a model.

    Attributes:
        name: What messages call it.
        endings: How the path of such a model's file ends, in lower case.
        rank: If a folder holds several kinds, the kind with the lowest rank is chosen.
        on_farm: Whether a farm reads this kind. It does not if loading the file can run code.
    """

    name: str
    endings: tuple[str, ...]
    rank: int
    on_farm: bool = True


_MLFLOW = ModelKind("MLflow", ("/mlmodel",), rank=0)
_SAVED_MODEL = ModelKind("SavedModel", ("/saved_model.pb",), rank=1)
_C_ARRAY = ModelKind("C array", (".cc", ".cpp", ".c", ".h", ".hpp"), rank=2)
MODEL_KINDS = (
    _MLFLOW,
    ModelKind("ONNX", (".onnx",), rank=1),
    ModelKind("TFLite", (".tflite", ".lite"), rank=1),
    ModelKind("Keras", (".keras", ".h5", ".hdf5"), rank=1),
    _SAVED_MODEL,
    _C_ARRAY,
    ModelKind("PyTorch", (".pt2", ".pth", ".pt"), rank=3, on_farm=False),
    ModelKind("scikit-learn", (".skops", ".joblib", ".pkl", ".pickle"), rank=3, on_farm=False),
    ModelKind("booster", (".ubj", ".cbm"), rank=3, on_farm=False),
)


def find_kind(path: str) -> ModelKind | None:
    """Return the kind of model that a file's name suggests, or None."""
    return next((x for x in MODEL_KINDS if f"/{path.lower()}".endswith(x.endings)), None)


def list_sample_files(paths: Sequence[tuple[str, ...]]) -> list[str]:
    """Return those of the `paths`, each in its parts, that are samples and no part of a model."""
    model_folders = {parts[:-1] for parts in paths if parts[-1] in MODEL_MEMBERS}
    return [
        "/".join(parts)
        for parts in paths
        if parts[-1].lower().endswith(SAMPLE_SUFFIXES)
        and not PART_OF_MODEL.search(parts[-1])
        and not any(parts[:depth] in model_folders for depth in range(len(parts)))
    ]


def find_model(folder: Path, name: str, limit: int) -> Path:
    """Return the model's file in `folder`, or the folder of a SavedModel.

    Messages call the folder `name`. No file of more than `limit` bytes is read.

    Raises:
        Rejection: it holds no model, or several.
    """
    model_path = _search(folder, name, limit)
    if find_kind(model_path.name) is _MLFLOW:
        model_path = _read_mlflow_path(model_path, name)
        if model_path.is_dir():
            model_path = _search(model_path, name, limit)
    return model_path.parent if find_kind(model_path.name) is _SAVED_MODEL else model_path


def _search(folder: Path, name: str, limit: int) -> Path:
    """Return the only model file of the lowest rank in `folder`. Raises UsageError otherwise."""
    if (graph := folder / "saved_model.pb").is_file():  # its conversions often lie beside it
        return graph
    files = _list_model_files(folder, name)
    for rank in sorted({kind.rank for kind in files.values()}):
        candidates = [path for path, kind in files.items() if kind.rank == rank]
        if rank == _C_ARRAY.rank:
            candidates = [
                x for x in candidates if extract_tflite(read_input(x, "model", limit), x.name)
            ]
        # Keras' checkpoints hold no network. One alone is returned, so that its reader says so.
        candidates = [x for x in candidates if not x.name.endswith(".weights.h5")] or candidates
        if len(candidates) == 1:
            return candidates[0]
        if candidates:
            name_list = ", ".join(
                x.relative_to(folder).as_posix() for x in candidates[:_LISTED_MODELS]
            )
            raise UsageError(
                f"{name}: holds {len(candidates):,} models ({name_list}): give only one"
            )
    if any(any(folder.glob(f"{below}*_compiled.cpp")) for below in _EON_FOLDERS):
        raise UsageError(f"cannot read the model {name}: it looks like {EON_EXPORT}")
    kinds = ", ".join(kind.name for kind in MODEL_KINDS)
    raise UsageError(
        f"{name}: is a folder or ZIP file without a model ({kinds}): give the model's file"
    )


def _list_model_files(folder: Path, name: str) -> dict[Path, ModelKind]:
    """Return the files below `folder` whose names suggest a model, without hidden ones.

    Raises UsageError, which calls the folder `name`, if it has too many files.
    """
    kind_by_path = {}
    entry_count = 0
    for parent, folders, files in os.walk(folder):
        entry_count += len(folders) + len(files)
        if entry_count > FARM_LIMITS.members:
            raise UsageError(
                f"{name}: has more than {FARM_LIMITS.members:,} files: give the model's own file"
            )
        # MLflow keeps a copy of this file in a subfolder.
        folders[:] = [] if "MLmodel" in files else sorted(x for x in folders if x[0] != ".")
        for file in sorted(files):
            path = Path(parent, file)
            if file[0] != "." and (kind := find_kind(file)) and path.is_file():
                kind_by_path[path] = kind
    return kind_by_path


def _read_mlflow_path(mlmodel: Path, name: str) -> Path:
    """Return the file or folder that MLflow's file ``MLmodel`` names as the model.

    Raises UsageError, which calls the folder `name`, if it is damaged or names nothing inside it.
    """
    import yaml

    text = read_input(mlmodel, "file", MAX_MLMODEL_BYTES)
    try:
        flavours = yaml.load(text, yaml.BaseLoader)["flavors"]  # noqa: S506 - it makes only strings
        native_flavours = [
            keys for flavour, keys in flavours.items() if flavour != "python_function"
        ]
        paths = [
            x[key].replace("\\", "/")
            for x in native_flavours
            for key in _MLFLOW_PATH_KEYS
            if key in x
        ]
    except (yaml.YAMLError, RecursionError, KeyError, TypeError, AttributeError):
        raise UsageError(f"{name}: its file MLmodel is damaged: give the model's file") from None
    if not paths:
        raise UsageError(
            f"{name}: its MLflow flavours ({', '.join(flavours)[:80]}) name no model's file: log "
            "the model with mlflow.onnx, mlflow.sklearn, mlflow.keras or mlflow.pytorch"
        )
    relative = Path(paths[0])
    if relative.anchor or ".." in relative.parts or not os.path.exists(mlmodel.parent / relative):
        raise UsageError(
            f"{name}: its file MLmodel names {paths[0][:80]!r}, which is not in its folder: give "
            "the whole folder"
        )
    return mlmodel.parent / relative
