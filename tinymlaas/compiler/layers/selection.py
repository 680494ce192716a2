"""The layers for top-k selection and for non-maximum suppression of detection boxes."""

from __future__ import annotations

from dataclasses import dataclass

from tinymlaas.compiler.layers import Layer
from tinymlaas.compiler.layers.float32 import FloatLayer
from tinymlaas.contract.tensors import DType

# The sizes in bytes of the structures in kernels/selection/nn_boxes.h.
_CANDIDATE = 8
_BOX = 16


@dataclass(frozen=True)
class TopKLayer(Layer):
    """Top-k: selects the `kept` largest (or smallest) of each row's `length` elements, in order.

    The outputs are the values and their indices. Of equal values the first comes first.
    """

    rows: int
    length: int
    kept: int
    largest: bool
    dtype: DType
    index: DType


@dataclass(frozen=True)
class NonMaxSuppressionLayer(FloatLayer):
    """ONNX's NonMaxSuppression of boxes [batch, boxes, 4] by scores [batch, classes, boxes].

    The output has rows of batch, class and box, at most `most` for each class, then rows of −1.
    A box is its centre and size if `centred`, else any two opposite corners.
    """

    batch: int
    classes: int
    boxes: int
    most: int
    overlap: float  # the intersection over union above which a box suppresses a weaker one
    threshold: float | None  # the score that a box needs
    centred: bool

    @property
    def scratch_bytes(self) -> int:
        """The scratch bytes for non-maximum suppression's candidates and chosen boxes of
        one class.
        """
        return _CANDIDATE * self.boxes + _BOX * self.most


@dataclass(frozen=True)
class DetectorInput:
    """The type and quantisation of a detector input: real = `scale` × (element − `zero_point`)."""

    dtype: DType
    scale: float = 1.0
    zero_point: int = 0


@dataclass(frozen=True)
class DetectionLayer(FloatLayer):
    """TFLite's post-processing of an SSD: decodes boxes by their anchors, and suppresses overlaps.

    The outputs are `most` boxes, classes and scores, and how many of them are not just zeros.

    Attributes:
        operands: The encodings [boxes, codes], the scores [boxes, columns], and the anchors.
        boxes: The number of anchors.
        codes: The numbers that encode a box.
        columns: The scores of a box.
        classes: How many of these scores count: the last ones.
        most: The largest number of detections.
        per_class: How many boxes of each class compete. If None, each box has its best class.
        scales: What the encodings of y, x, height and width are divided by.
        overlap: The intersection over union above which a box suppresses a weaker one.
        threshold: The score that a detection needs.
    """

    operands: tuple[DetectorInput, ...]
    boxes: int
    codes: int
    columns: int
    classes: int
    most: int
    per_class: int | None
    scales: tuple[float, ...]
    overlap: float
    threshold: float

    @property
    def at_once(self) -> int:
        """The most boxes that one round of non-maximum suppression selects."""
        return min(self.per_class or self.most, self.most)

    @property
    def scratch_bytes(self) -> int:
        """The scratch bytes for the detector's candidates and chosen boxes of one class."""
        return _CANDIDATE * self.boxes + _BOX * self.at_once
