"""Defines the description of a detector's raw heads, which the user gives with ``--heads``.

A *raw head* is a detector's last layer without the decoding of its boxes: its numbers are relative
to a cell of a grid, or to an *anchor*, which is a default box.
"""

from __future__ import annotations

import base64
import math
import struct
import zlib
from enum import StrEnum
from typing import Annotated, Any, Literal, Self

from pydantic import BeforeValidator, Field, StrictBool, StrictInt, ValidationInfo, model_validator

from tinymlaas.contract.base import STORED, Model, omittable

MAX_ANCHORS = 1 << 15
"""The most rows of an SSD's table."""
MAX_PACKED_CHARS = 48_000  # the table travels inside the job's order
_MAX_SHARE = 4.0  # an anchor with a larger number is given in pixels
_MIN_ROWS_OF_CORNERS = 12  # fewer rows may ascend by chance
_ROW_BYTES = 16

Anchor = tuple[float, float, float, float]
_Positive = Annotated[float, Field(gt=0, lt=1e6)]
_Count = Annotated[StrictInt, Field(gt=0, le=1 << 16)]
_OutputNames = Annotated[tuple[Annotated[str, Field(max_length=200)], ...], Field(max_length=32)]
_Sizes = Annotated[tuple[_Positive, ...], Field(min_length=2, max_length=16)]


class HeadKind(StrEnum):
    """The families of detectors whose raw heads can be decoded."""

    YOLOV8 = "yolov8"
    YOLOV5 = "yolov5"
    SSD = "ssd"


class Activation(StrEnum):
    """What the decoder must still apply to a head's scores."""

    NONE = "none"
    SIGMOID = "sigmoid"
    SOFTMAX = "softmax"


class ColumnRole(StrEnum):
    """What some adjacent columns of a head are."""

    BOX = "box"
    OBJECTNESS = "objectness"
    SCORES = "scores"


_KEYS_OF_KIND = {
    HeadKind.YOLOV8: ("strides", "bins", "channels"),
    HeadKind.YOLOV5: ("strides", "anchors", "anchors_first", "channels"),
    HeadKind.SSD: ("packed_anchors", "variances", "order", "background"),
}
_REQUIRED_KEYS = {
    HeadKind.YOLOV5: {"anchors": "a list of widths and heights in pixels for each stride"},
    HeadKind.SSD: {
        "packed_anchors": "a centre and a size for each box, in shares of 1",
        "variances": "four numbers, such as [0.1, 0.1, 0.2, 0.2]",
        "order": '"xywh", or "yxhw" as in TensorFlow',
    },
}


class HeadDescription(Model):
    """What the shapes of a detector's raw heads cannot show."""

    kind: HeadKind
    # The number of classes, without a background. By default, the class names count them.
    classes: _Count | None = omittable(None)
    # What an output with boxes and scores has, in order. A number stands for so many other columns.
    columns: Annotated[tuple[ColumnRole | _Count, ...], Field(max_length=8)] = omittable(())
    # What the scores still need. By default, the graph's last operators show that.
    activation: Activation | None = omittable(None)
    # The outputs with the boxes and with the scores, if other outputs have the same shapes.
    box_outputs: _OutputNames = omittable(())
    score_outputs: _OutputNames = omittable(())
    # YOLO: the input's pixels along a cell's side, for each grid. By default, the finest is first.
    strides: Annotated[tuple[_Count, ...], Field(max_length=8)] = omittable(())
    # YOLO: whether the outputs have their channels before or after their cells.
    channels: Literal["first", "last"] | None = omittable(None)
    # YOLOv8: the numbers for each side of a box. One is a distance, and more are a distribution.
    bins: Annotated[StrictInt, Field(gt=0, le=64)] | None = omittable(None)
    # YOLOv5: for each stride, the width and height of each anchor in pixels.
    anchors: Annotated[tuple[_Sizes, ...], Field(max_length=8)] = omittable(())
    # YOLOv5: whether a list of candidates has all cells of one anchor before those of the next.
    anchors_first: StrictBool | None = omittable(None)
    # SSD: its `anchors`, as `pack_anchors` writes them. A list of rows is accepted under that name.
    packed_anchors: Annotated[str, Field(max_length=MAX_PACKED_CHARS)] = omittable("")
    # SSD: the factors of a box's four offsets.
    variances: tuple[_Positive, _Positive, _Positive, _Positive] | None = omittable(None)
    # SSD: the order of the offsets, of the variances, and of an anchor's numbers.
    order: Literal["xywh", "yxhw"] | None = omittable(None)
    # SSD: whether the first score is the background's. By default, that of a softmax is.
    background: StrictBool | None = omittable(None)

    @model_validator(mode="before")
    @classmethod
    def _pack_table(cls, raw_keys: Any) -> Any:
        if not isinstance(raw_keys, dict) or "anchors" not in raw_keys:
            return raw_keys
        keys = dict(raw_keys)
        if hasattr(keys["anchors"], "tolist"):  # an array or a tensor
            keys["anchors"] = keys["anchors"].tolist()
        if keys.get("kind") == HeadKind.SSD:
            keys["packed_anchors"] = pack_anchors(keys.pop("anchors"))
        return keys

    @model_validator(mode="after")
    def _check_keys(self) -> Self:
        stated_keys = self.model_dump(exclude={"kind"}).keys()
        for key in sorted({key for keys in _KEYS_OF_KIND.values() for key in keys} & stated_keys):
            if key not in _KEYS_OF_KIND[self.kind]:
                raise ValueError(f'the kind "{self.kind}" takes no {key}')
        for key, meaning in _REQUIRED_KEYS.get(self.kind, {}).items():
            if key not in stated_keys:
                user_key = key.removeprefix("packed_")
                raise ValueError(f'the kind "{self.kind}" needs {user_key}: {meaning}')
        roles = [column for column in self.columns if isinstance(column, ColumnRole)]
        if self.columns and sorted(roles) != sorted(self.roles):
            raise ValueError(f"columns must have each of {', '.join(self.roles)} once")
        if len(set(self.strides)) < len(self.strides):
            raise ValueError("strides has a number twice")
        if self.activation is Activation.SOFTMAX and self.kind is not HeadKind.SSD:
            raise ValueError(f'the scores of the kind "{self.kind}" take no softmax')
        if self.score_outputs and self.kind is HeadKind.YOLOV5:
            raise ValueError('the kind "yolov5" has its scores in its box_outputs')
        self._check_anchors()
        return self

    def _check_anchors(self) -> None:
        if len(set(map(len, self.anchors))) > 1 or any(len(sizes) % 2 for sizes in self.anchors):
            raise ValueError("anchors needs equally many widths and heights for each stride")
        if self.variances is not None and max(self.variances) > 1:
            raise ValueError("variances are at most 1: for TensorFlow's scale of 10, write 0.1")
        table = unpack_anchors(self.packed_anchors)
        if not all(abs(number) < _MAX_SHARE for anchor in table for number in anchor):
            raise ValueError("anchors are shares of 1: divide pixels by the input's size")
        if len(table) > 1 and all(tuple(anchor[2:]) == (1, 1) for anchor in table):
            raise ValueError(
                "anchors that all have the size 1, as BlazeFace's, have another formula: "
                "export the model with the decoding of its boxes"
            )
        is_ascending = all(anchor[0] < anchor[2] and anchor[1] < anchor[3] for anchor in table)
        has_no_size = any(min(anchor[2:]) <= 0 for anchor in table)
        if has_no_size or (is_ascending and len(table) >= _MIN_ROWS_OF_CORNERS):
            raise ValueError("each anchor must be a centre and a size above 0, and not corners")

    @property
    def roles(self) -> tuple[ColumnRole, ...]:
        """The columns that this kind of head has, in their usual order."""
        if self.kind is HeadKind.YOLOV5:
            return tuple(ColumnRole)
        return ColumnRole.BOX, ColumnRole.SCORES


def _validate_leniently(keys: object, info: ValidationInfo) -> HeadDescription:
    # A message is validated strictly, which after `_pack_table` would take no list for a tuple.
    return HeadDescription.model_validate(keys, extra="ignore" if info.context == STORED else None)


StatedHeads = Annotated[HeadDescription, BeforeValidator(_validate_leniently)]
"""The type of a message's field that holds a description."""


def pack_anchors(rows: Any) -> str:
    """Return a table of anchors as little-endian float32 by columns, with zlib, in Base64.

    Anchors lie on grids, so thousands of them take a few kilobytes.

    Raises:
        ValueError: `rows` are no such table, or too many.
    """
    if not isinstance(rows, list | tuple) or not 0 < len(rows) <= MAX_ANCHORS:
        raise ValueError(f"anchors must be a list of 1 to {MAX_ANCHORS:,} rows")
    try:
        numbers = [number for column in zip(*rows, strict=True) for number in column]
        data = struct.pack(f"<{4 * len(rows)}f", *numbers)
    except (TypeError, ValueError, OverflowError, struct.error):
        raise ValueError("each row of anchors must have four numbers") from None
    text = base64.b64encode(zlib.compress(data, 9)).decode()
    if len(text) > MAX_PACKED_CHARS:
        raise ValueError(
            f"the anchors are too irregular: they take {len(text):,} characters when compressed, "
            f"and the limit is {MAX_PACKED_CHARS:,}"
        )
    return text


def unpack_anchors(text: str) -> list[Anchor]:
    """Return the table that `pack_anchors` has written. Raises ValueError if it is damaged."""
    if not text:
        return []
    decompressor = zlib.decompressobj()
    try:
        data = decompressor.decompress(base64.b64decode(text), MAX_ANCHORS * _ROW_BYTES + 1)
    except zlib.error:
        data = b""
    if not data or not decompressor.eof or len(data) % _ROW_BYTES:
        raise ValueError("the packed anchors are damaged")
    count = len(data) // _ROW_BYTES
    numbers = struct.unpack(f"<{4 * count}f", data)
    if not all(map(math.isfinite, numbers)):
        raise ValueError("an anchor has a number that is not finite")
    columns = (numbers[first : first + count] for first in range(0, 4 * count, count))
    return list(zip(*columns, strict=True))
