"""Recognises the objects and files of classical libraries, without importing any of them."""

from __future__ import annotations

import importlib.util
import re
from collections.abc import Iterable
from typing import Any

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.text import decode_text, extract_ascii
from tinymlaas.models.zip_formats import is_skops_file
from tinymlaas.system import extras

SKLEARN = "sklearn"
XGBOOST = "xgboost"
LIGHTGBM = "lightgbm"
CATBOOST = "catboost"
# Boosters come first, as their estimators also derive from scikit-learn's.
TITLES = {XGBOOST: "XGBoost", LIGHTGBM: "LightGBM", CATBOOST: "CatBoost", SKLEARN: "scikit-learn"}
PICKLED_PACKAGES = (*TITLES, "imblearn", "numpy", "pandas", "scipy")
"""The packages whose classes and functions an ordinary model consists of."""
CATBOOST_BINARY = b"CBM1"
_MODEL_CLASSES = ("BaseEstimator", "Booster", "CatBoost", "XGBModel", "LGBMModel")
# A pickle of the protocols 2 to 5 begins with the byte 0x80 and that number.
_PICKLE = re.compile(rb"\x80[\x02-\x05]")
_PICKLED_CLASS = re.compile(rb"(sklearn|xgboost|lightgbm|catboost)\.[a-z_]")
_BEGINNINGS = {
    XGBOOST: re.compile(rb'\s*\{(\s*"|L\x07)learner'),  # JSON, and UBJSON without its zeros
    LIGHTGBM: re.compile(rb"\s*tree\s+version="),
    CATBOOST: re.compile(rb'%b|\s*\{\s*"(ctr_data|features_info)"' % CATBOOST_BINARY),
}
_UBJSON_START = b"{L"
_TEXT_BEGINNING_BYTES = 256
_PEEKED_BYTES = 1 << 20


def library_of(model: object) -> str | None:
    """Return the name of the package whose model `model` is; None for any other object."""
    bases = (base for base in type(model).__mro__ if base.__name__ in _MODEL_CLASSES)
    packages = {base.__module__.partition(".")[0] for base in bases}
    return next((package for package in TITLES if package in packages), None)


def is_model(model: object) -> bool:
    """Return whether `model` is an estimator, pipeline or booster of a classical library."""
    return library_of(model) is not None


def library_of_file(data: bytes) -> str | None:
    """Return the package in whose own format `data` is; None for pickles and other files."""
    start = extract_ascii(data[:_TEXT_BEGINNING_BYTES])
    return next((name for name, pattern in _BEGINNINGS.items() if pattern.match(start)), None)


def to_utf8(data: bytes) -> bytes:
    """Return a booster's file as its library reads it: binary as it is, and text in UTF-8."""
    if data.startswith((_UBJSON_START, CATBOOST_BINARY)):
        return data
    return decode_text(data, any_bytes=True).encode()


def pickled_libraries(data: bytes) -> set[str]:
    """Return the packages whose classes a pickle or a compressed joblib file names."""
    return {name.decode() for name in _PICKLED_CLASS.findall(read_pickle(data, _PEEKED_BYTES))}


def read_pickle(data: bytes, max_bytes: int) -> bytes:
    """Return a pickle, or up to `max_bytes` of that in a compressed joblib file; else nothing."""
    start = data if _PICKLE.match(data) else _decompress_beginning(data, max_bytes)
    return start if _PICKLE.match(start) else b""


def is_model_file(data: bytes) -> bool:
    """Return whether `data` looks like a saved model of a classical library."""
    return library_of_file(data) is not None or is_skops_file(data) or bool(pickled_libraries(data))


def require_file_libraries(data: bytes) -> None:
    """Check that the libraries for the file `data` are installed; see `require_libraries`."""
    if is_skops_file(data):
        require_libraries([SKLEARN, "skops"])
    file_library = library_of_file(data)
    require_libraries([file_library] if file_library else sorted(pickled_libraries(data)))


def require_libraries(names: Iterable[str]) -> None:
    """Check that the packages `names` are installed, and those that write ONNX.

    Raises:
        UsageError: one is missing; the message says how to install it.
    """
    for name in (*names, "onnx", "onnxruntime"):
        if importlib.util.find_spec(name) is None:
            extra = extras.extra_for_module(name)
            command = (
                extras.install_command(extra) if extra else f"{extras.installer_command()} {name}"
            )
            raise UsageError(f"reading this model needs {TITLES.get(name, name)}: {command}")


def _decompress_beginning(data: bytes, max_bytes: int) -> bytes:
    """Return the beginning of a file in one of joblib's compressed formats; else nothing."""
    reader: Any
    if data.startswith((b"x", b"\x1f\x8b")):
        import zlib

        reader = zlib.decompressobj(32 + zlib.MAX_WBITS)  # 32: a zlib or a gzip header
        errors = (zlib.error,)
    elif data.startswith(b"BZh"):
        import bz2

        reader, errors = bz2.BZ2Decompressor(), (OSError,)  # type: ignore[assignment]
    # The signatures of the xz format and of the older lzma format follow.
    elif data.startswith((b"\xfd7zXZ", b"]\0\0")):
        import lzma

        reader = lzma.LZMADecompressor(memlimit=256 << 20)
        errors = (lzma.LZMAError,)  # type: ignore[assignment]
    else:
        return b""
    try:
        return bytes(reader.decompress(data[:max_bytes], max_bytes))
    except errors:
        return b""
