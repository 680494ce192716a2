"""TOPK_V2, and the custom operator that ends TensorFlow's SSD detectors."""

from __future__ import annotations

from math import isfinite, prod

from tinymlaas.compiler.layers.selection import DetectionLayer, DetectorInput, TopKLayer
from tinymlaas.compiler.lower.context import Context
from tinymlaas.compiler.lower.tensor_checks import CannotLower, require_affine, require_type
from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph import Tensor

ORDERED_TYPES = (DType.FLOAT32, DType.INT8, DType.UINT8, DType.INT16, DType.INT32, DType.INT64)
_PER_CLASS = 100  # TFLite's default


def top_k(context: Context) -> None:
    """Lower TOPK_V2 with a constant k."""
    context.check_arity(2, 2)
    source = context.input()
    top_count = context.constant_integer(1, "k")
    *rows, length = source.shape
    shapes = {context.output(n).shape for n in (0, 1)}
    context.check_shapes(0 < top_count <= length and shapes == {(*rows, top_count)})
    dtype = require_type(context.output(), require_type(source, *ORDERED_TYPES))
    index = require_type(context.output(1), DType.INT32, DType.INT16)
    # True selects the largest elements.
    context.add(TopKLayer(prod(rows), length, top_count, True, dtype, index))


def detection_postprocess(context: Context) -> None:
    """Lower TFLite_Detection_PostProcess, as TFLite's ``detection_postprocess.cc`` defines it."""
    context.check_arity(3, 4)
    options = context.options
    operator = context.operator
    encodings, scores, anchors = (context.input(n).shape for n in range(3))
    max_detections = int(options.max_detections)
    classes = int(options.num_classes)
    boxes = anchors[0]
    # The shapes are [1, boxes, at least 4], [1, boxes, classes] and [boxes, 4]. The scores may
    # have one more column, for the background.
    fitting = encodings[:-1] == scores[:-1] == (1, boxes) and encodings[2] >= 4
    if not fitting or anchors != (boxes, 4) or classes < 1 or scores[2] - classes not in (0, 1):
        raise CannotLower(f"{encodings}, {scores} and {anchors} are no boxes of {classes} classes")
    if options.max_classes_per_detection != 1:
        raise CannotLower(
            "only one class for each box is supported: set max_classes_per_detection=1"
        )
    # The outputs are the boxes, their classes, their scores and their number.
    sizes = [prod(context.output(n).shape) for n in range(4)]
    context.check_shapes(sizes == [4 * max_detections, max_detections, max_detections, 1])
    for position in range(4):
        require_type(context.output(position), DType.FLOAT32)
    # Regular non-maximum suppression works class by class. The other kind takes each box's best.
    regular = options.use_regular_nms
    if not regular and any({*operator.outputs} & {*o.inputs} for o in context.graph.operators):
        raise CannotLower(
            "another operator reads its results, of which TFLite leaves some undefined: convert "
            "the model with float32 outputs"
        )
    per_class = int(operator.options.get("detections_per_class", _PER_CLASS)) if regular else None
    scales = tuple(float(getattr(options, f"{coordinate}_scale")) for coordinate in "yxhw")
    overlap = float(options.nms_iou_threshold)
    threshold = float(options.nms_score_threshold)
    usable = all(scale and isfinite(scale) for scale in scales) and 0 < overlap <= 1
    if not usable or (per_class is not None and per_class < 1):
        raise CannotLower(
            "its scales, its overlap or its detections for each class are out of range"
        )
    inputs = [_quantised_source(context, x) for x in operator.inputs]
    layer = DetectionLayer(
        operands=tuple(map(_detector_input, inputs)),
        boxes=boxes,
        codes=encodings[2],
        columns=scores[2],
        classes=classes,
        most=max_detections,
        per_class=per_class,
        scales=scales,
        overlap=overlap,
        threshold=threshold,
    )
    context.add(layer, inputs)


def _quantised_source(context: Context, x: Tensor) -> Tensor:
    """Return the 8-bit tensor that `x` is dequantised from, a quarter of its size; else `x`."""
    writer = context.graph.find_producer(x, "DEQUANTIZE")
    narrow = writer is not None and writer.inputs[0].element_type in (DType.INT8, DType.UINT8)
    return writer.inputs[0] if writer and narrow else x


def _detector_input(tensor: Tensor) -> DetectorInput:
    dtype = require_type(tensor, DType.FLOAT32, DType.INT8, DType.UINT8)
    if dtype is DType.FLOAT32:
        return DetectorInput(dtype)
    affine = require_affine(tensor, dtype)
    return DetectorInput(dtype, float(affine.scale), affine.zero_point)
