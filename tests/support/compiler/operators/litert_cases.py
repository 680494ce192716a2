"""Models with dilation, uint8 or SSD's post-processing, for which LiteRT is the reference."""

from __future__ import annotations

import numpy as np
from ai_edge_litert.interpreter import Interpreter, OpResolverType
from flatbuffers import flexbuffers

from tests.support.compiler.operators import options as o
from tests.support.compiler.operators.schema import Model, Op, T
from tinymlaas.models.tflite.editing import pack, unpack

VALID, SAME = 1, 0


def litert(data, inputs):
    kernels = OpResolverType.BUILTIN_REF
    interpreter = Interpreter(model_content=data, experimental_op_resolver_type=kernels)
    interpreter.allocate_tensors()
    for each, value in zip(interpreter.get_input_details(), inputs, strict=True):
        interpreter.set_tensor(each["index"], value)
    interpreter.invoke()
    return [interpreter.get_tensor(each["index"]) for each in interpreter.get_output_details()]


def ints(model, values):
    return model.add(T(np.shape(values), "int32", data=np.int32(values)))


def dilated(dtype, sides, blocks, margins, *, depthwise=False, before=0, between=False):
    """Return a convolution of 3 taps as TensorFlow writes it, after a causal PAD by `before`."""
    rng, model, real = np.random.default_rng(1), Model(), dtype == "float32"
    given, made = ((None, 0), (None, 0)) if real else ((0.05, 9), (0.3, -20))
    x = model.input(T((2, *sides, 4), dtype, *given))
    if before:
        sides = (sides[0] + before,)
        amounts = ints(model, [[0, 0], [before, 0], [0, 0]])
        x = model.op("PAD", (x, amounts), T((2, *sides, 4), dtype, *given))
    extra = -np.add(sides, np.sum(margins, 1)) % blocks
    crops = np.stack([0 * extra, extra], 1)
    paddings = crops + margins
    parts = tuple(map(int, (sides + paddings.sum(1)) // blocks))
    batch, row, less = 2 * int(np.prod(blocks)), (1,) * (2 - len(sides)), [n - 2 for n in parts]
    inputs = (x, ints(model, blocks), ints(model, paddings))
    x = model.op("SPACE_TO_BATCH_ND", inputs, T((batch, *parts, 4), dtype, *given))
    if row:
        x = model.op("EXPAND_DIMS", (x, ints(model, 1)), T((batch, 1, *parts, 4), dtype, *given))
    shape = (1 if depthwise else 4, *row, *[3] * len(sides), 4)
    weights = T(shape, dtype, None if real else 0.01, data=rng.integers(-99, 99, shape))
    bias = T(
        (4,), dtype if real else "int32", None if real else 5e-4, data=rng.integers(99, size=4)
    )
    kind = ("CONV_2D", o.Conv2DOptions(VALID, 1, 1, 1, 1))
    if depthwise:
        kind = ("DEPTHWISE_CONV_2D", o.DepthwiseConv2DOptions(VALID, 1, 1, 1, 1, 1))
    result = T((batch, *row, *less, 4), dtype, *made)
    x = model.op(kind[0], (x, model.add(weights), model.add(bias)), result, kind[1])
    if between:
        x = model.op("RELU", (x,), result)
    if row:
        x = model.op(
            "RESHAPE", (x, ints(model, [-1, *less, 4])), T((batch, *less, 4), dtype, *made)
        )
    whole = T((2, *map(int, np.multiply(less, blocks) - extra), 4), dtype, *made)
    model.outputs.append(model.op("BATCH_TO_SPACE_ND", (x, inputs[1], ints(model, crops)), whole))
    return model.to_bytes()


DILATED = {
    "causal": ((11,), (4,), [[0, 0]], {"before": 8}),
    "same": ((11,), (3,), [[3, 3]], {"depthwise": True}),
    "image": ((7, 10), (2, 3), [[2, 2], [3, 3]], {}),
    "valid": ((9, 8), (3, 2), [[0, 0], [0, 0]], {"depthwise": True}),
    "not joined": ((7, 10), (2, 3), [[2, 2], [1, 3]], {"between": True}),
    "sequence not joined": ((9,), (2,), [[3, 1]], {"between": True}),
}


def unsigned_network(outliers):
    """Return a network as TensorFlow 1 quantised it; that share of weights needs nine bits."""
    rng, model = np.random.default_rng(2), Model()

    def weighted(name, x, shape, result, options, zero):
        steps = rng.integers(-min(zero, 127), min(255 - zero, 127), shape) + zero
        steps[rng.random(shape) < outliers] = 0 if zero > 128 else 255
        scale, count = model.tensors[x].scale / 256, result.shape[-1]
        bias = T((count,), "int32", scale, data=rng.integers(-999, 999, count))
        constants = map(model.add, (T(shape, "uint8", 1 / 256, zero, steps), bias))
        return model.op(name, (x, *constants), result, options)

    def image(depth, scale, zero, side=5):
        return T((2, side, side, depth), "uint8", scale, zero)

    x = model.input(image(3, 1 / 128, 128, 9))
    options = o.Conv2DOptions(SAME, 2, 2, 1, 1, 3)
    x = weighted("CONV_2D", x, (7, 3, 3, 3), image(7, 6 / 255, 0), options, 157)
    options = o.DepthwiseConv2DOptions(SAME, 1, 1, 2, 2, 2)
    y = weighted("DEPTHWISE_CONV_2D", x, (1, 3, 3, 14), image(14, 0.02, 140), options, 100)
    options = o.Conv2DOptions(VALID, 1, 1, 1, 1)
    y = weighted("CONV_2D", y, (7, 1, 1, 14), image(7, 0.02, 111), options, 140)
    y = model.op("ADD", (x, y), image(7, 0.03, 90), o.AddOptions())
    y = model.op("CONCATENATION", (x, y), image(14, 0.03, 90), o.ConcatenationOptions(3))
    model.outputs += [y, model.op("LOGISTIC", (y,), image(14, 1 / 256, 0))]
    model.outputs.append(
        model.op("AVERAGE_POOL_2D", (y,), image(14, 0.03, 90), o.Pool2DOptions(SAME, 1, 1, 2, 3))
    )
    y = model.op("MAX_POOL_2D", (y,), image(14, 0.03, 90, 3), o.Pool2DOptions(VALID, 1, 1, 3, 3))
    y = model.op("AVERAGE_POOL_2D", (y,), image(14, 0.03, 90, 1), o.Pool2DOptions(1, 1, 1, 3, 3))
    y = model.op("RESHAPE", (y, ints(model, [2, 14])), T((2, 14), "uint8", 0.031, 90))
    scores = T((2, 9), "uint8", 0.05, 120)
    y = weighted("FULLY_CONNECTED", y, (9, 14), scores, o.FullyConnectedOptions(), 119)
    model.outputs += [
        y,
        model.op("SOFTMAX", (y,), T((2, 9), "uint8", 1 / 256), o.SoftmaxOptions(1)),
    ]
    return model.to_bytes()


def detector(dtype, **changes):
    """Return the end of an SSD. As in exported files, its outputs have no shapes."""
    rng, model, boxes = np.random.default_rng(4), Model(), 60
    anchors = np.hstack([rng.uniform(0.3, 0.7, (boxes, 2)), rng.uniform(0.2, 0.5, (boxes, 2))])
    steps = ((None, 0),) * 2 if dtype == "float32" else ((0.03, 3), (1 / 256, -128))
    if dtype == "uint8":
        steps, anchors = (
            ((0.03, 131), (1 / 256, 0)),
            T((boxes, 4), dtype, 1 / 256, 0, anchors * 256),
        )
    inputs = [model.input(T((1, boxes, 4), dtype, *each)) for each in steps]
    if dtype == "int8":
        inputs = [model.op("DEQUANTIZE", (n,), T((1, boxes, 4), "float32")) for n in inputs]
    inputs.append(
        model.add(anchors if dtype == "uint8" else T((boxes, 4), "float32", data=anchors))
    )
    model.outputs += [model.add(T((), "float32")) for _ in range(4)]
    model.operators.append(Op("CUSTOM", tuple(inputs), tuple(model.outputs)))
    options = {"max_detections": 12, "max_classes_per_detection": 1, "num_classes": 3}
    options |= {"nms_score_threshold": 0.6, "nms_iou_threshold": 0.3, "y_scale": 10.0}
    options |= {"x_scale": 9.0, "h_scale": 5.0, "w_scale": 4.0} | changes
    tree = unpack(model.to_bytes())
    tree.operatorCodes[-1].customCode = "TFLite_Detection_PostProcess"
    tree.subgraphs[0].operators[-1].customOptions = list(flexbuffers.Dumps(options))
    return pack(tree)
