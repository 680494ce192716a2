"""Adds noise the size of rounding errors inside a model, to measure how far its outputs move.

Noise on the inputs alone misses two effects. A dynamic-range TFLite model rounds each layer's input
to 8 bits, so the last bit of a tanh can move a value by a whole step. And in any model, the mean of
equal values can be off by one ULP, which a normalisation then magnifies.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Any

import numpy as np

from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.arrays import Array
from tinymlaas.models.int8_weights import change_matrices
from tinymlaas.models.onnx.nodes import Builder, rewrite_nodes
from tinymlaas.models.tflite.appending import Appender
from tinymlaas.models.tflite.editing import add_buffer, pack, unpack
from tinymlaas.models.tflite.model import read_tflite

_NOISE = 2.0**-15
"""The relative noise before a layer that rounds its input to 8 bits. It moves a value by at most
1/256 of a quantisation step. It moves a value of half a step by at least one ULP of the tensor's
largest value."""
_PRODUCTS = ("BATCH_MATMUL", "CONV_2D", "DEPTHWISE_CONV_2D", "FULLY_CONNECTED")
_TFLITE_SUMS = (*_PRODUCTS, "AVERAGE_POOL_2D", "MEAN", "SUM")
_ONNX_SUMS = (
    "AveragePool",
    "Conv",
    "Gemm",
    "GlobalAveragePool",
    "GroupNormalization",
    "InstanceNormalization",
    "LayerNormalization",
    "MatMul",
    "MeanVarianceNormalization",
    "ReduceMean",
    "ReduceSum",
)
_FLOAT_NOISE = 4 * float(np.finfo(np.float32).eps)  # the largest relative change of a float
_FLAT_FACTOR = 16  # widens the margin for a constant input; see `choose_noise_margins`
_INT16_NOISE = 2.0**-14
"""A share of each weight. It moves a sum as far as rounding the inputs to 16 bits does, if their
peak is seven times their root mean square."""

NOISE_PATTERNS = 6  # how many patterns of `draw_factors` are tried
NOISE_MARGIN = 4.0
"""A correct module's error may be this many times the change that the noise causes in the
reference."""


def is_flat(sample: Sequence[Array]) -> bool:
    """Return whether one of a sample's inputs has the same value in all of its several elements."""
    return any(array.size > 1 and array.min() == array.max() for array in sample)


def choose_noise_margins(samples: Sequence[Sequence[Array]], *, linked: bool) -> Array:
    """Return for each sample the factor that turns measured rounding noise into a tolerance.

    A constant input gets a larger one, because a sum of equal terms always rounds the same way. If
    the samples are `linked` by state, so do all samples after it.
    """
    flat = np.array([*map(is_flat, samples)])
    flat = np.logical_or.accumulate(flat) if linked else flat
    return np.where(flat, _FLAT_FACTOR * NOISE_MARGIN, NOISE_MARGIN)


def draw_factors(shape: tuple[int, ...], pattern: int, seed: int) -> Array:
    """Return factors near 1 that change a tensor's floats by a few ULPs.

    `seed` identifies the tensor. Each odd `pattern` is the opposite of the one before it. Patterns
    0 and 1 move all elements the same way, since random changes cancel in a sum.
    """
    random = np.random.RandomState([pattern // 2, seed])
    signs = random.choice((-1, 1), shape) if pattern > 1 else 1
    noise = (-1) ** pattern * signs * random.uniform(0.5, 1, shape) * _FLOAT_NOISE
    return np.asarray(1 + noise, "<f4")


def add_noise_to_sums(data: bytes, form: ModelFormat, pattern: int) -> bytes:
    """Return the model `data` with rounding-sized noise around each layer that sums floats.

    Examples are convolutions and means. `pattern` selects one of several fixed patterns of noise.
    """
    if form is ModelFormat.ONNX:
        return add_onnx_noise(data, pattern, _ONNX_SUMS)
    tree = unpack(data)
    graph = read_tflite(data).graphs[0]
    sums = {layer.outputs[0] for layer in graph.operators if layer.name in _TFLITE_SUMS}
    inserted = 0  # the MULs added so far, each of which shifts the later operators' indices
    for index, operator in enumerate(graph.operators):
        for operand, number in enumerate(operator.inputs):
            is_summed = operator.name in _TFLITE_SUMS and operand == 0
            if (is_summed or number in sums) and graph.tensors[number].type == "FLOAT32":
                factor = _insert_mul(tree, tree.subgraphs[0], index + inserted, operand)
                inserted += 1
                values = draw_factors(graph.tensors[number].shape, pattern, index)
                tree.buffers[factor.buffer].data = np.frombuffer(values.tobytes(), np.uint8)
    return pack(tree)


def add_onnx_noise(data: bytes, pattern: int, operators: Collection[str] = ()) -> bytes:
    """Return the ONNX model `data` with rounding-sized noise before and after these `operators`.

    Without `operators`, all nodes get it. `pattern` selects one of several fixed patterns of noise.
    """
    import onnx

    model = onnx.shape_inference.infer_shapes(onnx.load_from_string(data))
    graph = model.graph
    types = {x.name: x.type.tensor_type for x in (*graph.input, *graph.value_info, *graph.output)}
    computed = {x.name for x in graph.input} - {x.name for x in graph.initializer}
    results = {node.output[0] for node in graph.node if node.op_type in operators}

    def multiply_inputs(node: Any, nodes: Builder) -> bool:
        """Emit `node`, with a Mul by noise before each selected float input that is no constant."""
        if computed.intersection(node.input):
            computed.update(filter(None, node.output))
        for operand, name in enumerate(node.input):
            kind = types.get(name) if name in computed else None
            is_selected = not operators or node.op_type in operators or name in results
            if is_selected and kind is not None and kind.elem_type == onnx.TensorProto.FLOAT:
                shape = tuple(dimension.dim_value or 1 for dimension in kind.shape.dim)
                node_number = len(nodes.kept)
                values = onnx.numpy_helper.from_array(draw_factors(shape, pattern, node_number))
                factor = nodes.add(
                    "Constant", output=f"tinymlaas_noise_{node_number}", value=values
                )
                product = nodes.add("Mul", name, factor, output=f"tinymlaas_noisy_{node_number}")
                node.input[operand] = product
        nodes.append(node)
        return True

    rewrite_nodes(graph, multiply_inputs)
    return bytes(model.SerializeToString())


def find_rounding_layers(data: bytes) -> list[tuple[int, int]]:
    """Return the subgraph and the index of each operator that rounds a float input to 8 bits."""
    return [
        (number, index)
        for number, graph in enumerate(read_tflite(data).graphs)
        for index, operator in enumerate(graph.operators)
        if operator.name in _PRODUCTS
        and [graph.tensors[n].type for n in operator.inputs[:2]] == ["FLOAT32", "INT8"]
    ]


def make_noisy_models(data: bytes, pairs: int) -> Iterator[bytes]:
    """Yield `pairs` pairs of models with opposite noise before each layer that rounds its input."""
    layers = find_rounding_layers(data)
    tree = unpack(data)
    factors = [_insert_mul(tree, tree.subgraphs[number], index) for number, index in layers[::-1]]
    random = np.random.default_rng(0)
    for _ in range(pairs):
        noises = [random.choice((-_NOISE, _NOISE), factor.shape) for factor in factors]
        for sign in (1, -1):
            for tensor, noise in zip(factors, noises, strict=True):
                values = np.asarray(1 + sign * noise, "<f4")
                tree.buffers[tensor.buffer].data = np.frombuffer(values.tobytes(), np.uint8)
            yield pack(tree)


def make_noisy_weights(data: bytes, form: ModelFormat, count: int) -> Iterator[bytes]:
    """Yield `count` models whose weights have noise that imitates rounding inputs to 16 bits.

    Unlike noise on tensors, this reaches the state inside a recurrent layer.
    """
    random = np.random.default_rng(0)

    def add_noise(rows: Array) -> Array:
        noise = random.choice((-_INT16_NOISE, _INT16_NOISE), rows.shape)
        return np.asarray(rows * (1 + noise), np.float32)

    for _ in range(count):
        yield change_matrices(data, form, add_noise) or data


def _insert_mul(tree: Any, graph: Any, index: int, operand: int = 0) -> Any:
    """Insert a MUL before an operator's input; return its factor tensor, which has no data yet."""
    layer = graph.operators[index]
    new = Appender(tree, graph, before=layer)
    inputs = [*map(int, layer.inputs)]
    source = inputs[operand]
    factor = new.add_like(source, graph.tensors[source].shape)
    graph.tensors[factor].buffer = add_buffer(tree, b"")
    inputs[operand] = new.add_operator("MUL", source, factor, result=new.add_like(source))
    layer.inputs = inputs
    return graph.tensors[factor]
