"""Helps to load the pickles of other versions of a library, and says which version saved one.

It belongs in the sandbox, as it changes scikit-learn's modules while a file is loaded.
"""

from __future__ import annotations

import importlib.util
import io
import re
import sys
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models import classical_libraries
from tinymlaas.models.classical_libraries import LIGHTGBM, SKLEARN, TITLES, XGBOOST
from tinymlaas.models.zip_formats import is_skops_file

_MAX_SEARCHED_BYTES = 256 << 20
# scikit-learn adds its version to the state of each estimator. XGBoost has three numbers in its
# configuration, which is JSON, or UBJSON with a type before each number. LightGBM has only the
# version of its format, which has changed with its major versions up to 4.
_VERSION_STAMPS = (
    (SKLEARN, rb"_sklearn_version.{1,600}?(\d)\.(\d+)(?:\.(\d+))?"),
    (XGBOOST, rb'"version":\[(\d+),(\d+),(\d+)\]'),
    (LIGHTGBM, rb"tree\nversion=v([23])\n"),
)
_UBJSON_STAMP = re.compile(rb"\x07version\[#L\0{7}\x03i(.)i(.)i(.)", re.DOTALL)
_WAYS_TO_EXPORT = {
    SKLEARN: "export the model to ONNX with skl2onnx.to_onnx",
    XGBOOST: "call save_model('model.json')",
    LIGHTGBM: "call booster_.save_model('model.txt')",
}
# The attributes that later versions need, by class, with the values that keep the old behaviour.
_ADDED_ATTRIBUTES: dict[str, dict[str, Any]] = {
    "MaxAbsScaler": {"clip": False},
    "SplineTransformer": {"handle_missing": "error"},
}
_RENAMED_ATTRIBUTES = {"base_estimator": "estimator", "base_estimator_": "estimator_"}
_SYMMETRIC_ADABOOST = (1, 3, 1)  # since then, the scores of each member add up to zero


@dataclass(frozen=True)
class OtherVersion:
    """The `version` of a `library` that has saved a file, where another one is installed."""

    library: str
    version: tuple[int, ...]

    @property
    def title(self) -> str:
        """The library and its version, as in "scikit-learn 1.3.2"."""
        return f"{TITLES[self.library]} {'.'.join(map(str, self.version))}"

    @property
    def installed(self) -> str:
        """The version that is installed."""
        return str(importlib.import_module(self.library).__version__)

    @property
    def is_installed(self) -> bool:
        """Whether this is the installed version, as far as the file names its numbers."""
        numbers = tuple(map(int, re.findall(r"\d+", self.installed)))
        return numbers[: len(self.version)] == self.version

    def advise(self) -> str:
        """Return how to get a file that can be read."""
        return (
            f"it was saved by {self.title}, and {self.installed} is installed. Load it with "
            f"{self.title} and {_WAYS_TO_EXPORT[self.library]}, or fit it again with "
            f"{self.installed}"
        )


def find_other_versions(data: bytes) -> list[OtherVersion]:
    """Return the versions that have saved the pickle `data`, except those that are installed.

    scikit-learn's own warning would not do: loading often fails before it is given.
    """
    content = classical_libraries.read_pickle(data, _MAX_SEARCHED_BYTES)
    if is_skops_file(data):
        # Loading reports a damaged file.
        with suppress(Exception), zipfile.ZipFile(io.BytesIO(data)) as archive:
            content = archive.open("schema.json").read(_MAX_SEARCHED_BYTES)
    versions = {
        library: tuple(int(number) for number in stamp.groups() if number)
        for library, pattern in _VERSION_STAMPS
        if (stamp := re.search(pattern, content, re.DOTALL))
    }
    if stamp := _UBJSON_STAMP.search(content):
        versions[XGBOOST] = tuple(b"".join(stamp.groups()))
    origins = (OtherVersion(x, versions[x]) for x in versions if importlib.util.find_spec(x))
    return [origin for origin in origins if not origin.is_installed]


@contextmanager
def accept_old_names(origins: list[OtherVersion]) -> Iterator[None]:
    """Let scikit-learn load the trees of 1.2 and earlier, and the losses of 1.6."""
    if all(origin.library != SKLEARN for origin in origins):
        yield
        return
    from sklearn._loss import _loss
    from sklearn.tree import _tree

    # That version's extension module gave its name without the package.
    sys.modules.setdefault("_loss", _loss)
    check = _tree._check_node_ndarray
    _tree._check_node_ndarray = partial(_widen_nodes, check)
    try:
        yield
    finally:
        _tree._check_node_ndarray = check


def _widen_nodes(check: Any, nodes: Any, expected_dtype: Any) -> Any:
    """Add the side of missing values to a tree's `nodes`. Trees without it took no such values."""
    import numpy as np

    if set(expected_dtype.names) - set(nodes.dtype.names) != {"missing_go_to_left"}:
        return check(nodes, expected_dtype)
    wide_nodes = np.zeros(len(nodes), expected_dtype)
    for name in nodes.dtype.names:
        wide_nodes[name] = nodes[name]
    return wide_nodes


def complete_estimators(model: Any, origins: list[OtherVersion]) -> None:
    """Give the parts of a loaded `model` the attributes that later versions have added or renamed.

    Raises:
        UnsupportedModel: a part has changed its meaning, and only the version shows that.
    """
    from tinymlaas.prepare.frameworks.classical.sklearn_export import walk_estimators

    version = next((origin.version for origin in origins if origin.library == SKLEARN), None)
    if version is None:
        return
    for part in walk_estimators(model):
        kind = type(part).__name__
        if kind == "AdaBoostClassifier" and version < _SYMMETRIC_ADABOOST:
            raise UnsupportedModel("AdaBoost's probabilities have changed in scikit-learn 1.3.1")
        attributes = _ADDED_ATTRIBUTES.get(kind, {})
        if kind == "SimpleImputer" and hasattr(part, "statistics_"):
            dtype = vars(part).get("_fit_dtype", part.statistics_.dtype)
            attributes = {"_fit_dtype": dtype, "_fill_dtype": dtype, "keep_empty_features": False}
        state = vars(part)
        renamed = {new: state[old] for old, new in _RENAMED_ATTRIBUTES.items() if old in state}
        state.update(attributes | renamed | state)
