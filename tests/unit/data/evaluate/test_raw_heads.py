"""A description of raw heads fits or is refused, and the metrics count the boxes that it gives."""

import numpy as np
import pytest
from onnx import TensorProto, helper

from tests.support.detectors import (
    HEIGHT,
    RAW_HEADS,
    WIDTH,
    DetectorOutputs,
    make_export,
    make_raw_heads,
)
from tinymlaas.client.orders.head_files import read_head_description
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.models.evaluation import MetricName
from tinymlaas.contract.models.graph_facts import GraphFacts
from tinymlaas.contract.models.head_description import MAX_ANCHORS, Activation, unpack_anchors
from tinymlaas.contract.models.head_layouts import fit_heads
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.data.evaluate.box_decoder import BoxDecoder, BoxLimits
from tinymlaas.data.evaluate.box_scenes import make_scene
from tinymlaas.data.evaluate.evaluation import evaluate
from tinymlaas.data.evaluate.meanings import Context
from tinymlaas.data.evaluate.truth import Truth, TruthKind
from tinymlaas.prepare.quantise.source_model import read_float_model

V8 = {"kind": "yolov8", "activation": "sigmoid"}
V5 = {"kind": "yolov5", "activation": "sigmoid", "anchors": [[8, 8, 9, 9, 10, 10]]}
SSD = {
    "kind": "ssd",
    "anchors": [[0.5, 0.5, 0.1, 0.2]] * 30,
    "variances": [0.1] * 4,
    "order": "xywh",
}


def fit(keys, *shapes, names="abc", image=(WIDTH, HEIGHT)):
    specs = [TensorSpec(name=f"y{n}", shape=x, dtype="float32") for n, x in enumerate(shapes)]
    return fit_heads(read_head_description(keys), specs, GraphFacts(image=image), names)


@pytest.mark.parametrize(
    ("source", "cause"),
    [
        (b"kind = ", "is not TOML"),
        ({"kind": "yolov3"}, "'yolov8', 'yolov5' or 'ssd'"),
        ({"kind": "yolov5"}, "needs anchors"),
        (V8 | {"variances": [0.1] * 4}, "takes no variances"),
        (V8 | {"columns": ["box", 3]}, "each of box, scores once"),
        (V5 | {"anchors": [[8, 8, 9]]}, "equally many widths and heights"),
        (SSD | {"variances": [10, 10, 5, 5]}, "write 0.1"),
        (SSD | {"anchors": [[16, 16, 8, 8]]}, "shares of 1"),
        (SSD | {"anchors": [[0.1, 0.1, 0.3, 0.4]] * 30}, "not corners"),
        (SSD | {"anchors": [[0.25, 0.5, 1, 1], [0.75, 0.5, 1, 1]]}, "BlazeFace"),
        (SSD | {"anchors": [[0.5, 0.5, 0.1]]}, "four numbers"),
        (SSD | {"anchors": [[0.5, 0.5, 0.1, float("nan")]]}, "not finite"),
        (SSD | {"anchors": [[0.5] * 4] * (MAX_ANCHORS + 1)}, "1 to 32,768 rows"),
        (SSD | {"anchors": np.random.default_rng(0).random((4000, 4))}, "too irregular"),
        (
            {"kind": "ssd", "packed_anchors": "AAAA", "variances": [0.1] * 4, "order": "xywh"},
            "damaged",
        ),
    ],
)
def test_a_malformed_description_is_refused_with_its_cause(source, cause):
    with pytest.raises(UsageError, match=cause):
        read_head_description(source)


def test_the_longest_table_can_be_printed_with_all_its_digits(tmp_path):
    centres = (np.indices((128, 256)).reshape(2, -1).T + 0.5) / 331
    table = np.hstack([centres, np.full_like(centres, 16 / 331)]).astype(np.float32)
    text = f'kind = "ssd"\norder = "yxhw"\nvariances = {[0.1] * 4}\nanchors = {table.tolist()}'
    assert (tmp_path / "heads.toml").write_text(text) > 2 << 20
    description = read_head_description(tmp_path / "heads.toml")
    assert len(unpack_anchors(description.packed_anchors)) == MAX_ANCHORS


def test_the_quantiser_reads_the_graph_of_a_described_model_without_a_detectors_shapes():
    shapes = {"x": [1, 30, 4], "boxes": [1, 30, 4], "scores": [1, 30, 2]}
    source, *outputs = (
        helper.make_tensor_value_info(name, TensorProto.FLOAT, shape)
        for name, shape in shapes.items()
    )
    nodes = [
        helper.make_node("MatMul", ["x", "box_weights"], ["boxes"]),
        helper.make_node("MatMul", ["x", "score_weights"], ["logits"]),
        helper.make_node("Softmax", ["logits"], ["scores"]),
    ]
    weights = [
        helper.make_tensor(name, TensorProto.FLOAT, [4, width], range(4 * width))
        for name, width in (("box_weights", 4), ("score_weights", 2))
    ]
    graph = helper.make_graph(nodes, "ssd", [source], outputs, weights)
    model = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 13)], ir_version=8)
    _, boundary = read_float_model(model.SerializeToString(), "ssd.onnx", {})
    keys = {key: value for key, value in SSD.items() if key != "activation"} | {"classes": 1}
    layout = boundary.fit_heads(read_head_description(keys))
    assert boundary.graph_facts is None
    assert (layout.heads.activation, layout.has_background) == (Activation.NONE, True)


def test_a_table_keeps_its_numbers_in_a_file_with_a_byte_order_mark(tmp_path):
    table = np.random.default_rng(0).random((50, 4), np.float32)
    text = f'kind = "ssd"\norder = "xywh"\nvariances = {[0.1] * 4}\nanchors = {table.tolist()}'
    (tmp_path / "heads.toml").write_text(text, "utf-8-sig")
    description = read_head_description(tmp_path / "heads.toml")
    assert np.array_equal(unpack_anchors(description.packed_anchors), table)


@pytest.mark.parametrize(
    ("keys", "shapes", "cause"),
    [
        (V8, [(1, 10)], "none has the cells"),
        (V8, [(1, 67 + 32, 8, 12)], "further columns"),
        (V8, [(1, 67, 8, 12), (1, 68, 4, 6)], "for the stride 16"),
        (V8, [(1, 64, 8, 12), (1, 3, 8, 12), (1, 32, 8, 12)], "write bins"),
        (V8, [(1, 64, 8, 12), (1, 3, 8, 12), (1, 3, 8, 12)], "name them with box_outputs"),
        (V8 | {"box_outputs": ["x"]}, [(1, 67, 8, 12)], "none is called 'x'"),
        (V5, [(1, 24, 8, 12), (1, 24, 4, 6)], r"the strides \[8, 16\], and anchors 1"),
        (V5, [(1, 288, 8)], "anchors_first"),
        (SSD, [(1, 31, 4), (1, 31, 3)], "for 30 anchors"),
        (SSD, [(1, 30, 4), (1, 30, 3)], "write activation"),
        (
            SSD | {"activation": "softmax"},
            [(1, 30, 4), (1, 30, 6)],
            "3 names, but the heads have 5",
        ),
    ],
)
def test_a_description_that_does_not_fit_or_leaves_something_open_is_refused(keys, shapes, cause):
    with pytest.raises(UsageError, match=cause):
        fit(keys, *shapes)


@pytest.mark.parametrize("widths", [[64 + 1 + 15], [64 + 4, 51], [64 + 80, 1]])
def test_key_points_and_angles_are_never_counted_as_classes(widths):
    with pytest.raises(UsageError, match="how many classes"):
        fit(V8, *((1, width, 8, 12) for width in widths), names=())


@pytest.mark.parametrize("anchors_first", [False, True])
@pytest.mark.parametrize("has_finer_grid", [False, True])
def test_three_anchors_on_three_by_three_cells_are_not_confused(anchors_first, has_finer_grid):
    logits = np.full((1, 3, 3, 3, 8), -9, np.float32)
    logits[0, 0, 1, 2] = [0, 0, 0, 0, 9, 9, -9, -9]  # row 0, column 1, anchor 2
    outputs = [logits, np.full((1, 6, 6, 3, 8), -9, np.float32)][: 1 + has_finer_grid]
    outputs = [np.moveaxis(output, 3, 1) if anchors_first else output for output in outputs]
    shapes = [output.shape for output in outputs]
    keys = V5 | {"anchors": V5["anchors"] * len(outputs)}
    if not has_finer_grid:
        with pytest.raises(UsageError, match="write anchors_first"):
            fit(keys, *shapes, image=(96, 96))
        keys["anchors_first"] = anchors_first
    specs = [TensorSpec(name="y", shape=shape, dtype="float32") for shape in shapes]
    (box,) = BoxDecoder(fit(keys, *shapes, image=(96, 96)), specs).decode(outputs, BoxLimits())
    assert [box.left, box.top, box.right, box.bottom] == pytest.approx([43, 11, 53, 21])


@pytest.mark.parametrize("shapes", [[(1, 8, 16, 24), (1, 8, 8, 12)], [(1, 4, 768), (1, 4, 192)]])
def test_an_ssd_with_four_scores_is_not_read_along_its_cells(shapes):
    keys = SSD | {"anchors": SSD["anchors"] * 32, "activation": "softmax"}
    keys |= {"box_outputs": ["y0", "y1"], "score_outputs": ["y2", "y3"]}
    with pytest.raises(UsageError, match="channels first"):
        fit(keys, *shapes, *shapes)
    transposed_shapes = [(1, *shape[2:], shape[1]) for shape in shapes]
    assert fit(keys, *transposed_shapes, *transposed_shapes).candidates == 960


def test_an_ssd_with_outputs_for_each_grid_has_its_rows_in_the_listed_order():
    keys = SSD | {"activation": "none", "box_outputs": ["y2", "y0"], "score_outputs": ["y3", "y1"]}
    shapes = [(1, 1, 3, 8), (1, 1, 3, 6), (1, 3, 4, 8), (1, 3, 4, 6)]
    outputs = [np.zeros(shape, np.float32) for shape in shapes]
    outputs[0][0, 0, 2, 4] = 10  # moves the second anchor of the last cell by its own width
    outputs[1][0, 0, 2, 5] = 0.75
    specs = [TensorSpec(name="y", shape=shape, dtype="float32") for shape in shapes]
    (box,) = BoxDecoder(fit(keys, *shapes), specs).decode(outputs, BoxLimits())
    assert (box.row, box.class_id, box.score) == (29, 2, 0.75)
    assert [box.left, box.top, box.right, box.bottom] == pytest.approx([0.55, 0.4, 0.65, 0.6])


def test_values_that_contradict_the_description_reject_the_job():
    decoded = DetectorOutputs(make_export("yolov8").outputs)
    with pytest.raises(UsageError, match="decoded already"):
        decoded.decide(names=3, heads=V8 | {"activation": "none"})
    logits = DetectorOutputs([np.random.default_rng(0).normal(0, 3, (5, 126, 7))])
    assert logits.decide(names=3, heads=V8).layout is not None
    with pytest.raises(UsageError, match="need an activation"):
        logits.decide(names=3, heads=V8 | {"activation": "none"})


@pytest.mark.parametrize("kind", sorted(RAW_HEADS.keys() - {"softmax"}))
def test_the_metrics_count_the_boxes_of_the_decoder(kind):
    layout, specs = make_raw_heads(kind)
    scenes = [make_scene(layout, specs, seed, objects=1, copies=1) for seed in range(12)]
    decoder = BoxDecoder(layout, specs)
    boxes = [decoder.decode(scene, BoxLimits(min_score=0.05))[0] for scene in scenes]
    unit = 1 if layout.in_shares else [WIDTH, HEIGHT]
    corners = np.array([[[box.left, box.top], [box.right, box.bottom]] for box in boxes]) / unit
    rows = np.column_stack([[x.class_id for x in boxes], corners.mean(1), np.ptp(corners, axis=1)])
    outputs = [np.stack(output) for output in zip(*scenes, strict=True)]

    def measure(true_rows):
        truth = Truth(TruthKind.BOXES, true_rows[:, None], (WIDTH, HEIGHT))
        context = Context([spec.name for spec in specs], truth=truth, box_layout=layout)
        metrics = evaluate(None, outputs, context).all_metrics
        return next(x.module.value for x in metrics if x.name is MetricName.MAP and not x.part)

    assert measure(rows) == pytest.approx(1)
    assert measure(rows * [1, 1, 1, 0.4, 1]) == 0
