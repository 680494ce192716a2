"""A model with several inputs takes its samples as a list with an array for each, as Keras does."""

import numpy as np
from onnx import TensorProto, helper

import tinymlaas


def test_data_and_predict_take_a_list_with_an_array_for_each_input(tmp_path):
    before, after, change = (
        helper.make_tensor_value_info(name, TensorProto.FLOAT, [1, 2])
        for name in ("before", "after", "change")
    )
    node = helper.make_node("Sub", ["after", "before"], ["change"])
    graph = helper.make_graph([node], "change", [before, after], [change])
    model = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=8)
    first, second = np.random.default_rng(0).normal(size=(2, 5, 2)).astype(np.float32)
    module = tinymlaas.compile(
        model,
        "host",
        tmp_path,
        compiler="native",
        first=True,
        sandbox=False,
        data=([first, second], (second - first).argmax(axis=1)),
    )
    assert module.report.accuracy == 1
    np.testing.assert_array_equal(module.predict([first, second]), second - first)
