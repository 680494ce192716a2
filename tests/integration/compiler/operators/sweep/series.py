"""The models of the sweep. A series is one kind of layer, which can be written in any size."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple

import numpy as np
from onnx import TensorProto, helper

import tinymlaas
from tests.integration.compiler.operators.sweep.specimens import (
    INFERENCES,
    HandMadeProgram,
    ModelFile,
    Specimen,
)
from tests.support.compiler import rounded_networks
from tests.support.compiler.banded_models import draw_banded
from tests.support.compiler.chain_graphs import Chain
from tests.support.compiler.int8_graphs import Network, PowerNetwork
from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators.litert_cases import detector
from tests.support.compiler.operators.networks import KIND
from tests.support.compiler.operators.options import FullyConnectedOptions, SoftmaxOptions
from tests.support.compiler.operators.schema import Model, T
from tests.support.compiler.signal_front_ends import end_of
from tests.support.models.tflite.layer_cases import OF_POSITIVES, WRITERS, Layers
from tests.support.random_trees import Ensembles
from tinymlaas.compiler.kernels.elementwise.chains.worth import MIN_SIZE as MIN_CHAIN_SIZE
from tinymlaas.compiler.layers import ExternalCallLayer
from tinymlaas.compiler.layers.history import HistoryLayer
from tinymlaas.compiler.layers.steps import Program, Step, Value
from tinymlaas.compiler.passes.front_end import prepend_feature_extraction
from tinymlaas.contract.front_ends.image_front_end import image_front_end
from tinymlaas.contract.front_ends.scale_front_end import scale_front_end
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.models.features.extraction import Extractor
from tinymlaas.models.features.image import preprocess
from tinymlaas.models.features.scaling import Scaler

_INTEGERS = ("int8", "int16")
_USUAL_TYPES = (*_INTEGERS, "float32")


class Sides(NamedTuple):
    """The sizes of a layer. Each series uses those that it has."""

    height: int
    width: int
    # Of the input: channels, taps or the length of a row.
    depth: int
    # Of the output: channels or units. Some series take it as the length of their window.
    count: int


@dataclass(frozen=True, eq=False)
class Series:
    """A kind of layer. Its `long_sides` are also tried at the limits of instructions."""

    name: str
    write: Callable[[Sides], Specimen]
    long_sides: Sequence[str] = ("depth",)


# Layers of TFLite. Each function adds its layer to a graph, and returns the result.


def _image(graph: Layers, sides: Sides):
    return graph.input(1, sides.height, sides.width, sides.depth)


def _convolution(window, stride, graph: Layers, sides: Sides, **how):
    return graph.conv(_image(graph, sides), sides.count, window, stride, sides.count % 2, **how)


def _depthwise(window, stride, graph: Layers, sides: Sides):
    return graph.conv(_image(graph, sides), None, window, stride, sides.count % 2)


def _idle_depthwise(window, graph: Layers, sides: Sides):
    """Write a depthwise layer of which every fifth channel saw only zeros in its training."""
    x = _image(graph, sides)
    x.samples[..., 1::5] = 0
    return graph.conv(x, None, window, 1, sides.count % 2)


def _long_depthwise(graph: Layers, sides: Sides):
    x = graph.input(1, 1, sides.count + sides.width, sides.depth)
    return graph.conv(x, None, (1, sides.count), same=False)


def _long_window(graph: Layers, sides: Sides, *, vertical: bool = False, dilation: int = 1):
    """Write a window of `depth` taps of one to three channels, along one axis."""
    same = sides.count % 3 > 0
    length = 40 + 5 * sides.width + (0 if same else dilation * sides.depth)
    order = slice(None, None, -1 if vertical else 1)
    x = graph.input(1, *(1 + sides.height % 2, length)[order], 1 + sides.width % 3)
    window = (1, 2 + sides.depth)[order]
    stride = 1 + sides.height % 3 // 2
    return graph.conv(x, sides.count, window, stride, sides.count % 2, dilation=dilation, same=same)


def _depth_multiplier(sides: Sides) -> ModelFile:
    """Write a depthwise window across all rows, as EEGNet has it."""
    multiplier = (2, 3, 4, 8, 2, 16)[sides.count % 6]
    net = Network(sides.depth, (1, sides.height, sides.width, 1 + sides.depth))
    window = (sides.height, 1 + sides.width % 3 // 2)
    return ModelFile(net.conv(None, window, padding=1, multiplier=multiplier).finish().to_bytes())


def _write_power_of_two_convolution(
    window, sides: Sides, *, is_depthwise: bool = False
) -> ModelFile:
    """Write a layer whose sums are mostly rescaled by powers of two."""
    net = PowerNetwork(sum(sides), (1, sides.height, sides.width, sides.depth))
    return ModelFile(net.conv(None if is_depthwise else sides.count, window).finish().to_bytes())


def _write_power_of_two_dense(sides: Sides) -> ModelFile:
    net = PowerNetwork(sum(sides), (sides.height, sides.depth))
    return ModelFile(net.dense(sides.count, sides.depth).finish().to_bytes())


def _grouped(graph: Layers, sides: Sides):
    x = graph.input(1, sides.height, sides.width, 2 * sides.depth)
    return graph.grouped(x, 2 * sides.count, 2, (1 + sides.height % 2 * 2,) * 2)


def _transposed(graph: Layers, sides: Sides):
    return graph.upsample(_image(graph, sides), sides.count, 2 + sides.height % 2 * 2)


def _dense(graph: Layers, sides: Sides):
    return graph.dense(graph.input(1, sides.depth), sides.count, sides.width % 2)


def _deep_dense(graph: Layers, sides: Sides):
    return graph.dense(graph.input(1, 32 + sides.depth), sides.count, sides.width % 2)


def _dense_rows(graph: Layers, sides: Sides):
    return graph.dense(graph.input(sides.width, sides.depth), sides.count, sides.height % 2)


def _product(graph: Layers, sides: Sides, *, turned: bool):
    shape = (sides.count, sides.depth) if turned else (sides.depth, sides.count)
    left = graph.input(1, sides.width, sides.depth)
    return graph.matmul(left, graph.input(1, *shape), turned=turned)


def _lstm(graph: Layers, sides: Sides):
    return graph.lstm(graph.input(1, sides.height, sides.depth), sides.count)


def _svdf(graph: Layers, sides: Sides):
    return graph.svdf(graph.input(1, sides.depth), sides.count, sides.width)


def _long_pool(kind: str, graph: Layers, sides: Sides):
    return graph.pool(graph.input(1, 2, 2 * sides.count, sides.depth), (1, sides.count), kind)


def _softmax(graph: Layers, sides: Sides):
    return graph.softmax(graph.input(sides.height, sides.depth))


def _flat(name: str, graph: Layers, sides: Sides):
    """Write a layer of `layer_cases` with just `depth` elements."""
    return WRITERS[name](graph, 1, 1, sides.depth).result


def _of_image(name: str, graph: Layers, sides: Sides):
    """Write a layer of `layer_cases`."""
    return WRITERS[name](graph, sides.height, sides.width, sides.depth).result


def _standardise(graph: Layers, sides: Sides):
    x = graph.input(1, sides.height, sides.depth)
    centred = graph.binary("SUB", x, graph.mean(x, 2, keep=True))
    variance = graph.mean(graph.binary("MUL", centred, centred), 2, keep=True)
    factor = graph.function("RSQRT", graph.binary("ADD", variance, 0.1))
    return graph.binary("MUL", centred, factor)


def _normalise_as_keras(graph: Layers, sides: Sides):
    def per_column(low: float, high: float):
        values = np.random.default_rng(sides).uniform(low, high, sides.depth)
        number = graph._tensor(values.shape, "int8", high / 127, 0, np.rint(values * 127 / high))
        return replace(x, number=number, samples=values.reshape(1, 1, 1, -1))

    x = graph.input(1, sides.height, sides.depth)
    mean = graph.mean(x, 2, keep=True)
    variance = graph.mean(graph.binary("SQUARED_DIFFERENCE", x, mean), 2, keep=True)
    inverse = graph.function("RSQRT", graph.binary("ADD", variance, 0.1))
    factor = graph.binary("MUL", inverse, per_column(0.5, 1.5))
    shift = graph.binary("SUB", per_column(-0.3, 0.3), graph.binary("MUL", mean, factor))
    return graph.binary("ADD", graph.binary("MUL", x, factor), shift)


def _quantise(graph: Layers, sides: Sides):
    return graph.converted("QUANTIZE", graph.input(1, sides.depth), "int8")


def _tflite(
    name: str,
    add_layer: Callable,
    dtypes: Sequence[str],
    long_sides: str = "depth",
    *,
    trained: bool = False,
) -> Iterator[Series]:
    def write(dtype: str, sides: Sides) -> ModelFile:
        graph = Layers(np.random.default_rng(sides), dtype, trained=trained)
        data = graph.file(add_layer(graph, sides))
        return ModelFile(data, positive_inputs=name in OF_POSITIVES)

    for dtype in dtypes:
        yield Series(f"{name} {dtype}", partial(write, dtype), long_sides.split())


def _weighted_layers() -> Iterator[Series]:
    all_sides = "depth count width"
    for window, stride in (((1, 1), 1), ((3, 3), 1), ((3, 3), 2), ((1, 5), 1)):
        name = f"CONV_2D {window[0]}x{window[1]}/{stride}"
        yield from _tflite(name, partial(_convolution, window, stride), _USUAL_TYPES, all_sides)
    dilated = partial(_convolution, (2, 3), 1, dilation=2)
    yield from _tflite("CONV_2D dilated", dilated, _USUAL_TYPES, all_sides)
    yield from _tflite("CONV_2D 3x3/1", partial(_convolution, (3, 3), 1), ["uint8"])
    yield from _tflite("CONV_2D signal", _long_window, _INTEGERS, all_sides)
    yield from _tflite("CONV_2D signal in columns", partial(_long_window, vertical=True), _INTEGERS)
    yield from _tflite(
        "CONV_2D signal dilated", partial(_long_window, dilation=3), _INTEGERS, "count"
    )
    yield Series("DEPTHWISE_CONV_2D multiplier", _depth_multiplier, ("depth",))
    yield from _tflite("CONV_2D groups", _grouped, _USUAL_TYPES, "depth count")
    for window, stride in (((3, 3), 1), ((3, 3), 2), ((5, 5), 1), ((1, 3), 1), ((3, 1), 1)):
        name = f"DEPTHWISE_CONV_2D {window[0]}x{window[1]}/{stride}"
        yield from _tflite(name, partial(_depthwise, window, stride), _USUAL_TYPES, "depth width")
    yield from _tflite("DEPTHWISE_CONV_2D 1-D", _long_depthwise, _USUAL_TYPES, "count")
    for window in ((1, 1), (3, 3)):
        name = f"CONV_2D {window[0]}x{window[1]} trained"
        yield from _tflite(name, partial(_convolution, window, 1), _INTEGERS, trained=True)
    for window in ((3, 3), (5, 5), (1, 3)):
        name = f"DEPTHWISE_CONV_2D {window[0]}x{window[1]} trained"
        yield from _tflite(name, partial(_idle_depthwise, window), _INTEGERS, trained=True)
    for window in ((1, 1), (3, 3)):
        name = f"CONV_2D {window[0]}x{window[1]} shifted"
        yield Series(name, partial(_write_power_of_two_convolution, window), ("depth", "count"))
    shifted_depthwise = partial(_write_power_of_two_convolution, (3, 3), is_depthwise=True)
    yield Series("DEPTHWISE_CONV_2D 3x3 shifted", shifted_depthwise, ("depth", "width"))
    yield Series("FULLY_CONNECTED shifted", _write_power_of_two_dense, ("depth", "count"))
    yield from _tflite("TRANSPOSE_CONV", _transposed, _INTEGERS, "depth count")
    yield from _tflite("FULLY_CONNECTED", _dense, _USUAL_TYPES, "depth count")
    yield from _tflite("FULLY_CONNECTED deep", _deep_dense, ["int8"], "depth count")
    yield from _tflite("FULLY_CONNECTED rows", _dense_rows, _USUAL_TYPES, all_sides)
    yield from _tflite("BATCH_MATMUL", partial(_product, turned=False), _USUAL_TYPES, all_sides)
    turned = partial(_product, turned=True)
    yield from _tflite("BATCH_MATMUL turned", turned, _USUAL_TYPES, all_sides)
    yield from _tflite("LSTM", _lstm, ["int8"])
    yield from _tflite("SVDF", _svdf, ["int8"], all_sides)


# Layers of `layer_cases`, by their names there.
_FLAT_LAYERS = {
    "ADD": _USUAL_TYPES,
    "MUL": _USUAL_TYPES,
    "DIV": ["float32"],
    "LOGISTIC": _USUAL_TYPES,
    "TANH": _USUAL_TYPES,
    "LEAKY_RELU": ["int16", "float32"],
    "HARD_SWISH": ["float32"],
    "EXP": ["float32"],
    "SQRT": ["float32"],
    "QUANTIZE": _INTEGERS,
    "DEQUANTIZE": _INTEGERS,
    "CAST": ["float32"],
}
_IMAGE_LAYERS = {
    "MAX_POOL_2D 2x2/2": _USUAL_TYPES,
    "MAX_POOL_2D 3x3/2": _USUAL_TYPES,
    "AVERAGE_POOL_2D 3x3": (*_USUAL_TYPES, "uint8"),
    "AVERAGE_POOL_2D global": _USUAL_TYPES,
    "MEAN of pixels": _USUAL_TYPES,
    "MEAN of rows": _INTEGERS,
    "SUM of channels": _USUAL_TYPES,
    "RESIZE_BILINEAR": ["int8"],
    "RESIZE_NEAREST_NEIGHBOR": ["int8"],
    "ADD": _INTEGERS,
    "SUB": _INTEGERS,
    "MUL": _INTEGERS,
    "LOGISTIC": ["int16"],
    "TANH": ["int16"],
    "LEAKY_RELU": ["int16"],
    "SQUARED_DIFFERENCE": ["int8"],
    "ADD by channel": _USUAL_TYPES,
    "MUL by channel": _USUAL_TYPES,
    "SUB by pixel": _USUAL_TYPES,
    "MUL by pixel": ["int8"],
    "ADD to each row": ["int8"],
    "MAXIMUM": ["int8"],
    "PRELU": ["int8", "float32"],
    "HARD_SWISH": ["int8"],
    "CONCATENATION": ["int8"],
    "PAD": _USUAL_TYPES,
    "STRIDED_SLICE": ["int8"],
    "TRANSPOSE": _USUAL_TYPES,
    "GATHER": ["int8"],
    "ARG_MAX": ["int8", "float32"],
    "REDUCE_MAX": ["int8", "float32"],
    "SELECT_V2 by GREATER": ["int8"],
    "L2_NORMALIZATION": ["int8"],
    "LOG_SOFTMAX": ["int8"],
}


def _softmax_int8(sides: Sides) -> ModelFile:
    """With a smaller scale, TFLM would abort on long rows: it takes only sums below 512."""
    model = Model()
    shape = (sides.height, sides.depth)
    x = model.input(T(shape, "int8", 0.1, 3))
    shares = T(shape, "int8", 1 / 256, -128)
    model.outputs.append(model.op("SOFTMAX", (x,), shares, SoftmaxOptions(1.0)))
    return ModelFile(model.to_bytes())


def _prelu_with_constant_slopes(sides: Sides) -> ModelFile:
    model = Model()
    shape = (1, sides.height, sides.width, sides.depth)
    slopes = np.random.default_rng(sides).integers(-127, 128, (1, 1, sides.depth))
    operands = model.input(T(shape, *KIND)), model.add(T(slopes.shape, "int8", 0.003, 0, slopes))
    model.outputs.append(model.op("PRELU", operands, T(shape, "int8", 0.7 * KIND[1], -60)))
    return ModelFile(model.to_bytes())


def _dense_of_int8_weights(weights: np.ndarray, rows: int, *kind) -> ModelFile:
    model = Model()
    count, depth = weights.shape
    x = model.input(T((rows, depth), *kind))
    operands = x, model.add(T(weights.shape, "int8", 0.003, 0, weights)), -1
    result = T((rows, count), *kind)
    model.outputs.append(model.op("FULLY_CONNECTED", operands, result, FullyConnectedOptions(0)))
    return ModelFile(model.to_bytes())


def _dynamic_range(sides: Sides) -> ModelFile:
    weights = np.random.default_rng(sides).integers(-127, 128, (sides.count, sides.depth))
    return _dense_of_int8_weights(weights, sides.height, "float32")


def _draw_bands(sides: Sides, channels: int) -> np.ndarray:
    return draw_banded(np.random.default_rng(sides), channels, 12 * (sides.depth + 4), sides.depth)


def _banded_int8(sides: Sides) -> ModelFile:
    return _dense_of_int8_weights(np.rint(127 * _draw_bands(sides, 16)), 1, *KIND)


def _computed_weights(sides: Sides) -> ModelFile:
    model = Model()
    operands = (
        model.input(T((sides.height, sides.depth), *KIND)),
        model.input(T((sides.count, sides.depth), "int8", 0.002, 0)),
        model.add(T((sides.count,), "int32", 0.002 * KIND[1], 0, np.arange(sides.count))),
    )
    result = T((sides.height, sides.count), *KIND)
    model.outputs.append(model.op("FULLY_CONNECTED", operands, result, FullyConnectedOptions(0)))
    return ModelFile(model.to_bytes())


def _chain(dtype: str, links: Sequence[Callable], sides: Sides) -> ModelFile:
    """Small layers are not fused, so there are enough rows for any width and depth."""
    height = max(sides.height, -(-MIN_CHAIN_SIZE // (sides.width * sides.depth)))
    chain = Chain(sum(sides), dtype, (1, height, sides.width, sides.depth))
    x = chain.input(4 + sides.count)
    for link in links:
        x = link(chain, x)
    return ModelFile(chain.finish(x).to_bytes())


def _gate_by_pixel(chain: Chain, x: int) -> int:
    return chain.pair("MUL", x, chain.input(1, (*chain.shape[:3], 1)))


def _chains() -> Iterator[Series]:
    for name, links, dtypes in (
        ("swish", [Chain.swish], ["int16"]),
        ("hard swish", [Chain.hard_swish], ["int16"]),
        ("swish and residual", [Chain.swish, Chain.residual], _INTEGERS),
        ("gate and residual", [Chain.gate, Chain.residual], _INTEGERS),
        ("gates by channel and pixel", [Chain.gate, _gate_by_pixel], ["int16"]),
    ):
        for dtype in dtypes:
            yield Series(f"{name} {dtype}", partial(_chain, dtype, links), ("depth", "width"))


def _other_tflite_layers() -> Iterator[Series]:
    for name, dtypes in _FLAT_LAYERS.items():
        yield from _tflite(name, partial(_flat, name), dtypes)
    for name, dtypes in _IMAGE_LAYERS.items():
        yield from _tflite(f"{name} of an image", partial(_of_image, name), dtypes, "depth width")
    for kind in ("MAX", "AVERAGE"):
        yield from _tflite(f"{kind}_POOL_2D 1-D", partial(_long_pool, kind), _INTEGERS, "count")
    yield from _tflite("SOFTMAX", _softmax, ["int16", "float32"])
    yield Series("SOFTMAX int8", _softmax_int8)
    yield from _tflite("QUANTIZE", _quantise, ["float32"])
    yield from _tflite("layer normalisation", _standardise, ["int8"])
    yield from _tflite("Keras's layer normalisation", _normalise_as_keras, ["int8"])
    yield Series("PRELU with constant slopes", _prelu_with_constant_slopes, ("depth", "width"))
    yield Series("dynamic range", _dynamic_range)
    yield Series("banded int8", _banded_int8, ())
    yield Series("computed weights", _computed_weights)
    yield Series("detection", lambda n: ModelFile(detector("float32", max_detections=n.depth)), ())


# Layers of ONNX.


def _banded_floats(sides: Sides) -> bytes:
    bands = _draw_bands(sides, 160)
    net = Net(1, bands.shape[1])
    return net.model(net("MatMul", "x", bands.T))


def _recurrent(kind: str, sides: Sides) -> bytes:
    return rounded_networks.recurrent(kind, sides.depth, sides.count)


def _rounded_dense(sides: Sides) -> bytes:
    dense = rounded_networks.dense(16 + sides.depth, 16 + sides.count)
    return rounded_networks.with_int8_weights(dense)


def _rounded_lstm(sides: Sides) -> bytes:
    lstm = rounded_networks.recurrent("LSTM", 16 + sides.depth, 8 + sides.count)
    return rounded_networks.with_int8_weights(lstm)


def _layer_norm(sides: Sides) -> bytes:
    net = Net(sides.height, sides.depth)
    return net.model(net("LayerNormalization", "x", *net.weights(2, sides.depth)))


def _write_fusable_swish(sides: Sides, *, after_convolution: bool) -> bytes:
    """Write steps that Linux's kernels fuse. The convolution makes vector kernels worthwhile."""
    # With a long side, only an image of one row fits into the simulators' memories.
    height = 1 if max(sides) > 100 else 4 + sides.height
    net = Net(1, sides.depth, height, 4 + sides.width)
    convolution = net.conv("x", sides.count, sides.depth, 3, 3, pads=[1, 1, 1, 1])
    x = convolution if after_convolution else "x"
    swish = net("Mul", x, net("Sigmoid", x))
    return net.model(swish) if after_convolution else net.model(swish, convolution)


def _distances(sides: Sides) -> bytes:
    net = Net(1, sides.depth)
    differences = net("Sub", "x", net.weights(sides.count, 1, sides.depth))
    return net.model(net("ReduceSum", net("Abs", differences), [-1], keepdims=0))


def _svm(sides: Sides) -> bytes:
    rng = np.random.default_rng(sides)
    node = helper.make_node(
        "SVMRegressor",
        ["x"],
        ["y"],
        domain="ai.onnx.ml",
        kernel_type="RBF",
        kernel_params=[0.5 / sides.depth, 0.0, 3.0],
        n_supports=sides.count,
        support_vectors=rng.normal(size=sides.count * sides.depth).tolist(),
        coefficients=rng.normal(size=sides.count).tolist(),
        rho=[0.1],
    )
    x = helper.make_tensor_value_info("x", TensorProto.FLOAT, [1, sides.depth])
    y = helper.make_tensor_value_info("y", TensorProto.FLOAT, [1, 1])
    opsets = [helper.make_opsetid("", 17), helper.make_opsetid("ai.onnx.ml", 1)]
    graph = helper.make_graph([node], "svm", [x], [y])
    return helper.make_model(graph, opset_imports=opsets, ir_version=8).SerializeToString()


def _trees(sides: Sides) -> bytes:
    """The multiples of 15 are the seeds for which onnxruntime has the types and operators."""
    return Ensembles(15 * sides.depth, 1).model.SerializeToString()


def _spectrum(sides: Sides) -> bytes:
    length = 4 + 2 * sides.depth
    net = Net(1, length + 2, 1)
    spectrum = net("STFT", "x", np.int64(2), np.hanning(length), np.int64(length), onesided=1)
    return net.model(spectrum)


def _filter_bank(sides: Sides) -> bytes:
    net = Net(1, 64, 1)
    spectrum = net("STFT", "x", np.int64(8), np.hanning(64), np.int64(64), onesided=1)
    power = net("ReduceSum", net("Mul", spectrum, spectrum), np.array([-1]), keepdims=0)
    middles = np.linspace(0, 32, 8 + sides.depth)[:, None]
    filters = np.maximum(1 - abs(np.arange(33) - middles) / 2, 0)
    return net.model(net("MatMul", power, filters.T))


def _assignments(sides: Sides) -> bytes:
    """Assign to a constant row, and to one that the input chooses."""
    net = Net(4, sides.depth)
    row = net("Relu", net("Slice", "x", [0], [1], [0]))
    position = net("Cast", net("Slice", row, [0], [1], [1]), to=TensorProto.INT64)
    return net.model(net("ScatterND", net("ScatterND", "x", [[2]], row), position, row))


def _top(sides: Sides) -> bytes:
    net = Net(sides.height, sides.depth)
    return net.model(*net("TopK", "x", [min(sides.depth, sides.count)], results=2))


def _suppression(sides: Sides) -> bytes:
    """No box is suppressed, so that onnxruntime's result has the module's fixed shape."""
    net = Net(1, sides.depth, 4)
    net.inputs["scores"] = (1, 1, sides.depth)
    return net.model(net("NonMaxSuppression", "x", "scores", [min(sides.depth, 3)], [1.0], [-9.0]))


def _copy(sides: Sides) -> bytes:
    net = Net(1, sides.depth)
    return net.model(net("Flatten", "x"))


def _onnx(name: str, write: Callable[[Sides], bytes], long_sides: str = "") -> Series:
    return Series(name, lambda sides: ModelFile(write(sides)), long_sides.split())


def _onnx_layers() -> Iterator[Series]:
    yield _onnx("banded float32", _banded_floats)
    yield _onnx("LSTM float32", partial(_recurrent, "LSTM"), "depth")
    yield _onnx("GRU float32", partial(_recurrent, "GRU"), "depth")
    yield _onnx("dense with int8 weights", _rounded_dense, "depth count")
    yield _onnx("LSTM with int8 weights", _rounded_lstm, "depth")
    yield _onnx("LayerNormalization", _layer_norm, "depth")
    yield _onnx("swish float32", partial(_write_fusable_swish, after_convolution=False), "width")
    yield _onnx(
        "convolution and swish", partial(_write_fusable_swish, after_convolution=True), "count"
    )
    yield _onnx("distances", _distances, "depth count")
    yield _onnx("SVM", _svm, "depth count")
    yield _onnx("trees", _trees)
    yield _onnx("spectrum", _spectrum)
    yield _onnx("filter bank", _filter_bank)
    yield _onnx("assignments", _assignments)
    yield _onnx("TopK", _top)
    yield _onnx("NonMaxSuppression", _suppression)
    yield _onnx("copy", _copy)


# Layers that no model file becomes.


def _only_front_end(front_end) -> Program:
    features = Value("features", front_end.feeds.shape, front_end.feeds.dtype)
    return prepend_feature_extraction(Program({0: features}, (), (0,), (0,)), front_end)


_MFCC = {"kind": "mfcc", "like": "kaldi", "coefficients": 4}
_MICRO = {"kind": "micro", "high": 3800}


def _signal(kind: dict, sides: Sides, *, fpu: bool = True) -> HandMadeProgram:
    keys = kind | {"sample_rate": 8000, "hop": 20}
    keys |= {"window": 24 + sides.width, "bands": 4 + sides.depth}
    front_end = end_of(keys, 2, ("float32", None), fpu=fpu)

    def extract(clips: np.ndarray) -> list[np.ndarray]:
        return [Extractor(front_end)([clip])[0] for clip in clips]

    return HandMadeProgram(_only_front_end(front_end), extract)


def _camera(sides: Sides) -> HandMadeProgram:
    keys = {"kind": "image", "format": "rgb565-le", "width": 4 + 2 * sides.width, "height": 4}
    keys["deviation"] = 255
    feeds = TensorSpec(name="x", shape=(1, 4, 3 + sides.depth, 3), dtype="float32")
    front_end = image_front_end(tinymlaas.read_features(keys), feeds)
    compute = partial(preprocess, front_end.features, feeds=feeds)
    return HandMadeProgram(_only_front_end(front_end), compute)


def _scaling(sides: Sides) -> HandMadeProgram:
    keys = {"kind": "scale", "mean": np.arange(sides.depth) / 4, "std": 0.02}
    feeds = TensorSpec(name="x", shape=(1, sides.width, sides.depth), dtype="int8")
    front_end = scale_front_end(tinymlaas.read_features(keys | {"layout": "channels-last"}), feeds)
    return HandMadeProgram(_only_front_end(front_end), Scaler(front_end).scale)


def _history(sides: Sides) -> HandMadeProgram:
    fresh = Value("fresh", (sides.height, sides.depth), DType.INT8)
    shape = (sides.height, INFERENCES * sides.depth)
    history = replace(fresh, shape=shape, initial=np.zeros(shape, np.int8))
    step = Step(HistoryLayer(*shape, sides.depth, primed=False), (0,), (1,), "history")
    program = Program({0: fresh, 1: history}, (step,), (0,), (1,))

    def shift(inputs: np.ndarray) -> list[np.ndarray]:
        columns = np.hstack([history.initial, *inputs])
        return [columns[:, (n + 1) * sides.depth :][:, : shape[1]] for n in range(INFERENCES)]

    return HandMadeProgram(program, shift)


def _external_call(sides: Sides) -> HandMadeProgram:
    loop = f"for (int i = 0; i < {sides.depth}; i++) y[i] = -x[i];"
    layer = ExternalCallLayer(
        function="negate",
        definitions=(("negate", f"static void negate(const float *x, float *y) {{ {loop} }}"),),
        arguments=(("const float", "in", 0), ("float", "out", 0)),
        inputs=1,
        outputs=1,
        scratch_bytes=0,
        alignment=4,
        preserved=(),
    )
    tensor = Value("x", (sides.depth,), DType.FLOAT32)
    program = Program({0: tensor, 1: tensor}, (Step(layer, (0,), (1,), "call"),), (0,), (1,))
    return HandMadeProgram(program, np.negative)


SERIES = (
    *_weighted_layers(),
    *_other_tflite_layers(),
    *_chains(),
    *_onnx_layers(),
    Series("features in floats", partial(_signal, _MFCC), ()),
    Series("features of TFLM's micro front end", partial(_signal, _MICRO), ()),
    Series("features in fixed point", partial(_signal, _MFCC, fpu=False), ()),
    Series("camera", _camera, ()),
    Series("scaling", _scaling, ()),
    Series("history", _history, ()),
    Series("external call", _external_call, ()),
)
