"""Packs a layer's arrays and numbers unchanged, for kernels that need no special layout."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from tinymlaas.compiler.layers import LutLayer
from tinymlaas.compiler.layers.steps import Value
from tinymlaas.compiler.layers.trained import field_at
from tinymlaas.compiler.packers.registry import CannotPack, packer
from tinymlaas.models.arrays import Array


@packer("array/1")
def pack_array(owner: object, *, path: str, count: int) -> dict[str, Array]:
    """Pack the array field `path` of `owner`. A single value is repeated `count` times."""
    values = np.asarray(field_at(owner, path))
    return {"values": values if values.size == count else np.resize(values, count)}


@packer("scalars/1")
def pack_scalars(owner: object, *, paths: Sequence[str], dtype: str) -> dict[str, Array]:
    """Pack the numeric fields of `owner` that `paths` name into one array of `dtype`."""
    return {"values": np.array([field_at(owner, path) for path in paths], dtype)}


@packer("fill-byte/1")
def pack_fill_byte(value: Value) -> dict[str, Array]:
    """Pack the byte that fills a state tensor initially; raise CannotPack if its bytes differ."""
    content = np.frombuffer(np.asarray(value.initial).tobytes(), np.uint8)
    if (content != content[0]).any():
        raise CannotPack("the module can only fill it with one byte at the start")
    return {"values": content[:1]}


@packer("is-identity/1")
def pack_is_identity(layer: LutLayer) -> dict[str, Array]:
    """Pack a flag that says whether a lookup table maps each value to itself."""
    return {"identity": np.array([(layer.table == np.arange(-128, 128)).all()], np.uint8)}
