"""Random Keras models, as TensorFlow's converter writes them in float, dynamic range and int8.

Others are converted in float, and then quantised by a recipe of Google's ai-edge-quantizer.
"""

from __future__ import annotations

import contextlib
import io
from dataclasses import dataclass
from unittest import mock

import numpy as np

from tests.fuzz.graphs.graph import Graph, Node, NoReference, draw_flat_inputs, is_defined
from tests.fuzz.graphs.tflite_graph import open_litert
from tests.support.compiler.operators.running import Oracle
from tinymlaas.models.tflite.editing import make_portable, pack, unpack

FORMS = ("float", "dynamic range", "int8")
RECIPES = (
    *("static_wi8_ai8", "static_wi8_ai16", "weight_only_wi8_afp32", "weight_only_wi4_afp32"),
    *("dynamic_wi8_afp32", "dynamic_wi4_afp32", "dynamic_legacy_wi8_afp32", "dynamic_wi2c_afp32"),
    *("dynamic_wi4b32_afp32", "dynamic_wi8c_hr_afp32"),
)
"""Names in ``ai_edge_quantizer.recipe``. Its others differ only in bits or the size of blocks."""
_QUANTISED_ROUNDING = 2e-3  # half a step of int8


@dataclass
class ConvertedGraph(Graph):
    """A finished file, which counts as one node: it cannot be shrunk, or run in parts."""

    model: bytes = b""
    operators: frozenset[str] = frozenset()
    by_tflm: bool = False

    def file(self) -> bytes:
        return self.model

    def reference(self):
        if not self.by_tflm:
            lacking = self.operators & {"ELU", "SUM", "TILE"}  # no usable reference kernel
            kernels = "BUILTIN_WITHOUT_DEFAULT_DELEGATES" if lacking else "BUILTIN_REF"
            return open_litert(self.model, kernels)
        oracle = Oracle(make_portable(self.model))
        return lambda sample: oracle.run(sample, 1)

    def rounds(self, node: Node) -> bool:
        return False

    def list_operators(self) -> set[str]:
        return set(self.operators)


class _Network:
    """Draws layers over sequences of shape (steps, channels)."""

    def __init__(self, rng: np.random.Generator, *, for_recipe: bool = False) -> None:
        import keras

        keras.utils.clear_session(free_memory=False)
        keras.utils.set_random_seed(int(rng.integers(1 << 30)))
        self.rng = rng
        self.layers = keras.layers
        self.ops = keras.ops
        self.has_loop = False
        self.for_recipe = for_recipe
        x = given = keras.Input((self.pick(4, 6, 9), self.pick(3, 8, 40)), batch_size=1)
        x = self.normalise(x) if rng.random() < 0.6 else x
        for _ in range(self.pick(1, 1, 2)):
            x = self.pick(self.convolve, self.convolve, self.recur, self.recur, self.mix)(x)
        self.model = keras.Model(given, self.classify(x))
        for each in self.model.weights:  # biases start at zero, and the converter would drop them
            each.assign(each.numpy() + rng.normal(0, 0.05, each.shape))

    def pick(self, *items):
        return items[self.rng.integers(len(items))]

    def normalise(self, x):
        ops = self.ops
        over = {"axis": self.pick(1, 2, (1, 2)), "keepdims": True}
        return self.pick(
            lambda: (x - ops.min(x, **over)) * (1 / (ops.max(x, **over) - ops.min(x, **over))),
            lambda: x / ops.max(ops.abs(x), **over),
            lambda: x * (1 / ops.sqrt(ops.mean(x * x, **over))),
            lambda: (x - ops.mean(x, **over)) / ops.std(x, **over),
            lambda: ops.maximum(ops.log(ops.abs(x)) * 0.4, -3.0),
            lambda: self.layers.LayerNormalization()(x),
            lambda: self.layers.UnitNormalization()(x),
        )()

    def convolve(self, x):
        layers = self.layers
        activation = self.pick("relu", "relu", "relu6", "elu", "swish", "softplus", None)
        kind = self.pick(layers.Conv1D, layers.SeparableConv1D, layers.Conv1DTranspose)
        x = kind(self.pick(4, 16, 32), self.pick(1, 3), padding="same", activation=activation)(x)
        return self.pick(layers.BatchNormalization(), layers.MaxPool1D(2), layers.AvgPool1D(2))(x)

    def recur(self, x):
        layers = self.layers
        unroll = self.rng.random() < 0.15 or self.for_recipe  # recipes leave loops out
        self.has_loop |= not unroll
        kind = self.pick(layers.GRU, layers.GRU, layers.LSTM, layers.SimpleRNN)
        sequence = self.pick(True, False)
        layer = kind(self.pick(4, 20), return_sequences=sequence, unroll=unroll)
        x = (layers.Bidirectional(layer) if self.rng.random() < 0.2 else layer)(x)
        return x if sequence else layers.Reshape((4, -1))(x)

    def mix(self, x):
        layers = self.layers
        return self.pick(
            lambda: x + layers.MultiHeadAttention(2, 4)(x, x),
            lambda: x * layers.Dense(x.shape[-1], "sigmoid")(x),
            lambda: layers.Concatenate()([x, layers.PReLU()(layers.Dense(32)(x))]),
        )()

    def classify(self, x):
        layers = self.layers
        x = self.pick(layers.Flatten, layers.GlobalAvgPool1D, layers.GlobalMaxPool1D)()(x)
        if self.for_recipe:
            # From 256 KiB of weights on, the quantiser writes them behind the flatbuffer.
            for width in self.pick((64, 32), (1024, 544)):
                x = layers.Dense(width, "relu")(x)
        return layers.Dense(self.pick(3, 12), self.pick(None, "softmax", "sigmoid"))(x)


def draw_graph(rng: np.random.Generator, form: str) -> ConvertedGraph:
    """Return a random model in one of `FORMS` or `RECIPES`, with ordinary and flat samples."""
    network = _Network(rng, for_recipe=form in RECIPES)
    shape = network.model.input_shape
    ordinary = list(rng.normal(size=(20, *shape)).astype("f4"))
    with contextlib.redirect_stdout(io.StringIO()), contextlib.redirect_stderr(io.StringIO()):
        model = _convert(network, form, ordinary)
    graph = ConvertedGraph(["x"], ["y"], model=model)
    if form != "float":
        graph.rounding = _QUANTISED_ROUNDING
    # TFLM computes the sequence of an int8 loop wrongly, and lacks some operators.
    if form in ("int8", "static_wi8_ai8", "static_wi8_ai16") and not network.has_loop:
        with contextlib.suppress(RuntimeError):
            graph.by_tflm = bool(Oracle(make_portable(model)).run(ordinary[:1], 1))
    samples = [*ordinary[:4], np.zeros(shape, "f4"), *draw_flat_inputs(rng, shape)]
    samples, graph.operators = _keep_defined(model, samples)
    if not samples:
        raise NoReference("LiteRT runs no sample")
    graph.nodes = [Node(form, ("x",), ("y",), {"operators": sorted(graph.operators)})]
    run = graph.reference()
    graph.values = {"x": samples, "y": [run([x])[0] for x in samples]}
    return graph


def _convert(network: _Network, form: str, calibration: list[np.ndarray]) -> bytes:
    import tensorflow as tf

    converter = tf.lite.TFLiteConverter.from_keras_model(network.model)
    if form in RECIPES:
        return _apply_recipe(converter.convert(), form, calibration)
    if form == "int8" and network.has_loop:
        return _quantise_with_drawn_ranges(converter.convert(), network.rng)
    if form != "float":
        converter.optimizations = [tf.lite.Optimize.DEFAULT]
    if form == "int8":
        converter.representative_dataset = lambda: ([x] for x in calibration)
    return converter.convert()


def _apply_recipe(model: bytes, name: str, calibration: list[np.ndarray]) -> bytes:
    """Quantise with float inputs and outputs, as Ultralytics's exporter does."""
    from ai_edge_quantizer import qtyping, quantizer, recipe
    from ai_edge_quantizer.utils import tfl_interpreter_utils as interpreters

    create_interpreter = interpreters.create_tfl_interpreter

    def open_without_xnnpack(*arguments, **options):
        """The calibrator (0.10) reads scratch tensors too, which that delegate leaves empty."""
        return create_interpreter(*arguments, **options | {"use_xnnpack": False, "num_threads": 1})

    tool = quantizer.Quantizer(bytearray(model), getattr(recipe, name)())
    for end in (qtyping.TFLOperationName.INPUT, qtyping.TFLOperationName.OUTPUT):
        tool.update_quantization_recipe(".*", end, algorithm_key=recipe.AlgorithmName.NO_QUANTIZE)
    (signature,) = unpack(model).signatureDefs
    samples = [{signature.inputs[0].name.decode(): x} for x in calibration]
    try:
        with mock.patch.object(interpreters, "create_tfl_interpreter", open_without_xnnpack):
            ranges = tool.calibrate({signature.signatureKey.decode(): samples})
        return bytes(tool.quantize(ranges).quantized_model)
    except (RuntimeError, ValueError) as error:
        raise NoReference(f"ai-edge-quantizer refuses the model: {error}") from error


def _quantise_with_drawn_ranges(model: bytes, rng: np.random.Generator) -> bytes:
    """Run the converter's quantiser alone, since its calibrator crashes on a WHILE (2.22)."""
    from ai_edge_litert import schema_py_generated as schema
    from tensorflow.lite.python.convert import mlir_quantize

    tree = unpack(model)
    for tensor in (each for graph in tree.subgraphs for each in graph.tensors):
        if tensor.type == schema.TensorType.FLOAT32 and tree.buffers[tensor.buffer].data is None:
            tensor.quantization = schema.QuantizationParametersT()
            tensor.quantization.min = [-rng.uniform(2, 4)]
            tensor.quantization.max = [rng.uniform(2, 4)]
    return mlir_quantize(pack(tree))


def _keep_defined(model: bytes, samples: list[np.ndarray]):
    """Return the samples that have a defined answer, and the types of the model's operators."""
    from ai_edge_litert.interpreter import Interpreter, OpResolverType

    lite = Interpreter(
        model_content=model,
        experimental_op_resolver_type=OpResolverType.BUILTIN_WITHOUT_DEFAULT_DELEGATES,
        experimental_preserve_all_tensors=True,
    )
    lite.allocate_tensors()
    operators = lite._get_ops_details()
    floats = {x["index"] for x in lite.get_tensor_details() if x["dtype"] == np.float32}
    reads = [(op["op_name"], int(n)) for op in operators for n in op["inputs"] if n in floats]
    kept = []
    for x in samples:
        lite.set_tensor(lite.get_input_details()[0]["index"], x)
        with contextlib.suppress(RuntimeError):  # it refuses an int8 divisor of 0
            lite.invoke()
            if all(is_defined(name, lite.get_tensor(n)) for name, n in reads):
                kept.append(x)
    return kept, frozenset(op["op_name"] for op in operators)
