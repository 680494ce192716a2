"""Refusals name what the user has done, and not the odd tensor that follows from it."""

import numpy as np
import pytest

from tests.support.compiler.small_graphs import one_operator, tensor
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.graph import Graph, constant, indices
from tinymlaas.models.graph.to_tflite import write
from tinymlaas.models.summary import inspect
from tinymlaas.models.tflite.editing import pack, unpack


def test_dropout_in_training_mode_is_named():
    """TensorFlow 2.22 writes this operator for the stateless random numbers that Keras draws."""
    tree = unpack(one_operator("CUSTOM", [tensor((2,), "int32")], tensor((1,), "uint64")))
    tree.operatorCodes[0].customCode = "FlexStatelessRandomGetKeyCounter"
    with pytest.raises(UnsupportedModel, match=r"in training mode.*training=False"):
        inspect(pack(tree), "model")


@pytest.mark.parametrize(("part", "advice"), [("REAL", "mfccs_from"), ("COMPLEX_ABS", "tf.abs")])
def test_only_a_cosine_transform_is_told_to_become_a_matrix(part, advice):
    graph = Graph([tensor((1, 8))])
    spectrum = graph.add("RFFT2D", *graph.inputs, indices([1, 8]), shape=(1, 5), dtype=np.complex64)
    product = graph.add("MUL", spectrum, constant([1j] * 5, np.complex64))
    graph.outputs = [graph.add(part, product, dtype=np.float32)]
    with pytest.raises(UnsupportedModel, match=advice):
        inspect(write(graph), "model")
