"""Loads the files of classical libraries. A pickle runs code, so this belongs in the sandbox."""

from __future__ import annotations

import importlib.util
import io
import json
import pickle
import re
import sys
import tempfile
import warnings
from dataclasses import replace
from pathlib import Path
from typing import Any

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import InvalidModel, Rejection, UsageError
from tinymlaas.models import classical_libraries
from tinymlaas.models.library_output import first_line, suppress_output
from tinymlaas.models.zip_formats import is_skops_file
from tinymlaas.prepare.frameworks.classical import old_pickles
from tinymlaas.prepare.frameworks.classical.scalers import read_scaler
from tinymlaas.prepare.frameworks.conversion import Conversion, UserSamples

# The last line of a whole file; LightGBM's src/boosting/gbdt_model_text.cpp and its Python package.
_LIGHTGBM_END = re.compile(r"end of (parameters|parser)|pandas_categorical:(null|\[.*\])")
_TREE_SIZES = re.compile(r"^tree_sizes=(.*)\n", re.MULTILINE)
# XGBoost writes the keys of a model in alphabetical order, and "version" is the last.
_UBJSON_END = re.compile(rb"\x07version\[.{0,48}\}\s*\Z", re.DOTALL)
_INCOMPLETE = "is an incomplete {} model: copy or save it again"
_UNKNOWN_CAUSE = (
    "It is damaged, needs your own code, or is from another version of its library. Where it "
    "loads, pass the fitted object to tinymlaas.compile, or write a booster with save_model"
)
_OWN_CODE = "if it needs your own code, pass the fitted object to tinymlaas.compile where it loads"


def convert_file(data: bytes, name: str, samples: UserSamples) -> Conversion:
    """Load a saved model, which may run code, and convert it; see `convert.convert_model`."""
    from tinymlaas.prepare.frameworks.classical.convert import convert_model  # it imports NumPy

    origins = old_pickles.find_other_versions(data)
    is_loaded = False
    try:
        # A library's warning of another version is replaced by the note below.
        with warnings.catch_warnings(action="ignore"), suppress_output():
            model = _load_file(data, origins)
        is_loaded = True
        old_pickles.complete_estimators(model, origins)
        conversion = convert_model(model, samples)
    except Rejection as error:
        # Another version cannot be why a file holds no model, or one that is not fitted.
        suspects = origins if is_loaded and not isinstance(error, UsageError) else []
        reasons = (*error.reasons, *(origin.advise() for origin in suspects))
        raise type(error)(*(f"{name}: {reason}" for reason in reasons)) from None
    notes = (Code.SAVED_BY_OTHER_VERSION(saved_by=x.title, installed=x.installed) for x in origins)
    return replace(
        conversion, notes=(*conversion.notes, *notes), is_reusable=not _holds_users_code(model)
    )


def read_scaler_file(data: bytes, name: str) -> str:
    """Load a saved scaler, which may run code, and return the keys of `read_scaler` as JSON."""
    try:
        with warnings.catch_warnings(action="ignore"), suppress_output():
            scaler = _unpickle(data)
    except Exception as error:  # a pickle can raise anything
        raise UsageError(
            f"features: {name} cannot be loaded ({first_line(error)}). Where it loads, write its "
            'numbers into a TOML file with kind = "scale"'
        ) from None
    return json.dumps(read_scaler(scaler))


class _PackageLister(pickle.Pickler):
    """Collects the `packages` of all classes and functions that an object refers to."""

    def __init__(self) -> None:
        super().__init__(io.BytesIO())
        self.packages: set[str] = set()

    def reducer_override(self, obj: Any) -> Any:
        if callable(obj) and (module := getattr(obj, "__module__", None)):
            self.packages.add(module.partition(".")[0])
        return NotImplemented


def _holds_users_code(model: Any) -> bool:
    """Return whether `model` may use a class or function from outside the usual libraries."""
    lister = _PackageLister()
    try:
        lister.dump(model)
    except Exception:  # a user's class can raise anything
        return True
    return not lister.packages <= {*classical_libraries.PICKLED_PACKAGES, *sys.stdlib_module_names}


def _load_file(data: bytes, origins: list[old_pickles.OtherVersion]) -> Any:
    """Return the model in a pickle, a file of joblib or skops, or a file in a booster's own format.

    `origins` are the versions that have saved it, if they are not the installed ones.

    Raises:
        InvalidModel: it cannot be loaded, or holds no model.
    """
    loaders = {
        classical_libraries.XGBOOST: _load_xgboost,
        classical_libraries.LIGHTGBM: _load_lightgbm,
        classical_libraries.CATBOOST: _load_catboost,
    }
    library = classical_libraries.library_of_file(data)
    try:
        if library:
            model = loaders[library](classical_libraries.to_utf8(data))
        else:
            with old_pickles.accept_old_names(origins):
                model = _unpickle(data)
    except InvalidModel:
        raise
    except Exception as error:  # a pickle can raise anything
        # Python adds the path of a module that lacks a class.
        cause = re.sub(r" from '.*'>", ">", first_line(error))
        if not origins:
            raise InvalidModel(f"cannot be loaded ({cause}). {_UNKNOWN_CAUSE}") from None
        advice = (origin.advise() for origin in origins)
        raise InvalidModel(f"cannot be loaded ({cause})", *advice, _OWN_CODE) from None
    if not classical_libraries.is_model(model):
        raise InvalidModel(
            f"holds a {type(model).__name__}, not a model: save the fitted estimator or pipeline "
            "alone, as in joblib.dump(model, 'model.joblib')"
        )
    return model


def _unpickle(data: bytes) -> Any:
    if is_skops_file(data):
        import skops.io

        # Even scikit-learn's own models have types that skops does not trust by default. So all
        # are allowed, and the file is treated as a pickle.
        return skops.io.loads(data, trusted=skops.io.get_untrusted_types(data=data))
    if importlib.util.find_spec("joblib") is None:
        return pickle.loads(data)  # noqa: S301 - see the module's docstring
    import joblib

    return joblib.load(io.BytesIO(data))


def _load_xgboost(data: bytes) -> Any:
    """Load the file as the estimator that saved it, whose ``predict`` differs from a booster's."""
    import xgboost

    # "{L" begins XGBoost's binary format, UBJSON.
    if data.startswith(b"{L") and not _UBJSON_END.search(data[-128:]):
        raise InvalidModel(_INCOMPLETE.format("XGBoost"))  # its reader may not end on such a file
    booster = xgboost.Booster({"nthread": 1}, model_file=bytearray(data))
    saved_by = booster.attr("scikit_learn")
    if saved_by is None or importlib.util.find_spec("sklearn") is None:
        return booster
    kinds = {"classifier": xgboost.XGBClassifier, "regressor": xgboost.XGBRegressor}
    kind = next(
        (estimator_class for name, estimator_class in kinds.items() if name in saved_by), None
    )
    if kind is None:
        return booster
    model = kind(n_jobs=1)
    model.load_model(bytearray(data))
    # XGBoost 1 saved the value that stands for a missing one, but later releases do not load it.
    if (missing := json.loads(saved_by).get("missing")) is not None:
        model.missing = missing
    return model


def _load_lightgbm(data: bytes) -> Any:
    import lightgbm

    text = data.decode()
    text = re.sub(r"\r\n?", "\n", text.replace("\r\r\n", "\n")).strip() + "\n"
    sizes = _TREE_SIZES.search(text)
    lacks_trees = sizes is not None and len(sizes[1].split()) != text.count("\nTree=")
    if lacks_trees or not _LIGHTGBM_END.fullmatch(text[:-1].rpartition("\n")[2]):
        raise InvalidModel(_INCOMPLETE.format("LightGBM"))
    # With these counts of bytes it reads trees on threads, where any error aborts the process.
    return lightgbm.Booster(model_str=_TREE_SIZES.sub("", text, count=1))


def _load_catboost(data: bytes) -> Any:
    import catboost

    form = "cbm" if data.startswith(classical_libraries.CATBOOST_BINARY) else "json"
    if form == "json":
        try:  # CatBoost would load the trees that are there
            json.loads(data.decode(errors="replace"), strict=False)
        except ValueError:
            raise InvalidModel(_INCOMPLETE.format("CatBoost")) from None
    with tempfile.TemporaryDirectory() as folder:
        (path := Path(folder, "model")).write_bytes(data)
        model = catboost.CatBoost().load_model(str(path), form)
        loss = model.get_all_params().get("loss_function", "")
        if any(word in loss for word in ("Logloss", "CrossEntropy", "MultiClass")):
            return catboost.CatBoostClassifier().load_model(str(path), form)
        ranks = any(word in loss for word in ("Rank", "Pair", "Query", "Lambda"))
        return model if ranks else catboost.CatBoostRegressor().load_model(str(path), form)
