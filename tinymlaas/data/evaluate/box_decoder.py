"""Decodes a module's outputs into boxes, with the very results of its C function ``NAME_boxes``.

Both compute in float32. They compare boxes in the steps of a quantised output, in which the areas
of int8 boxes are exact, and convert only the winners to pixels.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from math import isnan

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.models.box_layout import (
    DEFAULT_MAX_BOXES,
    DEFAULT_MAX_IOU,
    DEFAULT_MIN_SCORE,
    BoxLayout,
    DetectedBox,
)
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.data.evaluate import objects
from tinymlaas.data.evaluate.objects import Objects
from tinymlaas.data.evaluate.truth import Array

# From the box by which `objects` compares peaks to the peak's own cell.
# That box reaches two cells to each side of the cell's top left corner.
_TO_CELL = np.array([2, 2, -1, -1], np.float32)


@dataclass(frozen=True)
class BoxLimits:
    """The arguments of ``NAME_boxes``.

    Attributes:
        min_score: The least score of a box.
        max_iou: The most that it may overlap a better box of its class.
        max_boxes: The room for boxes.
    """

    min_score: float = DEFAULT_MIN_SCORE
    max_iou: float = DEFAULT_MAX_IOU
    max_boxes: int = DEFAULT_MAX_BOXES

    @staticmethod
    def of(min_score: float | None, max_iou: float | None, max_boxes: int | None) -> BoxLimits:
        """Return a user's limits, where None means the default. Raises UsageError if invalid."""
        for name, share in (("min_score", min_score), ("max_iou", max_iou)):
            if share is not None and (isnan(share) or not 0 <= share <= 1):
                raise UsageError(f"`{name}` must be a number from 0 to 1, not {share}")
        if max_boxes is not None and max_boxes < 1:
            raise UsageError(f"`max_boxes` must be at least 1, not {max_boxes}")
        return BoxLimits(
            DEFAULT_MIN_SCORE if min_score is None else min_score,
            DEFAULT_MAX_IOU if max_iou is None else max_iou,
            max_boxes or DEFAULT_MAX_BOXES,
        )


@dataclass(frozen=True)
class BoxDecoder:
    """Finds the objects in a module's outputs, which have these `specs` and this `layout`."""

    layout: BoxLayout
    specs: Sequence[TensorSpec]
    class_names: Sequence[str] = ()

    @np.errstate(all="ignore")  # NaN and infinity have defined results
    def decode(self, outputs: Sequence[Array], limits: BoxLimits) -> tuple[DetectedBox, ...]:
        """Return the objects, best first, in the `outputs` of one inference as they are stored."""
        layout = self.layout
        steps = [_to_steps(values, spec) for values, spec in zip(outputs, self.specs, strict=True)]
        scales = [np.float32(s.quantization.scale if s.quantization else 1) for s in self.specs]
        min_score = np.float32(limits.min_score)
        # Raw heads give real corners, and other outputs give them in their own steps.
        box_scale = np.float32(1) if layout.heads else scales[layout.main_output]
        # A detector either lists candidate boxes, or gives a grid whose peaks are objects.
        if layout.grid is None:
            real = [values * scale for values, scale in zip(steps, scales, strict=True)]
            candidates = objects.read_candidates(
                real, layout, float(min_score), steps[layout.main_output]
            )
            winners = _select(candidates, min_score, limits.max_iou, limits.max_boxes)
            corners = winners.boxes[0] * box_scale
        else:
            peaks = objects.list_peaks(objects.read_maps(steps[layout.main_output], layout))
            classes = peaks.classes + layout.first_class
            candidates = Objects(peaks.boxes, peaks.scores * box_scale, classes)
            winners = _select(candidates, min_score, objects.NEIGHBOURS, limits.max_boxes)
            corners = winners.boxes[0] + _TO_CELL
        # `scale` and `offset` are (x, y) tuples, so twice each covers both corners.
        corners = corners * np.array(layout.scale * 2, np.float32)
        corners += np.array(layout.offset * 2, np.float32)
        assert winners.candidate_indices is not None  # noqa: S101 - for the type checker
        # A grid has a candidate for each class in each cell.
        rows = winners.candidate_indices[0] % layout.candidates
        columns = (corners, winners.scores[0], winners.classes[0], rows)
        return tuple(
            DetectedBox(
                left=left,
                top=top,
                right=right,
                bottom=bottom,
                score=score,
                class_id=class_id,
                name=self.class_names[class_id] if class_id < len(self.class_names) else "",
                row=row,
            )
            for (left, top, right, bottom), score, class_id, row in zip(
                *(column.tolist() for column in columns), strict=True
            )
            if score > 0
        )


def _to_steps(values: Array, spec: TensorSpec) -> Array:
    """Return an output less its zero point as float32, as a batch of one sample."""
    steps = np.asarray(values).reshape(1, -1).astype(np.float32)
    return steps - np.float32(spec.quantization.zero_point if spec.quantization else 0)


def _select(candidates: Objects, min_score: np.float32, max_iou: float, room: int) -> Objects:
    """Return the best of one sample's `candidates` that reach `min_score`, without duplicates."""
    scores = np.where(candidates.scores >= min_score, candidates.scores, 0)
    candidate_indices = np.flatnonzero(scores[0]) if scores.any() else np.zeros(1, np.int64)
    passing = Objects(
        candidates.boxes[:, candidate_indices],
        scores[:, candidate_indices],
        candidates.classes[:, candidate_indices],
        candidate_indices[None],
    )
    return objects.suppress(passing, max_iou, room)
