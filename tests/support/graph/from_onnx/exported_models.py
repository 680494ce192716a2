"""ONNX models in the forms that exporters write."""

from __future__ import annotations

import onnx
from onnx import TensorProto, helper

from tests.support.compiler.onnx_networks import Net


def normalised_between_reshapes(bands: int, *, alike: bool) -> bytes:
    """Return a convolution whose rows are batch-normalised in `bands`, as in BC-ResNet."""
    net = Net(1, 3, 6, 5)
    y = net("Reshape", net.conv("x", 4, 3, 1, 1), [1, 4 * bands, 6 // bands, 5])
    numbers = net.rng.uniform(0.5, 2, (4, 4 if alike else 4 * bands))
    y = net("BatchNormalization", y, *(numbers.repeat(bands, axis=1) if alike else numbers))
    return net.model(net("Reshape", y, [1, 4, 6, 5]))


def without_shapes(n: Net, *outputs: str, functions=()) -> bytes:
    """Return the file of a network whose float outputs declare no shapes."""
    inputs = [helper.make_tensor_value_info(k, TensorProto.FLOAT, v) for k, v in n.inputs.items()]
    results = [helper.make_tensor_value_info(name, TensorProto.FLOAT, None) for name in outputs]
    constants = [onnx.numpy_helper.from_array(data, name) for name, data in n.constants.items()]
    opsets = [helper.make_opsetid("", 17), *(helper.make_opsetid(f.domain, 1) for f in functions)]
    graph = helper.make_graph(n.nodes, "net", inputs, results, constants)
    model = helper.make_model(graph, opset_imports=opsets, ir_version=8, functions=functions)
    return model.SerializeToString()
