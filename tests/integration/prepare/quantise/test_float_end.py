"""A model's end stays in float where it has no integer form, and the rest becomes integers."""

import numpy as np
import pytest
from flatbuffers import flexbuffers
from onnx import helper

from tests.support.compiler.operators.options import FullyConnectedOptions
from tests.support.compiler.operators.schema import Model, Op, T
from tests.support.quantise.models import onnx_model
from tests.support.samples.files import npz
from tinymlaas.client.reports.quantisation import mixed_rows
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.evaluation import Criteria
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.results.quantisation import Activations
from tinymlaas.models.reference import open_reference
from tinymlaas.models.tflite.editing import pack, unpack
from tinymlaas.models.tflite.model import read_tflite
from tinymlaas.prepare.quantise.deviation import with_real_values
from tinymlaas.workers.build.models.quantised_model import QuantisationRequest, quantise

node = helper.make_node
NO_REPAIR = Criteria(accept_loss=True)
SAMPLES = np.random.default_rng(0).uniform(-1, 1, (40, 1, 8)).astype("f4")


def quantise_and_run(model, folder, activations=Activations.INT8):
    """Return the report, the type of each layer's result in the file, and a way to run that."""
    request = QuantisationRequest(
        model, "m", npz(a=SAMPLES[:, 0]), "c.npz", activations, criteria=NO_REPAIR
    )
    quantised = quantise(request, folder)
    graph = read_tflite(quantised.model).graphs[0]
    types = {op.name: graph.tensors[op.outputs[0]].type for op in graph.operators}
    report = quantised.report
    run = open_reference(quantised.model, ModelFormat.TFLITE).run
    return report, types, with_real_values(run, report.inputs, report.outputs)


def selecting_detector() -> bytes:
    """Like YOLO26, it joins pixels and scores, and gives the best row and half its number."""
    nodes = [
        node("MatMul", ["a", "to_pixels"], ["pixels"]),
        node("MatMul", ["a", "to_logits"], ["logits"]),
        node("Sigmoid", ["logits"], ["scores"]),
        node("Concat", ["pixels", "scores"], ["joined"], axis=0),
        node("Gather", ["joined", "one"], ["score_row"], axis=0),
        node("TopK", ["score_row", "one"], ["best", "place"]),
        node("Tile", ["place", "twice"], ["places"]),
        node("GatherElements", ["joined", "places"], ["row"], axis=1),
        node("Div", ["place", "two"], ["pair"]),
        node("Cast", ["pair"], ["number"], to=1),
        node("Concat", ["row", "number"], ["y"], axis=0),
    ]
    identity = np.eye(8, dtype="f4")
    constants = {"one": np.array([1]), "two": np.array([2]), "twice": np.array([2, 1])}
    weights = {"to_pixels": 300 * identity[::-1], "to_logits": 2 * identity}
    return onnx_model(nodes, [("a", (1, 8))], [("y", (3, 1))], **weights, **constants)


@pytest.mark.parametrize(
    ("activations", "layer_type"), [(Activations.INT8, "INT8"), (Activations.INT16X8, "INT16")]
)
def test_a_detector_chooses_its_boxes_in_float(activations, layer_type, tmp_path):
    report, types, run = quantise_and_run(selecting_detector(), tmp_path, activations)
    assert (types["FULLY_CONNECTED"], types["TOPK_V2"]) == (layer_type, "FLOAT32")
    sample = np.array([[0.1, -0.5, 0.2, 0.0, 0.3, 0.8, -0.2, 0.4]], "f4")
    pixels, score, number = run([sample])[0].ravel()
    assert pixels == pytest.approx(60, abs=3)
    assert score == pytest.approx(1 / (1 + np.exp(-1.6)), abs=0.01)
    assert number == 5 // 2
    assert {layer.reason for layer in report.layers} == {
        "",
        "it is part of the model's end, whose Cast has no integer form",
    }
    line = dict(mixed_rows(report))["mixed"]
    assert line.startswith(f"{activations} does not suit")
    assert line.endswith("whose Cast has no integer form")


def test_an_operator_without_integer_form_before_a_layer_is_still_refused(tmp_path):
    nodes = [node("Floor", ["a"], ["b"]), node("MatMul", ["b", "w"], ["y"])]
    model = onnx_model(nodes, [("a", (1, 8))], [("y", (1, 8))], w=np.eye(8, dtype="f4"))
    with pytest.raises(UnsupportedModel, match="operator 0, Floor, cannot be quantised"):
        quantise_and_run(model, tmp_path)


def test_channels_before_a_float_end_are_still_equalised(tmp_path):
    """Half of the hidden channels are 1,000 times smaller, so plain int8 loses them."""
    sizes = np.diag(np.tile([1, 1e-3], 4)).astype("f4")
    nodes = [
        node("MatMul", ["a", "shrink"], ["b"]),
        node("Relu", ["b"], ["c"]),
        node("MatMul", ["c", "restore"], ["d"]),
        node("Round", ["d"], ["y"]),
    ]
    weights = {"shrink": sizes, "restore": 50 * np.linalg.inv(sizes)}
    model = onnx_model(nodes, [("a", (1, 8))], [("y", (1, 8))], **weights)
    report, _, run = quantise_and_run(model, tmp_path)
    assert [layer.operator for layer in report.layers if layer.reason] == ["ROUND"]
    assert np.abs(run([SAMPLES[0]])[0] - 50 * SAMPLES[0].clip(0)).max() < 1.5


def ssd() -> bytes:
    """Return two layers and TFLite's detection operator, for 4 anchors that do not overlap."""
    model = Model()
    source = model.input(T((1, 8), "float32"))
    heads = []
    for weights in (np.full((16, 8), 0.2), np.eye(8)):
        operands = (source, model.add(T(weights.shape, "float32", data=weights)), -1)
        flat = T((1, len(weights)), "float32")
        layer = model.op("FULLY_CONNECTED", operands, flat, FullyConnectedOptions())
        shape = (1, 4, len(weights) // 4)
        sizes = model.add(T((3,), "int32", data=np.array(shape)))
        heads.append(model.op("RESHAPE", (layer, sizes), T(shape, "float32")))
    anchors = np.array([[centre, 0.5, 0.1, 0.1] for centre in (0.2, 0.4, 0.6, 0.8)])
    heads.append(model.add(T((4, 4), "float32", data=anchors)))
    model.outputs += [model.add(T((), "float32")) for _ in range(4)]
    model.operators.append(Op("CUSTOM", tuple(heads), tuple(model.outputs)))
    options = {"max_detections": 3, "max_classes_per_detection": 1, "num_classes": 2}
    options |= {"nms_score_threshold": 0.5, "nms_iou_threshold": 0.3}
    options |= {"y_scale": 10.0, "x_scale": 10.0, "h_scale": 5.0, "w_scale": 5.0}
    tree = unpack(model.to_bytes())
    tree.operatorCodes[-1].customCode = "TFLite_Detection_PostProcess"
    tree.subgraphs[0].operators[-1].customOptions = list(flexbuffers.Dumps(options))
    tree.subgraphs[0].tensors[source].name = "a"
    return pack(tree)


def test_an_ssd_keeps_its_detection_operator(tmp_path):
    _, types, run = quantise_and_run(ssd(), tmp_path)
    assert types["FULLY_CONNECTED"] == "INT8"
    sample = np.array([[0, 0.7, 0, -0.8, 0.9, 0, -0.8, 0]], "f4")
    boxes, classes, scores, count = (output.ravel() for output in run([sample]))
    assert (count[0], list(classes[:2])) == (2, [0, 1])
    assert scores[:2] == pytest.approx([0.9, 0.7], abs=0.02)
    assert boxes[:4] == pytest.approx([0.55, 0.45, 0.65, 0.55], abs=0.002)
