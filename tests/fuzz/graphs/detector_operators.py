"""The operators of a detector's end, with the same methods for ONNX and for TFLite.

Tensors are rows, in the shape (1, candidates, columns). Indices are lists.
"""

from __future__ import annotations

import numpy as np
from flatbuffers import flexbuffers
from onnx import TensorProto

from tests.fuzz.graphs.graph import Node
from tests.fuzz.graphs.onnx_graph import OnnxGrower
from tests.fuzz.graphs.tflite_graph import TfliteGrower
from tinymlaas.models.tflite.editing import pack, unpack

_MAX_ELEMENTS = 100_000
_MIN_SCORE = 1e-8
_MAX_IOU = 0.6


class OnnxOperators:
    format = "ONNX"

    def __init__(self, rng: np.random.Generator, pictures: list, *, quantised: bool) -> None:
        """Quantisation is fitted to the `pictures`, which have their channels last."""
        self.n = OnnxGrower(rng, quantised=quantised)
        self.n.opset = self.n.graph.opset = 17
        self.n.most_elements = _MAX_ELEMENTS
        self.n.magnitudes = self.n.magnitudes[: len(pictures)]
        self.n.gaps = 0
        self.n.graph.as_nodes = False
        self.quantised = quantised
        self._image = self.n.stepped(self.n.given([*map(self.to_input, pictures)]))
        self._cells: dict[int, str] = {}

    def to_input(self, picture: np.ndarray) -> np.ndarray:
        return np.ascontiguousarray(picture.transpose(0, 3, 1, 2))

    def convolve(self, stride: int, weights: np.ndarray, biases: np.ndarray) -> str:
        """Return a layer on the mean colours of the cells, with its channels last."""
        if stride not in self._cells:
            window = [stride, stride]
            pool = self.n.real("AveragePool", self._image, kernel_shape=window, strides=window)
            self._cells[stride] = pool
        operands = self.n.operand(weights[..., None, None].astype("f4")), biases.astype("f4")
        cells = self.n.real("Conv", self._cells[stride], *operands)
        return self.n.moved("Transpose", cells, perm=[0, 2, 3, 1])

    def reshape(self, x: str, shape: list[int]) -> str:
        return self.n.moved("Reshape", x, shape)

    def concatenate(self, parts: list[str], axis: int) -> str:
        return self.n.real("Concat", *parts, axis=axis)

    def permute(self, x: str, axes: list[int]) -> str:
        return self.n.moved("Transpose", x, perm=axes)

    def transpose(self, x: str) -> str:
        return self.permute(x, [0, 2, 1])

    def sigmoid(self, x: str) -> str:
        return self.n.real("Sigmoid", x)

    def softmax(self, x: str) -> str:
        return self.n.real("Softmax", x, axis=-1)

    def drop_first_column(self, x: str) -> str:
        return self.n.moved("Slice", x, [1], [self.n.shape(x)[2]], [2])

    def multiply(self, x: str, constant: np.ndarray) -> str:
        return self.n.real("Mul", x, self.n.operand(constant.astype("f4")))

    def add(self, x: str, constant: np.ndarray) -> str:
        return self.n.real("Add", x, self.n.operand(constant.astype("f4")))

    def end_quantisation(self, *tensors: str) -> tuple[str, ...]:
        self.n.quantised = False
        return tensors

    def reduce_max(self, x: str) -> str:
        return self.n("ReduceMax", x, axes=[2])

    def _to_column(self, integers: str) -> str:
        return self.reshape(self.n("Cast", integers, to=TensorProto.FLOAT), [1, -1, 1])

    def arg_max(self, x: str) -> str:
        return self._to_column(self.n("ArgMax", x, axis=2))

    def top_k(self, x: str, count: int) -> tuple[str, str]:
        """Return the highest of all elements as a column, and their indices."""
        values, indices = self.n("TopK", self.reshape(x, [-1]), [count], results=2)
        return self.reshape(values, [1, -1, 1]), indices

    def divide_with_remainder(self, indices: str, divisor: int) -> tuple[str, str]:
        """Return the quotients as indices, and the remainders as a column."""
        remainders = self.n("Mod", indices, divisor)
        return self.n("Div", indices, divisor), self._to_column(remainders)

    def gather(self, rows: str, indices: str) -> str:
        if self.n.chance(0.5):
            return self.n("Gather", rows, indices, axis=1)
        # This is what PyTorch's exporter makes of `gather`.
        repeated = self.n("Tile", self.reshape(indices, [1, -1, 1]), [1, 1, self.n.shape(rows)[2]])
        return self.n("GatherElements", rows, repeated, axis=1)

    def suppress(self, boxes: str, scores: str, extras: list[str], count: int) -> str:
        """Return rows of a box, a score, a class and the extras. Their number is not fixed."""
        n = self.n
        by_class = self.transpose(scores)
        limits = [count], np.float32([_MAX_IOU]), np.float32([0.2])
        selected = n("NonMaxSuppression", boxes, by_class, *limits)
        candidate_count = n.shape(scores)[1]
        # A sample may select no box, so the later nodes are not run as they are added.
        n.computed = lambda graph: [[np.zeros((1, 1, 1), "f4")] * 2] * len(graph.outputs)
        classes, candidates = (n("Gather", selected, column, axis=1) for column in (1, 2))
        boxes, *extras = (n("Gather", rows, candidates, axis=1) for rows in (boxes, *extras))
        if self.quantised:
            best_scores = n("GatherND", by_class, selected)
        else:  # our own kernels have no GatherND
            places = n("Add", n("Mul", classes, candidate_count), candidates)
            best_scores = n("Gather", self.reshape(by_class, [-1]), places)
        best_scores = self.reshape(best_scores, [1, -1, 1])
        return n("Concat", boxes, best_scores, self._to_column(classes), *extras, axis=2)

    def finish(self, outputs: list[str]) -> bytes:
        self.n.graph.outputs = outputs
        return self.n.graph.file()


class TfliteOperators:
    format = "TFLite"

    def __init__(self, rng: np.random.Generator, pictures: list, *, quantised: bool) -> None:
        self.n = TfliteGrower(rng, quantised=quantised)
        self.n.most_elements = _MAX_ELEMENTS
        self.quantised = quantised
        self._image = self.n.given(pictures)
        self._cells: dict[int, str] = {}
        self._detection_options: dict | None = None

    def to_input(self, picture: np.ndarray) -> np.ndarray:
        return picture

    def convolve(self, stride: int, weights: np.ndarray, biases: np.ndarray) -> str:
        if stride not in self._cells:
            window = dict.fromkeys(("strideW", "strideH", "filterWidth", "filterHeight"), stride)
            self._cells[stride] = self.n("AVERAGE_POOL_2D", self._image, table="Pool2D", **window)
        operands = self._cells[stride], weights[:, None, None], biases.astype("f4")
        return self.n("CONV_2D", *operands, table="Conv2D", strideW=1, strideH=1)

    def reshape(self, x: str, shape: list[int], dtype: str = "float32") -> str:
        return self.n("RESHAPE", x, shape, dtype=dtype)

    def concatenate(self, parts: list[str], axis: int) -> str:
        if self.n.quantised:  # the converter gives all parts the scale of the result
            steps = self.n._fitted(Node("CONCATENATION", tuple(parts), ("joined",), _along(axis)))
            parts = [self.n.narrow(part, steps) for part in parts]
        return self.n("CONCATENATION", *parts, **_along(axis))

    def permute(self, x: str, axes: list[int]) -> str:
        return self.n("TRANSPOSE", x, axes)

    def transpose(self, x: str) -> str:
        return self.permute(x, [0, 2, 1])

    def sigmoid(self, x: str) -> str:
        return self.n("LOGISTIC", x)

    def softmax(self, x: str) -> str:
        return self.n("SOFTMAX", x, table="Softmax", beta=1.0)

    def drop_first_column(self, x: str) -> str:
        return self.n("SLICE", x, [0, 0, 1], [-1, -1, -1])

    def multiply(self, x: str, constant: np.ndarray) -> str:
        return self.n("MUL", x, constant.astype("f4"), table="Mul")

    def add(self, x: str, constant: np.ndarray) -> str:
        return self.n("ADD", x, constant.astype("f4"), table="Add")

    def end_quantisation(self, *tensors: str) -> tuple[str, ...]:
        self.n.quantised = False
        return tuple(map(self.n.wide, tensors))

    def reduce_max(self, x: str) -> str:
        return self.n("REDUCE_MAX", x, [2], table="Reducer", keepDims=True)

    def _to_column(self, integers: str) -> str:
        return self.reshape(self.n("CAST", integers), [1, -1, 1])

    def arg_max(self, x: str) -> str:
        return self._to_column(self.n("ARG_MAX", x, 2, dtype="int32", table="ArgMax", outputType=2))

    def top_k(self, x: str, count: int) -> tuple[str, str]:
        n = self.n
        values, indices = n.name(), n.name()
        n.graph.types |= {values: "float32", indices: "int32"}
        operands = self.reshape(x, [-1]), n.constant(np.array(count, "i4"))
        n.add(Node("TOPK_V2", operands, (values, indices)))
        return self.reshape(values, [1, -1, 1]), indices

    def divide_with_remainder(self, indices: str, divisor: int) -> tuple[str, str]:
        quotients, remainders = (
            self.n(name, indices, divisor, dtype="int32") for name in ("FLOOR_DIV", "FLOOR_MOD")
        )
        return quotients, self._to_column(remainders)

    def gather(self, rows: str, indices: str) -> str:
        return self.n("GATHER", rows, indices, table="Gather", axis=1)

    def detect(
        self, offsets: str, scores: str, anchors: np.ndarray, class_count: int, count: int
    ) -> list[str]:
        """Add TFLite's detection operator; `scores` begin with that of the background."""
        n = self.n
        outputs = [n.name() for _ in range(4)]
        n.graph.types |= dict.fromkeys(outputs, "float32")
        operands = offsets, scores, n.constant(anchors.astype("f4"))
        n.graph.nodes.append(Node("CUSTOM", operands, tuple(outputs)))
        self._detection_options = {
            "max_detections": count,
            "max_classes_per_detection": 1,
            "use_regular_nms": n.chance(0.3),
            "num_classes": class_count,
            "nms_score_threshold": _MIN_SCORE,
            "nms_iou_threshold": _MAX_IOU,
            **{"y_scale": 10.0, "x_scale": 10.0, "h_scale": 5.0, "w_scale": 5.0},
        }
        return outputs

    def finish(self, outputs: list[str]) -> bytes:
        self.n.graph.outputs = [*map(self.n.left, outputs)]
        if self._detection_options is None:
            return self.n.graph.file()
        model = unpack(self.n.graph.file())
        model.operatorCodes[-1].customCode = "TFLite_Detection_PostProcess"
        options = flexbuffers.Dumps(self._detection_options)
        model.subgraphs[0].operators[-1].customOptions = list(options)
        return pack(model)


def _along(axis: int) -> dict:
    return {"table": "Concatenation", "axis": axis}


Operators = OnnxOperators | TfliteOperators
