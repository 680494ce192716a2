"""Makes the outputs of object detectors in the layouts that people export, and tiny such models."""

from dataclasses import dataclass, field, replace
from itertools import cycle

import numpy as np
from onnx import TensorProto, helper, numpy_helper

from tinymlaas.contract.models.box_words import ChannelPlace
from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.contract.models.graph_facts import ColumnRun, GraphFacts
from tinymlaas.contract.models.head_description import HeadDescription
from tinymlaas.contract.models.head_layouts import fit_heads
from tinymlaas.contract.models.model import ModelSummary, OperatorUse
from tinymlaas.contract.tensors import Quantization, TensorSpec
from tinymlaas.data.evaluate.module_layout import DetectorFacts, LayoutDecision

WIDTH = 96
HEIGHT = 64
SAMPLES = 5
YOLOV8 = "other:4 sigmoid:3"
DETECTION_OPERATOR = "CUSTOM.TFLite_Detection_PostProcess"


def empty_boxes(random, per_cell=1, strides=(8, 16, 32)):
    """Return centres and sizes in pixels, as a head predicts them around each of its cells."""
    cells = [
        ((column + 0.5) * stride, (row + 0.5) * stride, 2 * stride, 2 * stride)
        for stride in strides
        for _ in range(per_cell)
        for row in range(HEIGHT // stride)
        for column in range(WIDTH // stride)
    ]
    return np.array(cells) + random.normal(0, 1, (SAMPLES, len(cells), 4))


def to_corners(boxes):
    return np.concatenate(
        [boxes[..., :2] - boxes[..., 2:] / 2, boxes[..., :2] + boxes[..., 2:] / 2], axis=-1
    )


def to_shares(boxes):
    return boxes / [WIDTH, HEIGHT, WIDTH, HEIGHT]


def low_scores(random, boxes, count):
    return random.uniform(0, 0.01, (*boxes.shape[:2], count))


def softmax_with_background(random, shape):
    powers = np.exp(random.normal(0, 1, shape) + 6 * (np.arange(shape[-1]) == 0))
    return powers / powers.sum(axis=-1, keepdims=True)


def runs(text):
    """Return columns that are written as in "other:4 sigmoid:3"; a * marks the boxes' layer."""
    return tuple(
        ColumnRun(kind=kind.rstrip("*"), count=int(count), shares_box_layer=kind.endswith("*"))
        for kind, count in (word.split(":") for word in text.split())
    )


@dataclass
class DetectorOutputs:
    """A detector's outputs on pictures without objects, each with the samples first.

    `columns` says for each output what its graph computes; see `runs`. Without it, that is unknown.
    """

    outputs: list
    columns: tuple = ()
    operators: tuple = ()
    meanings: dict = field(default_factory=dict)
    place: ChannelPlace = ChannelPlace.LAST
    yolov8_classes: int = 0  # as the metadata of YOLOv8 counts them
    words: str | None = None  # of the --box-layout that it needs

    def transposed(self):
        """Return the export with the channels of each output first, and not last."""
        moved = [np.moveaxis(x, -1, 1) if x.ndim > 2 else x for x in self.outputs]
        return replace(self, outputs=moved, place=ChannelPlace.FIRST)

    def specs(self, dtype="float32"):
        return [_describe(f"y{n}", values, dtype) for n, values in enumerate(self.outputs)]

    def graph_facts(self):
        places = [self.place if x.ndim > 2 else ChannelPlace.LAST for x in self.outputs]
        return GraphFacts(
            outputs=[
                {place: runs(text)} for place, text in zip(places, self.columns, strict=False)
            ],
            image=(WIDTH, HEIGHT),
            selects=bool(self.operators),
            has_detection_operator=DETECTION_OPERATOR in self.operators,
            class_count=self.yolov8_classes,
            lacks_objectness=self.yolov8_classes > 0,
        )

    def decide(
        self, dtype="float32", names=0, words=None, meanings=None, heads=None
    ) -> LayoutDecision:
        """`names` are the class names, or their number."""
        names = names if isinstance(names, tuple) else tuple(f"class {n}" for n in range(names))
        specs = self.specs(dtype)
        summary = ModelSummary.model_construct(
            inputs=(TensorSpec(name="x", shape=(1, HEIGHT, WIDTH, 3), dtype="float32"),),
            outputs=tuple(specs),
            operators=[OperatorUse(name=x, dtype="float32", indices=(0,)) for x in self.operators],
        )
        meanings = self.meanings if meanings is None else meanings
        heads = heads and HeadDescription.model_validate(heads)
        words = words or self.words
        facts = DetectorFacts(summary, self.graph_facts(), names, meanings, words, heads)
        return facts.decide(list(map(_round, self.outputs, specs)))


def _describe(name, values, dtype):
    shape = (1, *values.shape[1:])
    if values.dtype.kind == "i":
        return TensorSpec(name=name, shape=shape, dtype=values.dtype.name)
    if dtype == "float32":
        return TensorSpec(name=name, shape=shape, dtype=dtype)
    limits = np.iinfo(dtype)
    low = min(values.min(), 0)
    high = 255 if values.ndim == 1 else max(values.max(), 1)  # one number is a count
    scale = float(np.float32((high - low) / (limits.max - limits.min)))
    steps = Quantization(scale=scale, zero_point=limits.min - round(low / scale))
    return TensorSpec(name=name, shape=shape, dtype=dtype, quantization=steps)


def _round(values, spec):
    scale = spec.quantization.scale if spec.quantization else None
    return (np.rint(values / scale) * scale if scale else values)[:, None]


def _yolov5(random):
    boxes = to_shares(empty_boxes(random, per_cell=3))
    classes = random.uniform(0.1, 0.5, (*boxes.shape[:2], 3))
    return DetectorOutputs(
        [np.dstack([boxes, low_scores(random, boxes, 1), classes])], ("other:4 sigmoid*:4",)
    )


def _in_percent(random):
    (rows,) = _yolov5(random).outputs
    return DetectorOutputs(
        [rows * [WIDTH, HEIGHT, WIDTH, HEIGHT, 100, 100, 100, 100]],
        ("other:4 sigmoid*:4",),
        words="percent",
    )


def _yolov8(random):
    boxes = to_shares(empty_boxes(random))
    return DetectorOutputs([np.dstack([boxes, low_scores(random, boxes, 3)])], (YOLOV8,))


def _numbered(random):
    boxes = to_corners(to_shares(empty_boxes(random)))[:, random.permutation(126)[:50]]
    classes = random.integers(3, size=(SAMPLES, 50, 1))
    return DetectorOutputs(
        [np.dstack([boxes, low_scores(random, boxes, 1), classes])],
        ("other:4 sigmoid:1 class:1",),
        ("TopK",),
    )


def _separate(random):
    boxes = empty_boxes(random)
    return DetectorOutputs([low_scores(random, boxes, 3), boxes], ("sigmoid:3", "other:4"))


def _ssd(random):
    boxes = to_corners(to_shares(empty_boxes(random)))[..., [1, 0, 3, 2]]
    return DetectorOutputs(
        [boxes, softmax_with_background(random, (*boxes.shape[:2], 4))], ("other:4", "softmax:4")
    )


def _with_labels(random):
    boxes = empty_boxes(random)
    labels = random.integers(3, size=boxes.shape[:2])
    return DetectorOutputs(
        [boxes, labels, low_scores(random, boxes, 1)[..., 0]], ("other:4", "class:1", "sigmoid:1")
    )


def _detection_operator(_):
    """It has found nothing. The order is that of TensorFlow 2."""
    shapes = [(40,), (40, 4), (), (40,)]
    return DetectorOutputs(
        [np.zeros((SAMPLES, *shape)) for shape in shapes],
        ("sigmoid:1", "other:4", "count:1", "class:1"),
        (DETECTION_OPERATOR,),
    )


def _fomo(random):
    grid = softmax_with_background(random, (SAMPLES, HEIGHT // 8, WIDTH // 8, 4))
    return DetectorOutputs([grid], ("softmax:4",), meanings={"*": Meaning.HEATMAP})


EXPORTS = {
    "yolov5": _yolov5,
    "yolov8": _yolov8,
    "percent": _in_percent,
    "numbered": _numbered,
    "separate": _separate,
    "ssd": _ssd,
    "with labels": _with_labels,
    "detection operator": _detection_operator,
    "fomo": _fomo,
}
"""All have three classes."""


def make_export(kind, seed=0) -> DetectorOutputs:
    return EXPORTS[kind](np.random.default_rng(seed))


_GRIDS = [(HEIGHT // stride, WIDTH // stride) for stride in (8, 16, 32)]
_SSD_KEYS = {
    "kind": "ssd",
    "anchors": [[(n % 12) / 12, n // 12 / 9, 0.1 + n % 3 / 10, 0.2] for n in range(108)],
    "variances": [0.1, 0.1, 0.2, 0.3],
}
RAW_HEADS = {
    "distributions": ({"kind": "yolov8", "activation": "sigmoid"}, [(1, 67, *x) for x in _GRIDS]),
    "distances": (
        {"kind": "yolov8", "activation": "none"},
        [(1, *grid, width) for grid in _GRIDS for width in (3, 4)],
    ),
    "anchors": (
        {"kind": "yolov5", "activation": "sigmoid", "anchors": [[10, 13, 16, 30]] * 3},
        [(1, 2, *grid, 8) for grid in _GRIDS],
    ),
    "softmax": (
        _SSD_KEYS | {"order": "yxhw", "activation": "softmax", "box_outputs": ["y1"]},
        [(1, 108, 4)] * 2,
    ),
    "table": (_SSD_KEYS | {"order": "xywh", "activation": "none"}, [(1, 4, 108), (1, 3, 108)]),
}
"""The keys of a description of raw heads with three classes, and the shapes of their outputs."""


def make_raw_heads(kind, dtypes="float32"):
    """Return the layout and the outputs of such heads. The outputs take turns at the `dtypes`."""
    keys, shapes = RAW_HEADS[kind]
    specs = []
    for number, (shape, dtype) in enumerate(zip(shapes, cycle(dtypes.split()))):
        # In int8, the first output has a power of two as its scale, as a sigmoid's result does.
        extremes = np.resize([-22.875 + number, 9], (1, *shape[1:]))
        specs.append(_describe(f"y{number}", extremes.astype(float), dtype))
    graph = GraphFacts(image=(WIDTH, HEIGHT))
    return fit_heads(HeadDescription.model_validate(keys), specs, graph, "abc"), specs


def colour_detector(gain=24.0, unit=64) -> bytes:
    """Return a model in YOLOv8's layout that finds red, green and blue squares of 16 pixels.

    It takes 64×64 pixels from 0 to 1, and has a candidate at every fourth pixel. Its coordinates
    count `unit` pixels.
    """
    side = 64
    cells = (side - 16) // 4 + 1
    weights = np.zeros((7, 3, 16, 16), "f4")
    weights[4:] = (gain * (2 * np.eye(3) - 1) / 256)[..., None, None]
    rows, columns = np.indices((cells, cells)).reshape(2, -1) * 4 + 8
    places = np.zeros((1, 7, cells * cells), "f4")
    places[0, :4] = np.stack([columns, rows, 0 * rows + 16, 0 * rows + 16]) / unit
    constants = {
        "weights": weights,
        "bias": np.array([0] * 4 + [-0.7 * gain] * 3, "f4"),
        "shape": np.array([1, 7, -1]),
        "is_score": np.array([0] * 4 + [1] * 3, "f4").reshape(1, 7, 1),
        "places": places,
    }
    nodes = [
        helper.make_node("Conv", ["images", "weights", "bias"], ["logits"], strides=[4, 4]),
        helper.make_node("Reshape", ["logits", "shape"], ["rows"]),
        helper.make_node("Sigmoid", ["rows"], ["shares"]),
        helper.make_node("Mul", ["shares", "is_score"], ["scores"]),
        helper.make_node("Add", ["scores", "places"], ["output0"]),
    ]
    graph = helper.make_graph(
        nodes,
        "colours",
        [helper.make_tensor_value_info("images", TensorProto.FLOAT, [1, 3, side, side])],
        [helper.make_tensor_value_info("output0", TensorProto.FLOAT, [1, 7, cells * cells])],
        [numpy_helper.from_array(value, name) for name, value in constants.items()],
    )
    model = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=8)
    return model.SerializeToString()
