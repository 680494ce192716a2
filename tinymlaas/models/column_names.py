"""Keeps the names of a table's columns in the name of the input that takes its rows.

An input's name reaches every converted, quantised and compiled form of a model, and its manifest.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Sequence

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.quoting import quote_argument
from tinymlaas.contract.requests.option_parsers import write_columns
from tinymlaas.contract.tensors import TensorSpec

_MAX_NAME_CHARS = 16_000
# The number of columns that an error message lists.
_LISTED = 12


def join_names(columns: Sequence[str]) -> str:
    """Return the name of an input with these `columns`; empty if they are too many to keep."""
    name = ",".join(re.sub(r"[,\s]+", " ", column).strip() for column in columns)
    return name if len(columns) > 1 and len(name) <= _MAX_NAME_CHARS else ""


def split_name(spec: TensorSpec) -> tuple[str, ...]:
    """Return the names of the columns of an input; nothing if its name does not list them."""
    names = tuple(spec.name.split(","))
    return names if len(names) == spec.size > 1 else ()


def find_wanted(inputs: Sequence[TensorSpec]) -> tuple[str, ...]:
    """Return the columns that a model takes by name: those of its input, or its single values."""
    if len(inputs) == 1:
        return split_name(inputs[0])
    return tuple(spec.name for spec in inputs) if all(spec.size == 1 for spec in inputs) else ()


def to_key(heading: str) -> str:
    """Return a heading without the separators that LightGBM, skl2onnx or `join_names` change.

    It is NFKC-normalised as a text file's cells are, so that ``m/s²`` finds its own column.
    """
    return re.sub(r"[\W_]+", "_", unicodedata.normalize("NFKC", heading)).strip("_").casefold()


def check_same_order(columns: Sequence[str], expected: Sequence[str], name: str, of: str) -> None:
    """Refuse the table `name` if it has the `expected` columns `of` another in a different order.

    Both would be read by position, and nothing shows which order the model was trained on.

    Raises:
        UsageError: it has.
    """
    column_keys, expected_keys = ([*map(to_key, names)] for names in (columns, expected))
    if column_keys != expected_keys and sorted(column_keys) == sorted(expected_keys):
        column_list = write_columns(column[:40] for column in expected[:_LISTED])
        column_list += ",…" if expected[_LISTED:] else ""
        raise UsageError(
            f"{name}: has the columns of {of} in another order: name them in the model's order, "
            f"as in --columns {quote_argument(column_list)}"
        )
