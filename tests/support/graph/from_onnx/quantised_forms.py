"""The forms of quantised ONNX, and the comparison of each layer with onnxruntime."""

from __future__ import annotations

import numpy as np
import onnx

from tests.support.compiler.onnx_networks import samples
from tests.support.compiler.operators.running import (
    ALL_OFF,
    HOST,
    UNOPTIMISED,
    Module,
    assert_equal,
)
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.graph.from_onnx.reading import OnnxModel
from tinymlaas.models.reference import open_reference
from tinymlaas.workers.compilers.native.compile_model import build

ONNX = ModelFormat.ONNX
FORMS = {
    "int8": {},
    "uint8 per tensor": {"kind": "QUInt8", "per_channel": False},
    "operators": {"form": "QOperator", "kind": "QUInt8"},
    "as trained": {"AddQDQPairToWeight": True, "QuantizeBias": False, "ActivationSymmetric": True},
}


def assert_every_layer_within_one_step(data: bytes, folder, inputs=None) -> None:
    """onnxruntime computes each rounded tensor from our tensors before it, so nothing adds up."""
    model, rewriter = onnx.load_from_string(data), OnnxModel(data).rewriter
    rounding = [n for n in model.graph.node if n.op_type.startswith(("QuantizeLinear", "QLinear"))]
    rounding = [node for node in rounding if rewriter.constant(node.output[0]) is None]
    values = [
        onnx.helper.make_value_info(n.output[0], rewriter.types[n.output[0]]) for n in rounding
    ]
    own = len(model.graph.output)
    model.graph.output.extend(values)
    opened = Module(
        build(model.SerializeToString(), "m_run", HOST, parse(ALL_OFF), fmt=ONNX),
        folder / "all",
        UNOPTIMISED,
    )
    whole = Module(build(data, "m_run", HOST, parse({}), fmt=ONNX), folder / "whole", UNOPTIMISED)
    model.graph.input.extend(values)
    for node, value in zip(rounding, model.graph.output[own:], strict=True):
        node.output[0] = value.name = f"{value.name} again"
    reference = open_reference(model.SerializeToString(), ONNX)
    for x in inputs or samples(data, 8):
        ours = opened.run([x])
        assert_equal(whole.run([x]), ours[:own])
        for value, got, wanted in zip(
            model.graph.output, ours, reference.run([x, *ours[own:]]), strict=True
        ):
            most = 1e-5 if got.dtype.kind == "f" else 1
            assert np.abs(got.astype(float) - wanted).max() <= most, value.name
