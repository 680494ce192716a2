"""Defines ``weights-layout.json``: how to make the constants of an updatable module.

It is stored with the module, so that later versions can encode new weights for the same code.
"""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Field, JsonValue

from tinymlaas.contract.base import Model

LAYOUT_FILE = "weights-layout.json"
CONSTANTS_FILE = "weights.bin"
CONSTANTS_ALIGNMENT = 16
MAX_CONSTANTS_BYTES = 1 << 31
_Bytes = Annotated[int, Field(ge=0, le=MAX_CONSTANTS_BYTES)]


class LayerSignature(Model):
    """What the code assumes of one layer: another model must have the same `fields`.

    `place` is ``l3`` for the fourth layer, and ``l3_l0`` for the first in its body if it is a loop.
    The fields named in `trained` may change, but for their shapes and types.
    """

    place: str
    kind: str
    trained: tuple[str, ...] = ()
    fields: dict[str, str]


class StoredArray(Model):
    """An array of `count` little-endian elements, at `offset` bytes in the constants."""

    offset: _Bytes
    dtype: str
    count: _Bytes


class PackedArrays(Model):
    """The `arrays` that `packer` makes of the layer or tensor at `place`.

    A tensor's place is ``t5``, or ``l3_t5`` in a loop's body.
    """

    place: str
    packer: str
    parameters: dict[str, JsonValue] = {}
    arrays: dict[str, StoredArray]


class WeightsLayout(Model):
    """The architecture that an updatable module's code is for, and where its constants lie.

    `options` are those of the compiler that decide which layers a model becomes. `interface`
    describes the inputs and outputs, and `size` is the bytes of all constants.
    """

    version: Literal[1] = 1
    options: dict[str, str] = {}
    interface: dict[str, str]
    layers: tuple[LayerSignature, ...]
    packed: tuple[PackedArrays, ...]
    size: _Bytes
