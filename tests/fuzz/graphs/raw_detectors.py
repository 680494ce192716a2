"""Draws detectors of coloured squares that end in raw heads, each with its description.

A square's true box reaches beyond it by another margin on each side. The heads' numbers are that
box, encoded as each family's training encodes it, so no formula of the decoder is repeated here.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any

import numpy as np

from tests.fuzz.graphs.detector_ends import HEIGHT, SIDE, WIDTH, Square, paint
from tests.fuzz.graphs.detector_operators import OnnxOperators, Operators, TfliteOperators
from tinymlaas.models.summary import inspect

KINDS = ("yolov8", "yolov5", "ssd")
_STRIDES = (8, 16, 32)
_VARIANTS = [(kind, int8) for int8 in (False, True) for kind in (OnnxOperators, TfliteOperators)]
CYCLE = len(KINDS) * len(_VARIANTS)
"""So many consecutive seeds have each kind in both formats, in float and in int8."""


@dataclass(frozen=True)
class RawDetector:
    """A model's `file` with the `keys` of its description, and the truth about its `picture`.

    `corners` has the box of each of the `squares`, which a decoder may miss by `max_pixels_off`.
    """

    description: str
    file: bytes
    keys: dict[str, Any]
    class_count: int
    squares: tuple[Square, ...]
    corners: np.ndarray
    max_pixels_off: float
    picture: np.ndarray

    @property
    def toml(self) -> str:
        """The file for ``--heads``, which needs no class names."""
        keys = self.keys | {"classes": self.class_count}
        return "".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items())


def _logit(share):
    return np.log(share / (1 - share))


class _Heads:
    """Builds one detector. Each method in `KINDS` returns its outputs."""

    def __init__(self, rng: np.random.Generator, operators: Operators) -> None:
        self.rng = rng
        self.n = operators
        self.class_count = int(rng.integers(1, 4))
        # Left, top, right and bottom of a true box, from the top left corner of its square.
        self.box = np.array([0, 0, SIDE, SIDE]) + rng.uniform(0, 7, 4) * [-1, -1, 1, 1]
        self.centre = (self.box[:2] + self.box[2:]) / 2
        self.size = self.box[2:] - self.box[:2]
        self.keys: dict[str, Any] = {}
        self.form = ""

    def _chance(self) -> bool:
        return bool(self.rng.random() < 0.5)

    def _constant(self, values) -> np.ndarray:
        """Return columns that hardly depend on the picture. Each is three weights and a bias."""
        return np.column_stack([self.rng.normal(0, 1e-4, (len(values), 3)), values])

    def _classes(self, *, is_active: bool) -> np.ndarray:
        weights = 12 * np.eye(3)[: self.class_count] - 4
        return np.column_stack([weights, np.full(self.class_count, -5.0 if is_active else -12.0)])

    def _layer(self, stride: int, columns) -> str:
        columns = np.vstack(columns)
        return self.n.convolve(stride, columns[:, :3], columns[:, 3])

    def _arrange(self, grids: list[str], width: int, anchors: int = 1) -> list[str]:
        """Return outputs in the chosen `form` for `grids`, which have their channels last."""
        if self.form == "channels last":
            return grids
        if self.form == "channels first":
            return [self.n.permute(grid, [0, 3, 1, 2]) for grid in grids]
        if self.keys.get("anchors_first"):
            by_cell = (self.n.reshape(grid, [1, -1, anchors, width]) for grid in grids)
            grids = [self.n.permute(grid, [0, 2, 1, 3]) for grid in by_cell]
        if self.form == "five axes":
            del self.keys["anchors_first"]
            shapes = ([1, anchors, HEIGHT // stride, WIDTH // stride, width] for stride in _STRIDES)
            return list(map(self.n.reshape, grids, shapes))
        lists = [self.n.reshape(grid, [1, -1, width]) for grid in grids]
        lists = [self.n.concatenate(lists, 1)] if "joined" in self.form else lists
        return list(map(self.n.transpose, lists)) if "transposed" in self.form else lists

    def yolov8(self) -> list[str]:
        forms = ["channels last", "channels first", "lists", "joined", "joined and transposed"]
        self.form = str(self.rng.choice(forms))
        bins = int(self.rng.choice([1, 8, 16]))
        self.keys |= {"bins": bins} if bins == 8 else {}
        sides = abs(self.box - SIDE / 2) / SIDE
        if bins > 1:  # the two nearest bins share the weight, as in the distribution focal loss
            shares = np.maximum(1 - abs(sides[:, None] - np.arange(bins)), 1e-6)
            sides = np.log(shares).ravel() + 4
        boxes = self._constant(sides)
        extras = self._constant(self.rng.normal(0, 2, int(self.rng.choice([0, 0, 5]))))
        classes = {stride: self._classes(is_active=stride == SIDE) for stride in _STRIDES}
        if self._chance():
            self.keys |= {"columns": ["box", "scores", len(extras)]} if len(extras) else {}
            grids = [self._layer(x, [boxes, classes[x], extras]) for x in _STRIDES]
            return self._arrange(grids, len(boxes) + self.class_count + len(extras))
        scores = [self._layer(stride, [classes[stride]]) for stride in _STRIDES]
        scores = list(map(self.n.sigmoid, scores)) if self._chance() else scores
        outputs = self._arrange(scores, self.class_count)
        for columns in filter(len, (boxes, extras)):
            outputs += self._arrange([self._layer(x, [columns]) for x in _STRIDES], len(columns))
        if len(extras) == 4 + self.class_count:  # they could be boxes of one bin with their scores
            self.keys["bins"] = bins
            if bins == 1:
                count = len(outputs) // 3
                self.keys["score_outputs"] = range(count)
                self.keys["box_outputs"] = range(count, 2 * count)
        return outputs

    def yolov5(self) -> list[str]:
        forms = ["channels last", "channels first", "five axes", "lists", "joined"]
        self.form = str(self.rng.choice(forms))
        # Only the usual number of anchors shows that one long list is a detector's.
        anchor_count = 3 if self.form == "joined" else int(self.rng.integers(2, 4))
        active_anchor = self.rng.integers(anchor_count)
        anchors = self.rng.uniform(14, 40, (len(_STRIDES), anchor_count, 2))
        self.keys["anchors"] = anchors.reshape(len(_STRIDES), -1).tolist()
        if "channels" not in self.form:
            self.keys["anchors_first"] = self.form == "five axes" or self._chance()
        shares = [
            *(self.centre / SIDE + 0.5) / 2,
            *np.sqrt(self.size / anchors[1, active_anchor]) / 2,
        ]
        extras = self._constant(self.rng.normal(0, 2, int(self.rng.choice([0, 0, 10]))))
        if len(extras):  # as in YOLOv5-Face
            self.keys["columns"] = ["box", "objectness", len(extras), "scores"]
        grids = []
        for stride in _STRIDES:
            columns = []
            for anchor in range(anchor_count):
                is_active = (stride, anchor) == (SIDE, active_anchor)
                objectness = np.array([[8, 8, 8, -5.5 if is_active else -13]])
                box = self._constant(_logit(np.array(shares)))
                columns += [box, objectness, extras, self._classes(is_active=True)]
            grids.append(self._layer(stride, columns))
        grids = list(map(self.n.sigmoid, grids)) if self._chance() else grids
        return self._arrange(grids, 5 + len(extras) + self.class_count, anchor_count)

    def ssd(self) -> list[str]:
        self.form = str(self.rng.choice(["joined", "joined and transposed"]))
        sizes = self.rng.uniform(14, 40, (2, 2))
        variances = self.rng.choice([0.1, 0.2, 0.3], 4)
        offsets = [*(self.centre - SIDE / 2) / sizes[1], *np.log(self.size / sizes[1])] / variances
        table = [
            [x + stride / 2, y + stride / 2, *size]
            for stride in _STRIDES
            for y in range(0, HEIGHT, stride)
            for x in range(0, WIDTH, stride)
            for size in sizes
        ] / np.array([WIDTH, HEIGHT] * 2)
        name, order = ("xywh", [0, 1, 2, 3]) if self._chance() else ("yxhw", [1, 0, 3, 2])
        self.keys |= {"order": name, "anchors": table[:, order].tolist()}
        self.keys["variances"] = variances[order].tolist()
        activation = str(self.rng.choice(["softmax", "sigmoid"]))
        has_background = activation == "softmax" or self._chance()
        if activation == "sigmoid":
            self.keys["background"] = has_background
        background = self._constant([0.0] * has_background)
        first_anchor = [background, self._classes(is_active=False)]
        score_grids = [
            self._layer(x, [*first_anchor, background, self._classes(is_active=x == SIDE)])
            for x in _STRIDES
        ]
        box_grids = [self._layer(x, [self._constant(offsets[order])] * 2) for x in _STRIDES]
        (scores,) = self._arrange(score_grids, self.class_count + has_background)
        if self.form == "joined" and self._chance():
            scores = getattr(self.n, activation)(scores)
        else:
            self.keys["activation"] = activation
        (boxes,) = self._arrange(box_grids, 4)
        if self.class_count + has_background == 4 and "activation" in self.keys:
            self.keys["box_outputs"] = [0]
        return [boxes, scores]


def draw_raw_detector(seed: int) -> RawDetector:
    rng = np.random.default_rng([seed, 3])
    kind = KINDS[seed % len(KINDS)]
    operators_class, quantised = _VARIANTS[seed % CYCLE // len(KINDS)]
    all_colours = [Square(colour, 32 * colour, 16) for colour in range(3)]
    operators = operators_class(rng, [paint(all_colours), paint([], 0.3)], quantised=quantised)
    heads = _Heads(rng, operators)
    outputs = getattr(heads, kind)()
    order = rng.permutation(len(outputs)).tolist()
    file = operators.finish([outputs[n] for n in order])
    for key in sorted(heads.keys.keys() & {"box_outputs", "score_outputs"}):  # numbers so far
        specs = inspect(file, "model").summary.outputs
        heads.keys[key] = [specs[order.index(number)].name for number in heads.keys[key]]
    places = rng.permutation([(x, y) for x in range(0, WIDTH, 32) for y in (16, 48)])[:3]
    squares = tuple(Square(n % heads.class_count, *x) for n, x in enumerate(places.tolist()))
    return RawDetector(
        description=f"{kind} in {'int8' if quantised else 'float'} {operators.format}, "
        f"{heads.class_count} classes, {len(outputs)} outputs, {heads.form}",
        file=file,
        keys={"kind": kind, **heads.keys},
        class_count=heads.class_count,
        squares=squares,
        corners=np.tile(places, 2) + heads.box,
        max_pixels_off=1.5 if quantised else 0.05,
        picture=operators.to_input(paint(squares)),
    )
