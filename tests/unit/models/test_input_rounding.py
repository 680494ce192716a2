"""A quantised model says which range its input holds, also if only its operators state that."""

import numpy as np
import pytest
from onnx import TensorProto, helper, numpy_helper
from onnx.helper import make_node

import tinymlaas
from tests.support.features.makers import SPECTROGRAM, make_clip, spectrogram
from tests.support.models.builders import float_onnx
from tests.support.workers.compilers.tvm.tflite_models import Op, Tensor, build
from tinymlaas.contract.front_ends.stream import StreamRequest
from tinymlaas.contract.job.jobs import Inspection
from tinymlaas.models.features.extraction import make_extractor
from tinymlaas.models.summary import InspectedModel, inspect
from tinymlaas.workers.build.inspection.model_inspection import inspect_as_stream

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


def make_int8_onnx(shape: tuple[int, ...], step: float, *, has_state: bool = False) -> bytes:
    """Return a model whose int8 input has no annotation, and perhaps a state before that input."""
    nodes = [make_node("DequantizeLinear", ["x", "scale", "zero"], ["y"])]
    inputs = [helper.make_tensor_value_info("x", TensorProto.INT8, shape)]
    outputs = [helper.make_tensor_value_info("y", TensorProto.FLOAT, shape)]
    if has_state:
        nodes.append(make_node("Add", ["sum", "y"], ["next_sum"]))
        inputs.insert(0, helper.make_tensor_value_info("sum", TensorProto.FLOAT, shape))
        outputs.append(helper.make_tensor_value_info("next_sum", TensorProto.FLOAT, shape))
    constants = [
        numpy_helper.from_array(np.array(step, np.float32), "scale"),
        numpy_helper.from_array(np.array(-128, np.int8), "zero"),
    ]
    graph = helper.make_graph(nodes, "net", inputs, outputs, constants)
    opsets = [helper.make_opsetid("", 17)]
    return helper.make_model(graph, opset_imports=opsets, ir_version=8).SerializeToString()


def add_features(inspected: InspectedModel, keys: dict) -> Inspection:
    return Inspection(
        source_digest=inspected.summary.digest,
        static_digest=inspected.summary.digest,
        summary=inspected.summary,
        rounded_input=inspected.rounded_input,
    ).with_features(tinymlaas.read_features(keys))


def list_codes(model: bytes, deviation: int) -> list[str | None]:
    inspection = add_features(inspect(model, "net"), CAMERA | {"deviation": deviation})
    return [tinymlaas.code_of(note) for note in inspection.check_camera(accept_loss=False)]


@pytest.mark.parametrize("model", [make_onnx("Identity"), make_tflite()], ids=["onnx", "tflite"])
def test_a_camera_is_checked_against_the_range_that_a_float_input_is_rounded_to(model) -> None:
    assert (list_codes(model, 255), list_codes(model, 1)) == ([], ["blind-camera"])


def test_a_model_that_first_computes_with_its_input_has_no_known_range() -> None:
    assert list_codes(make_onnx("Sigmoid"), 1) == []


def test_a_camera_is_checked_against_the_range_that_an_int8_input_has_in_its_operator() -> None:
    model = make_int8_onnx(SHAPE, 1 / 255)
    assert (list_codes(model, 255), list_codes(model, 1)) == ([], ["blind-camera"])


CLIP = make_clip(0, 96)
PIXELS = np.arange(48, dtype=np.uint8).reshape(SHAPE) * 5
READINGS = np.array([[3, 50, 99]], np.float32)


@pytest.mark.parametrize(
    ("keys", "raw", "expected", "step"),
    [
        (SPECTROGRAM | {"offset": 20}, CLIP[None], spectrogram(CLIP)[None] + 20, 0.1),
        (CAMERA | {"width": 4, "height": 4, "deviation": 255}, PIXELS, PIXELS / 255, 1 / 255),
        ({"kind": "scale", "std": 50}, READINGS, READINGS / 50, 0.01),
    ],
    ids=["audio", "camera", "scaling"],
)
def test_a_front_end_uses_the_scale_that_only_an_operator_states(keys, raw, expected, step) -> None:
    inspected = inspect(make_int8_onnx(expected.shape, step), "net")
    (integers,) = make_extractor(add_features(inspected, keys).summary.front_end)([raw])
    np.testing.assert_allclose((integers + 128.0) * step, expected, atol=0.51 * step)


def test_a_front_end_finds_the_scale_of_an_input_that_follows_a_state() -> None:
    inspected = inspect(make_int8_onnx((1, 3), 0.01, has_state=True), "net")
    inspected = inspect_as_stream(inspected, StreamRequest(state={"sum": "next_sum"}))
    front_end = add_features(inspected, {"kind": "scale", "std": 50}).summary.front_end
    assert make_extractor(front_end)([READINGS])[0].tolist() == [[-122, -28, 70]]
