"""A model that quantising has damaged is not delivered unasked, and a healthy one is.

The calibration covers only a part of what the model is used on, which no precision repairs.
"""

from pathlib import Path

import numpy as np
import onnx
import pytest
from ai_edge_litert.interpreter import Interpreter
from onnx import helper, numpy_helper
from sklearn.metrics import recall_score

from tests.support.optional import needs
from tinymlaas.contract.front_ends.stream import StreamRequest
from tinymlaas.contract.models.evaluation import Criteria
from tinymlaas.data.evaluate.limits import check_default_limits
from tinymlaas.data.samples import encode_npz
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.workers.build.models.quantised_model import QuantisationRequest, quantise

needs("tflite_micro", "tflm")

COMPILE = ("compile", "m.onnx", "--board", "nucleo-l4r5zi", "--compiler", "native")
ONE_VARIANT = ("--option", "objective=latency")
NARROW = ("--calibration", "narrow.npz", "--data", "data.npz", "--labels", "ok,fault")
WIDE = ("--calibration", "data.npz", "--labels", "ok,fault")


def linear(shape, weights, bias) -> bytes:
    constants = {"w": np.float32(weights), "b": np.float32(bias)}
    graph = helper.make_graph(
        [helper.make_node("Flatten", ["x"], ["f"]), helper.make_node("Gemm", [*"fwb"], ["y"])],
        "linear",
        [helper.make_tensor_value_info("x", onnx.TensorProto.FLOAT, shape)],
        [helper.make_tensor_value_info("y", onnx.TensorProto.FLOAT, [1, len(bias)])],
        [numpy_helper.from_array(value, name) for name, value in constants.items()],
    )
    opsets = [helper.make_opsetid("", 17)]
    return helper.make_model(graph, opset_imports=opsets, ir_version=8).SerializeToString()


@pytest.fixture
def data(cli):
    """Write a model that reports a fault if its first input is above 3; return the samples."""
    rng = np.random.default_rng(0)
    x = rng.random((400, 4)).astype("f")
    x[::10, 0] += 4
    labels = (x[:, 0] > 3).astype(int)
    (cli.home / "m.onnx").write_bytes(linear([1, 4], [[-1, 1], [0, 0], [0, 0], [0, 0]], [3, -3]))
    np.savez(cli.home / "narrow.npz", x=x[labels == 0])
    np.savez(cli.home / "data.npz", x=x, labels=labels)
    return x, labels


def classes_of(model: Path, samples: np.ndarray) -> list[int]:
    interpreter = Interpreter(str(model))
    interpreter.allocate_tensors()
    (given,), (result,) = interpreter.get_input_details(), interpreter.get_output_details()
    scale, zero = given["quantization"]
    found = []
    for sample in np.clip(np.rint(samples / scale) + zero, -128, 127).astype(np.int8):
        interpreter.set_tensor(given["index"], sample[None])
        interpreter.invoke()
        found.append(int(interpreter.get_tensor(result["index"]).argmax()))
    return found


def test_quantize_writes_a_damaged_model_only_if_asked_to(cli, data):
    written = cli.home / "m_int8.tflite"
    refused = cli("quantize", "m.onnx", *NARROW)
    assert refused.status == 2
    assert not written.exists()
    assert "the recall of class 'fault' falls from 100% to 0% on 40 samples" in refused.err
    assert "inputs beyond the range of the calibration are clipped" in refused.err
    assert "--accept-loss" in refused.lines[-1]
    assert "on 400 samples of --data" in refused.out
    accepted = cli("quantize", "m.onnx", *NARROW, "--accept-loss", "--json")
    assert accepted.status == 0, accepted.err
    recalls = [each for each in accepted.json["evaluation"]["metrics"] if each["name"] == "recall"]
    samples, labels = data
    expected = recall_score(labels, classes_of(written, samples), average=None).tolist()
    assert [each["module"]["value"] for each in recalls] == expected == [1, 0]


@pytest.mark.usefixtures("data")
def test_quantize_obeys_limits_and_output_meanings(cli):
    healthy = cli("quantize", "m.onnx", *WIDE, "--limit", "recall:1=95%")
    assert healthy.status == 0, healthy.err
    assert "output 'y' is the logits of classes" in healthy.out
    assert "cannot tell whether the recall of class 'fault' is at least 95%" in healthy.err
    strict = cli("quantize", "m.onnx", *WIDE, "--meaning", "y=values", "--limit", "error=0.01%")
    assert strict.status == 2
    assert "assumed" not in strict.out
    assert "must be at most 0.01%" in strict.lines[-1]
    unknown = cli("quantize", "m.onnx", *WIDE, "--meaning", "z=values")
    assert unknown.status == 2
    assert "the model has no output 'z'; it has 'y'" in unknown.lines[-1]


@pytest.mark.slow
@pytest.mark.usefixtures("data")
def test_compile_falls_back_to_float_or_refuses_a_damaged_int8_model(cli):
    raced = cli(*COMPILE, *ONE_VARIANT, *NARROW, "--first", "--json")
    assert raced.status == 0, raced.err
    chosen = raced.json["candidates"][raced.json["chosen"]]
    assert (chosen["quantised"], chosen["accuracy"]) == (False, 1)
    shown = cli(*COMPILE, *ONE_VARIANT, *NARROW)
    assert "not chosen: quantising has damaged the model" in shown.out
    alone = cli(*COMPILE, *ONE_VARIANT, *NARROW, "--int8")
    assert alone.status == 2
    assert "--accept-loss allows that" in alone.err
    limited = cli(*COMPILE, *ONE_VARIANT, *NARROW, "--int8", "--accept-loss", "--limit=recall=50%")
    assert limited.status == 2
    assert "the recall of class 'fault' is 0%, and must be at least 50%" in limited.err
    assert cli(*COMPILE, *ONE_VARIANT, *NARROW, "--int8", "--accept-loss").status == 0


@pytest.mark.parametrize(("count", "on_data"), [(2, False), (300, True)])
def test_few_samples_do_not_hide_quantisation_damage(count, on_data):
    model = linear([1, 2], [[1000, 0], [0, 1]], [0, 0])  # one scale is too coarse for both outputs
    samples = np.random.default_rng(0).random((200, 2)).astype("f")
    data = UserFile.of(encode_npz(np.zeros((count, 2), "f")), "d.npz")  # on which nothing is lost
    asked = Criteria(accept_loss=True)
    request = QuantisationRequest(
        model, "m", encode_npz(samples), "c.npz", criteria=asked, data=data
    )
    report = quantise(request, Path()).report
    assert report.evaluated_on_data == on_data
    assert bool(check_default_limits(report.evaluation).broken) != on_data


def test_overlapping_windows_count_as_fewer_samples_while_no_error_is_seen():
    rng = np.random.default_rng(0)
    model = linear([1, 16, 2], rng.normal(size=(32, 2)), [1000, 0])
    recording = rng.normal(size=(415, 2)).astype("f")
    windows = np.stack([recording[at : at + 16] for at in range(400)])
    logits = Criteria(meanings={"*": "logits"})

    def width(samples, stream):
        request = QuantisationRequest(
            model, "m", encode_npz(samples), "c.npz", stream=stream, criteria=logits
        )
        (changed, *_) = quantise(request, Path()).report.evaluation.metrics
        assert (changed.samples, changed.loss.value) == (400, 0)
        return changed.loss.high

    independent = rng.normal(size=windows.shape).astype("f")
    assert width(recording, StreamRequest(hop=1, axis=1)) > 3 * width(independent, None)
    assert width(windows, None) > 3 * width(independent, None)
