"""Turns a fitted scaler of scikit-learn into the keys of features of the kind ``scale``."""

from __future__ import annotations

from typing import Any

from tinymlaas.contract.errors import UsageError

_SCALERS = ("StandardScaler", "MinMaxScaler", "RobustScaler", "MaxAbsScaler")


def read_scaler(scaler: Any) -> dict[str, Any]:
    """Return the keys that compute what ``scaler.transform`` does, and its ``columns``, if named.

    Raises:
        UsageError: it is another kind of object, or is not fitted.
    """
    name = type(scaler).__name__
    # A subclass may transform in its own way.
    if name not in _SCALERS or not type(scaler).__module__.startswith("sklearn."):
        raise UsageError(
            f"features: a {name[:80]} is not a {', '.join(_SCALERS[:-1])} or {_SCALERS[-1]} of "
            "scikit-learn. Give one of these, or compile a Pipeline that ends in the model"
        )
    if not hasattr(scaler, "scale_"):
        raise UsageError(f"features: the {name} is not fitted. Call its fit first")
    # Older versions have no `clip`. `scale_` is None if only the centre is subtracted.
    clips = getattr(scaler, "clip", False)
    keys: dict[str, Any] = {"std": 1.0 if scaler.scale_ is None else scaler.scale_.tolist()}
    if name == "MinMaxScaler":
        keys = {"scale": scaler.scale_.tolist(), "offset": scaler.min_.tolist()}
        keys |= {"clip": [*map(float, scaler.feature_range)]} if clips else {}
    elif name == "MaxAbsScaler" and clips:
        keys["clip"] = [-1.0, 1.0]
    elif name == "StandardScaler" and scaler.with_mean:
        keys["mean"] = scaler.mean_.tolist()
    elif name == "RobustScaler" and scaler.with_centering:
        keys["mean"] = scaler.center_.tolist()
    columns = [*map(str, getattr(scaler, "feature_names_in_", ()))]
    return {"kind": "scale", "columns": columns, **keys}
