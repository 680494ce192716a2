"""Models with the default opset of an onnx package that is newer than onnxruntime."""

import numpy as np
import pytest
from onnx import TensorProto, helper, numpy_helper

from tinymlaas.contract.errors import Rejection
from tinymlaas.models.reference import OnnxReference
from tinymlaas.models.summary import inspect
from tinymlaas.module.verify.reference.runners import ModelFiles, RuntimeFactory


def make_model(node, opset, shape=(1, 2), **constants) -> bytes:
    ends = ([helper.make_tensor_value_info(name, TensorProto.FLOAT, shape)] for name in "xy")
    stored = [numpy_helper.from_array(value, name) for name, value in constants.items()]
    graph = helper.make_graph([node], "g", *ends, stored)
    imports = [helper.make_opsetid("", opset)]
    return helper.make_model(graph, opset_imports=imports, ir_version=14).SerializeToString()


GEMM = helper.make_node("Gemm", ["x", "w"], ["y"], transB=1)
WEIGHTS = np.array([[1, 2], [3, 4]], "f4")


@pytest.mark.parametrize("opset", [27, 28, 29])
def test_an_ordinary_layer_of_a_new_opset_is_taken_and_verified_as_given(opset):
    source = make_model(GEMM, opset, w=WEIGHTS)
    inspected = inspect(source, "m")
    sample = [np.array([[1, 10]], "f4")]
    assert OnnxReference(inspected.model).run(sample)[0].tolist() == [[21, 43]]
    assert RuntimeFactory(ModelFiles(inspected.summary, inspected.model, source), sample).as_given


@pytest.mark.parametrize(
    "source",
    [
        make_model(GEMM, 29, (1, 1, 2), w=WEIGHTS),
        make_model(helper.make_node("MeanVarianceNormalization", ["x"], ["y"], axes=[1]), 29),
        make_model(
            helper.make_node("ScatterElements", ["x", "i", "x"], ["y"], reduction="mean"),
            29,
            i=np.zeros((1, 2), "i8"),
        ),
    ],
    ids=["new rank", "other results", "new reduction"],
)
def test_what_only_a_new_opset_means_is_not_read_as_the_older_operator(source):
    with pytest.raises(Rejection):
        OnnxReference(inspect(source, "m").model)
