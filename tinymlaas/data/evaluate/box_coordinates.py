"""Finds the order and the unit of a detector's four coordinates, from their values.

The values need show no object: those of generated inputs are enough for trained detectors.
*Anchors* are the default boxes of which a raw output gives only offsets. Coordinates in *shares*
are fractions of the input's size. The thresholds in this file are heuristics.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from tinymlaas.contract.models.box_layout import BoxLayout
from tinymlaas.contract.models.box_words import AnchorState, BoxOrder, CoordinateUnit
from tinymlaas.data.evaluate.box_clues import Doubt, LayoutClues
from tinymlaas.data.evaluate.meanings import Array
from tinymlaas.data.evaluate.objects import MAX_SHARE, to_corners

MIN_CANDIDATES = 12
"""Fewer candidates show no order."""
_MAX_CELL_DISTANCE = 16  # YOLOv8's head predicts distances of up to so many cells
_MIN_EXTENT = 0.1  # smaller coordinates show no unit
_MIN_CORRELATION = 0.9  # of the two corners of a box along an axis
# Reasons for doubts, as the user reads them.
_NEEDS_ANCHORS = "its coordinates are offsets that still need anchors"
_ANCHORS_OPEN = "that its boxes need no anchors, since they do not follow its cells"


class Coordinates(NamedTuple):
    """The likeliest `order` of the coordinates, whether they are `in_shares`, and the `doubts`.

    With `follows_cells`, the boxes keep to their own places in all samples and cover the input.
    With `assumes_order`, only a convention says that they are corners with x first.
    """

    order: BoxOrder
    in_shares: bool
    doubts: tuple[Doubt, ...]
    follows_cells: bool
    assumes_order: bool

    @property
    def may_need_anchors(self) -> bool:
        """Whether they are, or may be, offsets from each candidate's own place."""
        return any(doubt.reason in (_NEEDS_ANCHORS, _ANCHORS_OPEN) for doubt in self.doubts)


class CoordinateReader:
    """Reads the coordinates of one output."""

    def __init__(self, boxes: Array, layout: BoxLayout, clues: LayoutClues) -> None:
        """`boxes` has the shape (samples, candidates, 4). `layout` says where the scores are."""
        self._boxes = boxes
        self._layout = layout
        self._clues = clues
        # A model that selects its boxes fills the unused rows with zeros.
        self._used_boxes = boxes[boxes.any(axis=-1)]
        self._anchors_per_cell = clues.count_anchors(layout.candidates)
        self._doubts: list[Doubt] = []
        self._assumes_order = False

    def read(self) -> Coordinates:
        """Return what the values and the user's words say of the coordinates."""
        order = self._find_order()
        in_shares = self._find_unit() is CoordinateUnit.SHARES
        follows_cells = self._follows_cells(order)
        if self._clues.stated.anchors is None and not self._clues.graph.has_detection_operator:
            self._check_for_anchors(order, follows_cells=follows_cells)
        return Coordinates(
            order, in_shares, tuple(self._doubts), follows_cells, self._assumes_order
        )

    def _share_of_corners(self) -> float:
        """Return the share of the boxes whose last two numbers are at least their first two."""
        boxes = self._used_boxes
        return float((boxes[:, 2:] >= boxes[:, :2]).all(axis=1).mean()) if len(boxes) else 1.0

    def _find_order(self) -> BoxOrder:
        """Return what the four coordinates mean: corners, or a centre and a size.

        Corners ascend in nearly all boxes. A centre and a size do so only by chance.
        """
        if self._clues.stated.order is not None:
            return self._clues.stated.order
        if self._clues.graph.has_detection_operator:
            return BoxOrder.CORNERS_Y_FIRST
        ascending_share = self._share_of_corners()
        if not len(self._used_boxes) or self._fit_both_orders(ascending_share):
            self._doubts.append(Doubt("how its boxes are written", tuple(BoxOrder)))
            return BoxOrder.CENTRE_AND_SIZE if len(self._used_boxes) else BoxOrder.CORNERS
        if ascending_share <= 0.9:
            return BoxOrder.CENTRE_AND_SIZE
        if self._follows_cells(BoxOrder.CORNERS):
            # Cells are listed row by row, so x changes more often than y.
            centres = self._centres(BoxOrder.CORNERS).mean(axis=0)
            first_travel, second_travel = np.abs(np.diff(centres, axis=0)).sum(axis=0) / np.ptp(
                centres, axis=0
            )
            if max(first_travel, second_travel) > 1.5 * min(first_travel, second_travel):
                return (
                    BoxOrder.CORNERS if first_travel > second_travel else BoxOrder.CORNERS_Y_FIRST
                )
        # Exporters that join corners and scores in a row put x first. Others differ.
        if self._layout.scores.output != self._layout.main_output:
            question = "whether its corners begin with x or y"
            self._doubts.append(Doubt(question, (BoxOrder.CORNERS, BoxOrder.CORNERS_Y_FIRST)))
        self._assumes_order = True
        return BoxOrder.CORNERS

    def _fit_both_orders(self, ascending_share: float) -> bool:
        """Return whether the coordinates may be corners as well as a centre and a size."""
        firsts = self._used_boxes[:, :2]
        lasts = self._used_boxes[:, 2:]
        if ascending_share <= 0.9:
            # The corners of an untrained head need not ascend. But they move together, whereas a
            # size does not grow with its centre.
            if len(firsts) < MIN_CANDIDATES or not np.ptp(self._used_boxes, axis=0).all():
                return False
            correlations = np.diagonal(np.corrcoef(firsts.T, lasts.T), offset=2)
            return bool(correlations.min() > _MIN_CORRELATION)
        if ascending_share <= 0.99:
            return True
        if self._clues.graph.lacks_objectness and self._layout.class_numbers is not None:
            return False  # Ultralytics's models that select their boxes write corners
        # Sizes that fill the picture exceed every centre, and not only their own.
        chances = [
            np.searchsorted(np.sort(firsts[:, axis]), lasts[:, axis], "right").mean() / len(firsts)
            for axis in range(2)
        ]
        may_be_centres = (firsts >= 0).all(axis=1).mean() > 0.9
        return bool(may_be_centres and np.prod(chances) > 0.9)

    def _find_unit(self) -> CoordinateUnit:
        """Return whether the coordinates are shares or pixels, judged by their size."""
        if self._clues.stated.unit is not None:
            return self._clues.stated.unit
        if self._clues.graph.has_detection_operator:
            return CoordinateUnit.SHARES
        if self._clues.graph.lacks_objectness and self._is_centred_in_shares():
            return CoordinateUnit.SHARES
        extent = self._extent()
        is_few_pixels = MAX_SHARE < extent < min(self._clues.graph.image or (0,)) / 4
        # An untrained head's sizes may be many times the picture, while its centres stay inside.
        has_small_centres = extent > MAX_SHARE >= np.percentile(abs(self._used_boxes[:, :2]), 95)
        if is_few_pixels or has_small_centres or extent < _MIN_EXTENT:
            self._doubts.append(Doubt("the unit of its coordinates", tuple(CoordinateUnit)))
        return CoordinateUnit.SHARES if extent <= MAX_SHARE else CoordinateUnit.PIXELS

    def _is_centred_in_shares(self) -> bool:
        """Return whether boxes that Ultralytics's head has decoded lie around the point (½, ½).

        It has a centre for every cell of the picture, so their median shows the unit even if a
        briefly trained model gives some boxes of many times the picture's size.
        """
        if self._layout.class_numbers is not None or not len(self._used_boxes):
            return False
        return bool((abs(np.median(self._used_boxes[:, :2], axis=0) - 0.5) < 0.25).all())

    def _extent(self) -> float:
        """Return the size of the largest coordinates, without outliers."""
        return float(np.percentile(self._used_boxes, 95)) if len(self._used_boxes) else 0.0

    def _centres(self, order: BoxOrder) -> Array:
        corners = to_corners(self._boxes, order)
        return np.asarray(corners[..., :2] + corners[..., 2:]) / 2

    def _follows_cells(self, order: BoxOrder) -> bool:
        """Return whether each box stays near its own place, close to that of the next one."""
        if self._layout.candidates < MIN_CANDIDATES:
            return False
        centres = self._centres(order)
        mean_centres = centres.mean(axis=0)
        # `spread` is how far the candidates lie apart, and `moves` the step from one to the next.
        spread = mean_centres.std(axis=0)
        moves = np.median(np.abs(np.diff(mean_centres, axis=0)), axis=0)
        is_in_shares = self._clues.graph.lacks_objectness and self._is_centred_in_shares()
        side = 1 if is_in_shares else self._extent()  # huge boxes would overstate the picture
        is_steady = spread.min() > max(centres.std(axis=0).mean(), 0.1 * side)
        return bool(is_steady and (moves < 0.3 * spread).any())

    def _check_for_anchors(self, order: BoxOrder, *, follows_cells: bool) -> None:
        """Add a doubt if the coordinates are, or may be, relative to each candidate's own place."""
        if not len(self._used_boxes):
            return
        if not self._are_boxes(order):
            reason = _NEEDS_ANCHORS
            if self._are_boxes(BoxOrder.CENTRE_AND_SIZE):
                reason = f"its coordinates are no corners: write xywh in place of {order}"
            self._doubts.insert(0, Doubt(reason))
        elif self._anchors_per_cell and not follows_cells and self._extent() <= _MAX_CELL_DISTANCE:
            self._doubts.append(Doubt(_ANCHORS_OPEN, (AnchorState.DECODED,)))

    def _are_boxes(self, order: BoxOrder) -> bool:
        """Return whether most boxes, read in this `order`, have no negative centre or size."""
        corners = to_corners(self._used_boxes, order)
        margin = -0.02 * self._extent()
        is_outside = (corners[:, :2] + corners[:, 2:] < margin).any(axis=1)
        has_no_size = (corners[:, 2:] - corners[:, :2] < margin).any(axis=1)
        return bool((is_outside | has_no_size).mean() <= 0.2)
