"""TFLite's int4 and int2 weights, and which weights are worth packing."""

import numpy as np
import pytest
from ai_edge_litert import schema_py_generated as schema

from tests.support.compiler.operators.options import FullyConnectedOptions
from tests.support.compiler.operators.schema import Model, T
from tests.support.project.project import DIGITS
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.graph import from_tflite
from tinymlaas.models.reference import TfliteReference
from tinymlaas.models.summary import inspect
from tinymlaas.models.tflite.editing import pack, unpack

INT8 = (DIGITS / "digits_int8.tflite").read_bytes()


def as_int4(model: bytes) -> bytes:
    """Return the model with int4 in its convolutions, which LiteRT's own kernels read."""
    tree = unpack(model)
    graph = tree.subgraphs[0]
    for operator in graph.operators:
        if tree.operatorCodes[operator.opcodeIndex].builtinCode == schema.BuiltinOperator.CONV_2D:
            weights, bias = (graph.tensors[index] for index in operator.inputs[1:])
            halves = (tree.buffers[weights.buffer].data.view(np.int8) >> 4).view(np.uint8) & 15
            tree.buffers[weights.buffer].data = halves[::2] | halves[1::2] << 4
            tree.buffers[bias.buffer].data = (tree.buffers[bias.buffer].data.view("<i4") >> 4).view(
                "u1"
            )
            weights.type = schema.TensorType.INT4
            for tensor in (weights, bias):
                tensor.quantization.scale = tensor.quantization.scale * 16
    return pack(tree)


def test_widened_int4_model_matches_litert() -> None:
    given = as_int4(INT8)
    found = inspect(given, "int4.tflite")
    theirs, ours = TfliteReference(given), TfliteReference(found.model)
    images = np.random.default_rng(0).integers(-128, 128, (20, *found.summary.inputs[0].shape))
    outputs = [(theirs.run([x])[0], ours.run([x])[0]) for x in images.astype(np.int8)]
    assert all(np.array_equal(*pair) for pair in outputs)
    assert len({pair[0].tobytes() for pair in outputs}) > 5
    assert found.packable
    assert not inspect(INT8, "int8.tflite").packable


@pytest.mark.skipif(not hasattr(schema.TensorType, "INT2"), reason="this LiteRT has no int2")
def test_int2_weights_are_widened_from_the_lowest_bits_of_each_byte() -> None:
    model = Model()
    weights = model.add(T((1, 4), "int8", 1.0, data=np.zeros((1, 4))))
    operands = (model.input(T((1, 4), "float32")), weights, -1)
    result = T((1, 1), "float32")
    model.outputs.append(model.op("FULLY_CONNECTED", operands, result, FullyConnectedOptions()))
    tree = unpack(model.to_bytes())
    tensor = tree.subgraphs[0].tensors[weights]
    tensor.type = schema.TensorType.INT2
    tree.buffers[tensor.buffer].data = [0b10_11_00_01]
    (layer,) = from_tflite.read(inspect(pack(tree), "int2.tflite").model).operators
    assert layer.inputs[1].data.tolist() == [[1, 0, -1, -2]]


def test_scales_for_blocks_are_refused_with_a_recipe_that_works() -> None:
    tree = unpack(as_int4(INT8))
    tensors = tree.subgraphs[0].tensors
    weights = next(tensor for tensor in tensors if tensor.type == schema.TensorType.INT4)
    weights.quantization.detailsType = schema.QuantizationDetails.BlockwiseQuantization
    weights.quantization.details = schema.BlockwiseQuantizationT()
    with pytest.raises(UnsupportedModel, match=r"a scale for each block.*dynamic_wi4_afp32"):
        inspect(pack(tree), "blocks.tflite")
