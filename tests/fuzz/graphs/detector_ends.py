"""Draws detectors of coloured squares, with the last operators of the families that people export.

Each cell of 8, 16 and 32 pixels sees only its mean colour. A red, green or blue square that fills
a cell of 16 pixels is an object of class 0, 1 or 2, so the true boxes of a picture are known.
"""

from __future__ import annotations

from dataclasses import dataclass, field

import numpy as np

from tests.fuzz.graphs.detector_operators import OnnxOperators, Operators, TfliteOperators

WIDTH = 96
HEIGHT = 64
SIDE = 16
COLOURS = ("red", "green", "blue")
_STRIDES = (8, 16, 32)
_SELECTED = 20
EXTRAS = ("none", "none", "key points", "unit", "low unit", "angle", "wide")
"""What follows the scores. A unit is a sigmoid's result, and a low one is mostly near 0."""


@dataclass(frozen=True)
class Square:
    colour: int
    left: int
    top: int


@dataclass
class Columns:
    """Each is ``base + gain * sigmoid(weights · colour + bias)``, with a bias for each stride.

    Only the first anchor of a cell has that bias; the others have that of an empty cell.
    """

    weights: list = field(default_factory=list)
    biases: list = field(default_factory=list)
    bases: list = field(default_factory=list)
    gains: list = field(default_factory=list)

    def add(self, weights, bias=0.0, base=0.0, gain=1.0) -> Columns:
        self.weights.append(weights)
        self.biases.append(np.broadcast_to(bias, len(_STRIDES)))
        self.bases.append(base)
        self.gains.append(gain)
        return self

    def __add__(self, other: Columns) -> Columns:
        return Columns(
            *(a + b for a, b in zip(vars(self).values(), vars(other).values(), strict=True))
        )


@dataclass(frozen=True)
class Detector:
    """A model's file, and the truth about it.

    Attributes:
        description: How it was drawn.
        file: The model.
        class_count: The number of its classes.
        score_output: The number of the output that has only the scores, if there is one.
        words: The ``--box-layout`` that describes it fully.
        is_evident: Whether its graph alone shows its scores and classes.
        needs_names: Whether, without names, its file looks exactly like that of another layout.
        is_grid: Whether its objects are cells.
        squares: The objects in `picture`.
        picture: The model's input.
        rows: The candidate of each square, unless the model selects its boxes itself.
    """

    description: str
    file: bytes
    class_count: int
    score_output: int | None
    words: str
    is_evident: bool
    needs_names: bool
    is_grid: bool
    squares: tuple[Square, ...]
    picture: np.ndarray
    rows: tuple[int, ...] | None


def paint(squares, background=0.05) -> np.ndarray:
    pixels = np.full((1, HEIGHT, WIDTH, 3), background, "f4")
    for square in squares:
        pixels[
            0, square.top : square.top + SIDE, square.left : square.left + SIDE, square.colour
        ] = 1
    return pixels


class _Head:
    """Builds one detector. Each method in `FAMILIES` returns its outputs."""

    def __init__(self, rng: np.random.Generator, family: str, operators: Operators) -> None:
        self.rng = rng
        self.n = operators
        self.class_count = int(rng.integers(1, 4))
        self.anchors = 3 if family == "three anchors" else 1
        self.extras = str(rng.choice(EXTRAS))
        self.extra_count = int(rng.choice([1, 1, 2, 5, 21]))
        self.order = str(rng.choice(["xywh", "xyxy"]))
        self.in_shares = operators.quantised or rng.random() < 0.5
        self.kind = "classes"
        self.full_score = 1.0
        self.is_evident = True
        self.needs_names = False
        self.selects = False
        cells = [
            (x + stride / 2, y + stride / 2, stride)
            for stride in _STRIDES
            for y in range(0, HEIGHT, stride)
            for x in range(0, WIDTH, stride)
        ]
        self.x, self.y, self.stride = np.repeat(cells, self.anchors, axis=0).T

    # Columns

    def _noise(self):
        return self.rng.normal(0, 0.5, 3)

    def _point(self, columns: Columns, shift: float) -> Columns:
        """Add x and y of a point that lies `shift` strides from the cell's centre."""
        for centre, side in ((self.x, WIDTH), (self.y, HEIGHT)):
            unit = side if self.in_shares else 1
            base = (centre + (shift - 0.05) * self.stride) / unit
            columns.add(self._noise(), base=base, gain=0.1 * self.stride / unit)
        return columns

    def box_columns(self) -> Columns:
        if self.order != "xywh":
            return self._point(self._point(Columns(), -0.5), 0.5)
        columns = self._point(Columns(), 0)
        for side in (WIDTH, HEIGHT) if self.in_shares else (1, 1):
            columns.add(
                self._noise(), base=0.95 * self.stride / side, gain=0.1 * self.stride / side
            )
        return columns

    def class_columns(self, *, behind_objectness: bool = False) -> Columns:
        """Behind an objectness, nothing need have trained the classes of an empty cell."""
        is_untrained = behind_objectness and self.rng.random() < 0.5
        columns = Columns()
        for colour in np.eye(3)[: self.class_count]:
            columns.add(
                12 * colour - 4, 0.0 if is_untrained else [-15, -5.5, -15], gain=self.full_score
            )
        return columns

    def objectness_column(self) -> Columns:
        return Columns().add(np.full(3, 10.0), [-40, -8, -40], gain=self.full_score)

    def extra_columns(self) -> Columns:
        columns = Columns()
        reach = 1.0 if self.n.quantised else float(self.rng.choice([0.5, 3, 100]))
        for _ in range(0 if self.extras == "none" else self.extra_count):
            if self.extras == "key points":
                self._point(columns, self.rng.uniform(-0.4, 0.4)).add(self._noise(), 1.0)
            elif self.extras == "angle":
                columns.add(self._noise(), base=-0.25, gain=np.pi / 2)
            elif self.extras == "wide":
                columns.add(4 * self._noise(), base=-reach, gain=2 * reach)
            else:
                columns.add(self._noise(), -6.0 if self.extras == "low unit" else 0.0)
        return columns

    # Layers

    def logits(self, columns: Columns) -> str:
        """Return one layer's results for all candidates, in the shape (1, candidates, columns)."""
        count = len(columns.weights)
        parts = []
        for stride, biases in zip(_STRIDES, np.transpose(columns.biases), strict=True):
            empty_biases = np.min(columns.biases, axis=1)
            all_biases = np.concatenate([biases, *[empty_biases] * (self.anchors - 1)])
            cells = self.n.convolve(stride, np.tile(columns.weights, (self.anchors, 1)), all_biases)
            parts.append(self.n.reshape(cells, [1, -1, count]))
        return self.n.concatenate(parts, 1)

    def branch(self, columns: Columns) -> str:
        rows = self.n.sigmoid(self.logits(columns))
        gains, bases = (
            np.stack([np.broadcast_to(value, self.x.shape) for value in values], axis=-1)[None]
            for values in (columns.gains, columns.bases)
        )
        if (gains == 1).all() and not bases.any():
            return rows
        return self.n.add(self.n.multiply(rows, gains), bases)

    def extra_branches(self) -> list[str]:
        return [] if self.extras == "none" else [self.branch(self.extra_columns())]

    def _join(self, *parts: str) -> list[str]:
        rows = self.n.concatenate(list(parts), 2) if len(parts) > 1 else parts[0]
        return [self.n.transpose(rows) if self.rng.random() < 0.5 else rows]

    # Families

    def own_branches(self) -> list[str]:
        """As YOLOv8 and YOLO11."""
        self.is_evident = self.class_count > 1 or "unit" not in self.extras
        boxes = self.branch(self.box_columns())
        return self._join(boxes, self.branch(self.class_columns()), *self.extra_branches())

    def own_objectness(self) -> list[str]:
        """As YOLOX."""
        self.kind = "objectness"
        self.is_evident = False
        columns = (self.box_columns(), self.objectness_column())
        classes = self.branch(self.class_columns(behind_objectness=True))
        return self._join(*map(self.branch, columns), classes, *self.extra_branches())

    def one_layer(self) -> list[str]:
        """As YOLOv5 if it has three anchors."""
        has_objectness = self.anchors > 1 or self.rng.random() < 0.5
        self.kind = "objectness" if has_objectness else "classes"
        self.needs_names = self.anchors > 1 and "unit" in self.extras and self.full_score == 1
        self.is_evident = self.anchors > 1 and not self.needs_names
        columns = self.box_columns() + (self.objectness_column() if has_objectness else Columns())
        columns += self.class_columns(behind_objectness=has_objectness) + self.extra_columns()
        return self._join(self.branch(columns))

    def separate_outputs(self) -> list[str]:
        self.is_evident = "unit" not in self.extras
        return [
            self.branch(self.box_columns()),
            self.branch(self.class_columns()),
            *self.extra_branches(),
        ]

    def _logits_with_background(self) -> str:
        return self.logits(Columns().add(np.zeros(3)) + self.class_columns())

    def softmax(self) -> list[str]:
        """As SSD and UltraFace."""
        self.kind = "background"
        self.is_evident = "unit" not in self.extras
        scores = self.n.softmax(self._logits_with_background())
        outputs = [self.branch(self.box_columns()), scores, *self.extra_branches()]
        if self.rng.random() < 0.3:
            self.kind = "classes"
            outputs[1] = self.n.drop_first_column(scores)
        return outputs

    def _select(self) -> tuple[str, str, list[str]]:
        """Return the boxes, the scores and the extras as floats, for a model that selects."""
        self.kind = "numbered"
        self.order = "xyxy"
        self.selects = True
        boxes, scores, *extras = self.n.end_quantisation(
            self.branch(self.box_columns()),
            self.branch(self.class_columns()),
            *self.extra_branches(),
        )
        return boxes, scores, extras

    def best_candidates(self) -> list[str]:
        """TopK of each candidate's best score, whose class ArgMax gives."""
        boxes, scores, extras = self._select()
        best_scores = self.n.reduce_max(scores)
        rows = self.n.concatenate([boxes, best_scores, self.n.arg_max(scores), *extras], 2)
        return [self.n.gather(rows, self.n.top_k(best_scores, _SELECTED)[1])]

    def best_scores(self) -> list[str]:
        """As YOLOv10 and YOLO26: TopK of all scores, whose index has the candidate and class."""
        boxes, scores, extras = self._select()
        best_scores, indices = self.n.top_k(scores, _SELECTED)
        candidates, classes = self.n.divide_with_remainder(indices, self.class_count)
        boxes, *extras = (self.n.gather(rows, candidates) for rows in (boxes, *extras))
        if self.rng.random() < 0.5:
            return [self.n.concatenate([boxes, best_scores, classes, *extras], 2)]
        self.is_evident = False  # separate corners may begin with x or with y
        return [boxes, best_scores, classes]

    def suppression(self) -> list[str]:
        """ONNX's NonMaxSuppression, or TFLite's detection operator."""
        if isinstance(self.n, OnnxOperators):
            boxes, scores, extras = self._select()
            self.is_evident = not self.n.quantised  # noise may give no box to show the coordinates
            return [self.n.suppress(boxes, scores, extras, _SELECTED)]
        self.kind = "numbered"
        self.order = "yxyx"
        self.in_shares = self.selects = True
        offsets = Columns()
        for _ in range(4):
            offsets.add(self._noise() / 5)
        anchors = np.stack([self.y, self.x, self.stride, self.stride], 1) / ([HEIGHT, WIDTH] * 2)
        scores = self.n.sigmoid(self._logits_with_background())
        operands = self.n.end_quantisation(self.logits(offsets), scores)
        return self.n.detect(*operands, anchors, self.class_count, _SELECTED)

    def grid(self) -> list[str]:
        """As FOMO."""
        self.kind = "background"
        columns = Columns().add(np.zeros(3)) + self.class_columns()
        cells = self.n.convolve(SIDE, np.array(columns.weights), np.array(columns.biases)[:, 1])
        return [self.n.softmax(cells)]


FAMILIES = {
    "own branches": _Head.own_branches,
    "own objectness": _Head.own_objectness,
    "one layer": _Head.one_layer,
    "three anchors": _Head.one_layer,
    "separate outputs": _Head.separate_outputs,
    "softmax": _Head.softmax,
    "best candidates": _Head.best_candidates,
    "best scores": _Head.best_scores,
    "suppression": _Head.suppression,
    "grid": _Head.grid,
}
_ROW_FAMILIES = ("own branches", "own objectness", "one layer", "three anchors")
_VARIANTS = [(kind, int8) for int8 in (False, True) for kind in (OnnxOperators, TfliteOperators)]
CYCLE = len(FAMILIES) * len(_VARIANTS)
"""So many consecutive seeds have each family in both formats, in float and in int8."""


def draw_detector(seed: int) -> Detector:
    rng = np.random.default_rng([seed, 171])
    family = list(FAMILIES)[seed % len(FAMILIES)]
    operators_class, quantised = _VARIANTS[seed % CYCLE // len(FAMILIES)]
    all_colours = [Square(colour, 32 * colour, 16) for colour in range(3)]
    operators = operators_class(rng, [paint(all_colours), paint([], 0.5)], quantised=quantised)
    head = _Head(rng, family, operators)
    # In int8, scores in percent would leave no steps for coordinates in shares.
    in_percent = family in _ROW_FAMILIES and not quantised and seed // CYCLE % 3 == 1
    head.full_score = 100.0 if in_percent else 1.0
    outputs = FAMILIES[family](head)
    # The squares do not touch, so that they are separate peaks of a grid too.
    places = rng.permutation([(x, y) for x in range(0, WIDTH, 32) for y in (16, 48)])[:3].tolist()
    squares = tuple(Square(n % head.class_count, *place) for n, place in enumerate(places))
    is_grid = family == "grid"
    rows = tuple(square.top // SIDE * (WIDTH // SIDE) + square.left // SIDE for square in squares)
    if not is_grid:
        rows = tuple(int((head.stride < SIDE).sum()) + head.anchors * row for row in rows)
    order = rng.permutation(len(outputs)).tolist()
    words = f"{head.order},{'shares' if head.in_shares else 'pixels'},{head.kind}"
    words += ",percent" * in_percent
    return Detector(
        description=f"{family} in {'int8' if quantised else 'float'} {operators.format}, "
        f"{head.class_count} classes, {words}, extras: {head.extra_count} {head.extras}",
        file=operators.finish([outputs[n] for n in order]),
        class_count=head.class_count,
        score_output=order.index(1) if family in ("separate outputs", "softmax") else None,
        words=words + ",extras" * head.needs_names,
        is_evident=head.is_evident,
        needs_names=head.needs_names,
        is_grid=is_grid,
        squares=squares,
        picture=operators.to_input(paint(squares)),
        rows=None if head.selects else rows,
    )
