"""A classifier whose classes get names, and the names that its module holds."""

import json
import zipfile

import numpy as np
import onnx
from onnx import helper, numpy_helper

from tinymlaas.models import class_names


def classifier(path, count, own=(), width=8):
    """Save a linear classifier, marked with its `own` names; return samples and their classes."""
    generator, value = np.random.default_rng(3), helper.make_tensor_value_info
    weights = generator.normal(size=(width, count)).astype(np.float32)
    nodes = [
        helper.make_node("MatMul", ["x", "w"], ["m"]),
        helper.make_node("Softmax", ["m"], ["y"]),
    ]
    ends = [value("x", 1, [1, width])], [value("y", 1, [1, count])]
    graph = helper.make_graph(nodes, "g", *ends, [numpy_helper.from_array(weights, "w")])
    model = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=8)
    model.doc_string = class_names.encode_names(own)
    onnx.save(model, path)
    x = generator.normal(size=(300, width)).astype(np.float32)
    return x, (x @ weights).argmax(axis=1)


def names_in(module):
    with zipfile.ZipFile(module) as archive:
        return json.loads(archive.read("verify/classes.json"))
