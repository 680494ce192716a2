"""Reads the description of a detector's raw heads that ``--heads`` gives."""

from __future__ import annotations

from collections.abc import Mapping
from os import PathLike
from pathlib import Path
from typing import Any

from pydantic import ValidationError

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.models.head_description import HeadDescription
from tinymlaas.contract.toml_text import NotToml, load_toml
from tinymlaas.contract.wire import format_error
from tinymlaas.system.inputs import read_input

MAX_BYTES = 4 << 20  # Python prints the longest table of anchors in up to 3.3 MB


def read_head_description(
    source: HeadDescription | Mapping[str, Any] | str | PathLike[str] | bytes,
) -> HeadDescription:
    """Parse a description from a TOML file, its bytes, or a mapping.

    Raises:
        UsageError: the file cannot be read, or a key is wrong; says which.
    """
    if isinstance(source, HeadDescription):
        return source
    name = "heads"
    if isinstance(source, str | PathLike):
        name = Path(source).name
        source = read_input(Path(source), "heads", MAX_BYTES)
    if isinstance(source, bytes) and len(source) > MAX_BYTES:
        raise UsageError(
            f"{name} is larger than the limit of {MAX_BYTES:,} bytes. Check that it is the right "
            "file"
        )
    try:
        keys = load_toml(source) if isinstance(source, bytes) else source
        return HeadDescription.model_validate(dict(keys) if isinstance(keys, Mapping) else keys)
    except NotToml as error:
        raise UsageError(f"{name} is not TOML: {error}. Correct the file") from None
    except ValidationError as error:
        raise UsageError(f"{name}: {format_error(error)}") from None
