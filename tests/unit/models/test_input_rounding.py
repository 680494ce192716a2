"""A quantised model with a float input still says which range that input holds."""

import numpy as np
import pytest
from onnx.helper import make_node

import tinymlaas
from tests.support.models.builders import float_onnx
from tests.support.workers.compilers.tvm.tflite_models import Op, Tensor, build
from tinymlaas.contract.job.jobs import Inspection
from tinymlaas.models.summary import inspect

SHAPE = (1, 4, 4, 3)
CAMERA = {"kind": "image", "format": "rgb888", "width": 8, "height": 8}


def make_onnx(first: str) -> bytes:
    nodes = [
        make_node(first, ["x"], ["moved"]),
        make_node("QuantizeLinear", ["moved", "scale", "zero"], ["integers"]),
        make_node("DequantizeLinear", ["integers", "scale", "zero"], ["y"]),
    ]
    constants = {"scale": np.array(1 / 255, np.float32), "zero": np.array(-128, np.int8)}
    return float_onnx(nodes, SHAPE, SHAPE, constants)


def make_tflite() -> bytes:
    tensors = [Tensor(SHAPE), Tensor(SHAPE, "int8", None, 1 / 255, -128), Tensor(SHAPE)]
    return build(tensors, [Op("QUANTIZE", [0], [1]), Op("DEQUANTIZE", [1], [2])], [0], [2])


def list_codes(model: bytes, deviation: int) -> list[str | None]:
    inspected = inspect(model, "net")
    inspection = Inspection(
        source_digest=inspected.summary.digest,
        static_digest=inspected.summary.digest,
        summary=inspected.summary,
        rounded_input=inspected.rounded_input,
    ).with_features(tinymlaas.read_features(CAMERA | {"deviation": deviation}))
    return [tinymlaas.code_of(note) for note in inspection.check_camera(accept_loss=False)]


@pytest.mark.parametrize("model", [make_onnx("Identity"), make_tflite()], ids=["onnx", "tflite"])
def test_a_camera_is_checked_against_the_range_that_a_float_input_is_rounded_to(model) -> None:
    assert (list_codes(model, 255), list_codes(model, 1)) == ([], ["blind-camera"])


def test_a_model_that_first_computes_with_its_input_has_no_known_range() -> None:
    assert list_codes(make_onnx("Sigmoid"), 1) == []
