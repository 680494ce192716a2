"""Parses ``--box-layout``, whose words settle what a detector's outputs leave open."""

from __future__ import annotations

import re
from dataclasses import astuple, dataclass
from enum import StrEnum


class BoxOrder(StrEnum):
    """The orders in which detectors write a box."""

    CENTRE_AND_SIZE = "xywh"
    CORNERS = "xyxy"
    CORNERS_Y_FIRST = "yxyx"


class CoordinateUnit(StrEnum):
    """What a detector's coordinates count: pixels of its input, or shares of it from 0 to 1."""

    PIXELS = "pixels"
    SHARES = "shares"


class ScoreKind(StrEnum):
    """What a candidate has besides its box.

    classes: a score for each class. objectness: before these, one that multiplies them.
    background: before these, one that no object has. numbered: one score, and its class's number.
    """

    CLASSES = "classes"
    OBJECTNESS = "objectness"
    BACKGROUND = "background"
    NUMBERED = "numbered"


class ScoreUnit(StrEnum):
    """Says that the scores run from 0 to 100, and not to 1."""

    PERCENT = "percent"


class ChannelPlace(StrEnum):
    """Whether an output's axis of coordinates and scores is its first or its last."""

    FIRST = "channels-first"
    LAST = "channels-last"


class AnchorState(StrEnum):
    """Says that the model applies its anchors itself, where its boxes do not show that."""

    DECODED = "decoded"


class ExtraColumns(StrEnum):
    """Says that only as many scores are those of classes as there are class names."""

    EXTRAS = "extras"


_KINDS = {
    "order": BoxOrder,
    "unit": CoordinateUnit,
    "scores": ScoreKind,
    "score_unit": ScoreUnit,
    "channels": ChannelPlace,
    "anchors": AnchorState,
    "extras": ExtraColumns,
}
_PRESETS = {
    "yolov5": "xywh,objectness",
    "yolov8": "xywh,classes",
    "yolo11": "xywh,classes",
}


@dataclass(frozen=True)
class StatedLayout:
    """What the user has said about a detector's layout; None where nothing was said."""

    order: BoxOrder | None = None
    unit: CoordinateUnit | None = None
    scores: ScoreKind | None = None
    score_unit: ScoreUnit | None = None
    channels: ChannelPlace | None = None
    anchors: AnchorState | None = None
    extras: ExtraColumns | None = None

    @staticmethod
    def parse(text: str | None) -> StatedLayout:
        """Read words such as ``xywh,objectness``. Raises ValueError with advice."""
        words = re.findall(r"[^\s,]+", (text or "").lower().replace("_", "-"))
        unused_words = {part for word in words for part in _PRESETS.get(word, word).split(",")}
        fields = {}
        for name, kind in _KINDS.items():
            members = [member for member in kind if member.value in unused_words]
            if len(members) > 1:
                raise ValueError(f"give only one of {' and '.join(members)}")
            if members:
                fields[name] = members[0]
                unused_words.remove(members[0].value)
        if unused_words:
            word_lists = [[member.value for member in kind] for kind in _KINDS.values()]
            choices = "; ".join(", ".join(names) for names in (*word_lists, list(_PRESETS)))
            raise ValueError(f"write words as in xywh,objectness; they are {choices}")
        return StatedLayout(**fields)  # type: ignore[arg-type]

    @property
    def text(self) -> str:
        """The words, in their usual order and between commas."""
        return ",".join(filter(None, astuple(self)))


def parse_box_layout(value: object) -> str | None:
    """Return the words of ``--box-layout`` in one spelling; None if there are none."""
    words = value if isinstance(value, list | tuple) and value else [value]
    return StatedLayout.parse(",".join(map(str, words))).text or None
