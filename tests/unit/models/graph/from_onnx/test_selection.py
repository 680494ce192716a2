"""TopK and NonMaxSuppression, against onnxruntime on the user's own file."""

from __future__ import annotations

import numpy as np
import pytest

from tests.support.compiler.operators.running import HOST, UNOPTIMISED, Module, assert_equal
from tests.support.graph.from_onnx.onnx_builders import FLOAT, INT, model, node
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.onnx.ort import ort
from tinymlaas.models.summary import inspect
from tinymlaas.module.verify.reference.runners import ModelFiles, RuntimeFactory
from tinymlaas.workers.compilers.native.with_tvm import generate

BOXES = {"boxes": (2, 30, 4), "scores": (2, 3, 30)}


def both(data, folder):
    found = inspect(data, "m.onnx")
    module = Module(generate(found.model, found.format, HOST, "m"), folder, UNOPTIMISED)
    return found, module, ort.InferenceSession(data)


@pytest.mark.parametrize(("axis", "largest", "k"), [(-1, 1, 5), (1, 0, 3), (0, 1, 4), (2, 0, 1)])
def test_top_k_matches_onnxruntime(axis, largest, k, tmp_path):
    top = node("TopK", ["x", "k"], ["v", "i"], axis=axis, largest=largest)
    data = model([top], {"x": (4, 6, 9)}, {"v": (FLOAT, 3), "i": (INT, 3)}, k=[k])
    _, module, session = both(data, tmp_path)
    x = np.random.default_rng(0).integers(-3, 3, (4, 6, 9)).astype("f")  # with many ties
    assert_equal(module.run([x]), session.run(None, {"x": x}))


def suppression(more=(), outputs=None, most=4, centred=0, opset=17, **constants):
    inputs = [*BOXES, "most", "overlap", "least"]
    nodes = [node("NonMaxSuppression", inputs, ["selected"], center_point_box=centred), *more]
    limits = {"most": [most], "overlap": np.float32([0.2]), "least": np.float32([0.7])}
    return model(nodes, BOXES, outputs or {"selected": (INT, 2)}, opset, **limits, **constants)


GATHERED = [
    node("Gather", ["selected", "columns"], ["places"], axis=1),
    node("GatherND", ["boxes", "places"], ["chosen"]),
    node("Transpose", ["chosen"], ["corners"]),
    node("GatherND", ["scores", "selected"], ["best"]),
    node("Gather", ["selected", "one"], ["classes"], axis=1),
]
OF_A_DETECTOR = {"corners": (FLOAT, 2), "best": (FLOAT, 1), "classes": (INT, 1)}
CASES = {
    "corners": suppression(),
    "centres, no limit, old": suppression(most=2**63 - 1, centred=1, opset=11),
    "detector": suppression(GATHERED, OF_A_DETECTOR, columns=[0, 2], one=1),
}


@pytest.mark.parametrize("case", CASES)
def test_selected_boxes_come_first_and_then_empty_rows(case, tmp_path):
    found, module, session = both(CASES[case], tmp_path)
    assert "NonMaxSuppression selects at most" in found.notes[-1]
    assert inspect(found.model, "again").model == found.model
    rng = np.random.default_rng(1)
    for top in (20, 15, 14, 5):  # of scores in steps of 0.05, so that some are equal
        inputs = [rng.random((2, 30, 4), "f"), rng.integers(top, size=(2, 3, 30)).astype("f") / 19]
        runners = RuntimeFactory(ModelFiles(found.summary, found.model, CASES[case]), inputs)
        assert runners.as_given
        assert_equal(got := module.run(inputs), runners.open_standard().run(inputs))
        plain = session.run(None, dict(zip(BOXES, inputs, strict=True)))
        for ours, theirs in zip(got, plain, strict=True):
            margins = [(0, a - b) for a, b in zip(ours.shape, theirs.shape, strict=True)]
            fill = -1 if ours.dtype == np.int64 else 0
            assert (ours == np.pad(theirs, margins, constant_values=fill)).all()


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (suppression(most=0), "needs a fixed maximum"),
        (
            suppression([node("Shape", ["selected"], ["n"])], {"n": (INT, 1)}),
            "one row for each selected box",
        ),
        (
            suppression(
                [*GATHERED, node("Softmax", ["best"], ["y"])],
                {"y": (FLOAT, 1)},
                30,
                columns=[0, 2],
                one=1,
            ),
            "with a fixed number of rows",
        ),
    ],
    ids=["no maximum", "count", "rows are mixed"],
)
def test_selection_that_a_fixed_output_size_would_change_is_refused(data, reason):
    with pytest.raises(UnsupportedModel, match=reason):
        inspect(data, "m.onnx")
