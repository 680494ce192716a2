"""Stores a model's text categories and unused columns in its file.

The model's numeric input does not show them. They are embedded as metadata, like class names, and
are later copied into the module's record.
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence

from tinymlaas.contract.errors import InvalidModel
from tinymlaas.contract.module.input_columns import InputColumn
from tinymlaas.models.class_names import JSON_STRING

_MARK = "columns by tinymlaas: "
_MARKED = re.compile(rb"%b(%b)" % (_MARK.encode(), JSON_STRING))


def encode_columns(columns: Sequence[InputColumn]) -> str:
    """Return the text that embeds `columns` in a model file; empty if there are none."""
    columns_json = json.dumps([column.model_dump(mode="json") for column in columns])
    return _MARK + json.dumps(columns_json) if columns else ""


def read_embedded(data: bytes) -> tuple[InputColumn, ...]:
    """Return the text columns and unused columns that a model file's metadata lists, if any.

    Raises:
        InvalidModel: the mark is damaged.
    """
    mark = _MARKED.search(data)
    try:
        records = json.loads(json.loads(mark[1])) if mark else ()
        return tuple(InputColumn.model_validate(record, extra="ignore") for record in records)
    except (ValueError, TypeError, RecursionError):
        raise InvalidModel(
            "the model's list of columns is damaged in the file's metadata: convert the original "
            "model again"
        ) from None
