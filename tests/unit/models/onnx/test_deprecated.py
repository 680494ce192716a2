"""GroupNormalization before a GRU, in the opsets that give its scale two meanings."""

from __future__ import annotations

import numpy as np
import onnx
import pytest

from tests.support.compiler.onnx_networks import Net, samples
from tests.support.workers.compilers.tvm.onnx_models import build
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.graph.from_onnx.reading import OnnxModel
from tinymlaas.models.reference import open_reference
from tinymlaas.models.summary import inspect


@pytest.mark.parametrize(("opset", "scales"), [(18, 2), (20, 2), (21, 4)])
def test_group_normalization_keeps_its_results_and_gets_shapes(opset: int, scales: int) -> None:
    n = Net(1, 4, 16)
    x = n("GroupNormalization", "x", *n.weights(2, scales), num_groups=2, epsilon=0.1)
    x = n("Transpose", x, perm=[2, 0, 1])
    y = n("GRU", x, n.weights(1, 9, 4), n.weights(1, 9, 3), hidden_size=3)
    proto = onnx.load_from_string(build(n.nodes, n.inputs, [y], n.constants, opset))
    proto.graph.output[0].type.tensor_type.elem_type = onnx.TensorProto.FLOAT
    given = proto.SerializeToString()
    model, sample = inspect(given, "net.onnx").model, samples(given, 1)
    results = [open_reference(each, ModelFormat.ONNX).run(sample) for each in (model, given)]
    np.testing.assert_allclose(*results, atol=1e-6)
    assert OnnxModel(model).rewriter.shape(y) == (16, 1, 1, 3)
