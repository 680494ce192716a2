"""Old opsets, other IR versions, operator sets that nobody uses: read, with the same numbers."""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np
import onnx
import pytest
from onnx import TensorProto, helper, numpy_helper

from tests.support.workers.compilers.tvm.onnx_models import reference
from tinymlaas.contract.errors import InvalidModel, UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.equivalence import check_same_outputs
from tinymlaas.models.onnx.ort import ort
from tinymlaas.models.reference import open_reference
from tinymlaas.models.summary import inspect, summarise

FLOAT = TensorProto.FLOAT
IMAGE = (1, 3, 6, 6)
RNG = np.random.default_rng(3)


def some(*shape: int) -> np.ndarray:
    return RNG.normal(size=shape).astype("f4")


def node(operator: str, inputs="x", outputs="y", **attributes) -> onnx.NodeProto:
    return helper.make_node(operator, inputs.split(), outputs.split(), **attributes)


def model(nodes, shape, opset: int, constants=None, ir_version: int = 7) -> onnx.ModelProto:
    """x of `shape` to y; constants stand among the inputs where the IR version wants that."""
    constants = {name: np.asarray(value) for name, value in (constants or {}).items()}
    kinds = {
        name: helper.np_dtype_to_tensor_dtype(value.dtype) for name, value in constants.items()
    }
    inputs = [helper.make_tensor_value_info("x", FLOAT, shape)]
    if ir_version < 4:
        inputs += [
            helper.make_tensor_value_info(name, kinds[name], value.shape)
            for name, value in constants.items()
        ]
    graph = helper.make_graph(
        nodes if isinstance(nodes, list) else [nodes],
        "old",
        inputs,
        [helper.make_tensor_value_info("y", FLOAT, None)],
        [numpy_helper.from_array(value, name) for name, value in constants.items()],
    )
    imports = [helper.make_opsetid("", opset)]
    return helper.make_model(graph, opset_imports=imports, ir_version=ir_version)


def cases() -> Iterator[object]:
    """What has changed between opsets 7 and 13, as exporters wrote it then."""
    norm = {"g": some(3), "b": some(3), "m": some(3), "v": np.abs(some(3))}
    chain = [
        node("Shape", "x", "s"),
        node("Gather", "s zero", "n", axis=0),
        node("Unsqueeze", "n", "u", axes=[0]),
        node("Concat", "u rest", "to", axis=0),
        node("Reshape", "x to"),
    ]
    scales, odd = np.array([1, 1, 2, 2], "f4"), np.array([1, 1, 0.5, 0.7], "f4")
    ends = {"a": np.array([1, 0]), "b": np.array([4, 5]), "c": np.array([2, 3])}
    pads = [0, 0, 1, 2, 0, 0, 1, 0]
    none = np.zeros(0, "f4")
    everywhere = range(7, 13)
    table = [
        ("softmax", everywhere, node("Softmax", axis=1), (2, 3, 4), {}),
        ("softmax-default", everywhere, node("Softmax"), (2, 3, 4), {}),
        ("log-softmax", everywhere, node("LogSoftmax", axis=2), (2, 3, 4), {}),
        ("batch-norm", everywhere, node("BatchNormalization", "x g b m v"), IMAGE, norm),
        ("squeeze", everywhere, node("Squeeze", axes=[0, 2]), (1, 3, 1, 4), {}),
        ("reduce-sum", everywhere, node("ReduceSum", axes=[2, 3], keepdims=0), IMAGE, {}),
        ("split", everywhere, node("Split", "x", "y z", split=[2, 4], axis=1), (2, 6), {}),
        ("shapes", everywhere, chain, IMAGE, {"zero": np.array(0), "rest": np.array([-1])}),
        ("gemm", everywhere, node("Gemm", "x w b"), (2, 6), {"w": some(6, 4), "b": some(4)}),
        ("dropout", range(7, 12), node("Dropout", ratio=0.5), IMAGE, {}),
        ("slice", range(7, 10), node("Slice", starts=[1, 0], ends=[4, 5], axes=[2, 3]), IMAGE, {}),
        ("slice-inputs", range(10, 13), node("Slice", "x a b c"), IMAGE, ends),
        ("clip", range(7, 11), node("Clip", min=-0.5, max=0.5), IMAGE, {}),
        ("clip-below", range(7, 11), node("Clip", min=0.0), IMAGE, {}),
        ("top-k", range(7, 10), node("TopK", "x", "y i", k=3), (2, 8), {}),
        *(
            (f"pad-{mode}", range(7, 11), node("Pad", pads=pads, mode=mode, value=0.3), IMAGE, {})
            for mode in ("constant", "reflect", "edge")
        ),
        *(
            (f"upsample-{mode}", (7, 8), node("Upsample", scales=scales, mode=mode), IMAGE, {})
            for mode in ("nearest", "linear")
        ),
        ("upsample-input", (9,), node("Upsample", "x s", mode="linear"), IMAGE, {"s": scales}),
        ("resize", (10,), node("Resize", "x s", mode="linear"), IMAGE, {"s": scales}),
        ("resize-smaller", (10,), node("Resize", "x s"), IMAGE, {"s": odd}),
        ("resize-later", (11, 12), node("Resize", "x r s"), IMAGE, {"r": none, "s": odd}),
    ]
    for name, opsets, nodes, shape, constants in table:
        for opset in opsets:
            yield pytest.param(opset, nodes, shape, constants, id=f"{name}-{opset}")


def run(data: bytes, x: np.ndarray) -> np.ndarray:
    """What onnxruntime itself says, whatever the opset."""
    (y,) = reference(data, [x])
    return y


@pytest.mark.parametrize(("opset", "nodes", "shape", "constants"), list(cases()))
@pytest.mark.parametrize("ir_version", [3, 7])
def test_upgraded_opset_keeps_the_results_of_onnxruntime(
    opset, nodes, shape, constants, ir_version
):
    old = model(nodes, shape, opset, constants, ir_version).SerializeToString()
    found = inspect(old, "old.onnx")
    assert found.summary.opset == 13
    assert [spec.name for spec in found.summary.inputs] == ["x"]
    (note,) = found.notes
    assert f"opset {opset}: converted to 13" in note
    x = some(*shape)
    np.testing.assert_allclose(run(found.model, x), run(old, x), rtol=1e-6, atol=1e-6)


def test_opset_upgrade_that_changes_results_is_refused(monkeypatch):
    """Hardmax works on all that follows the axis until opset 12; onnx leaves it as it is."""
    monkeypatch.setattr("tinymlaas.models.onnx.upgrade._flatten_for_hardmax", lambda *_: False)
    old = model(node("Hardmax", axis=1), (2, 3, 4), 11).SerializeToString()
    with pytest.raises(UnsupportedModel, match=r"different results .*Export it again"):
        inspect(old, "old.onnx")


def test_failed_opset_upgrade_names_its_cause():
    old = model(
        [node("Relu", "x", "r"), node("BatchNormalization", "r g b m v", spatial=0)],
        (1, 3, 2, 2),
        7,
        {name: np.abs(some(3, 2, 2)) for name in "gbmv"},
    )
    with pytest.raises(UnsupportedModel, match=r"cannot convert BatchNormalization .*again"):
        inspect(old.SerializeToString(), "old.onnx")


def test_upgraded_results_are_compared_with_the_original_file():
    one, other = (model(node("Elu", alpha=a), (2, 3), 13).SerializeToString() for a in (1.0, 1.01))
    check_same_outputs(one, one, summarise(one, ModelFormat.ONNX))
    with pytest.raises(UnsupportedModel, match="different results"):
        check_same_outputs(one, other, summarise(one, ModelFormat.ONNX))


@pytest.mark.parametrize(("operator", "opset"), [("Identity", 1), ("Softmax", 1), ("Relu", 6)])
def test_an_old_opset_is_taken_if_its_operators_have_not_changed(operator, opset):
    notes = inspect(model(node(operator), (1, 2), opset).SerializeToString(), "old.onnx").notes
    assert any(f"opset {opset}: converted to 13" in note for note in notes)


def test_opsets_that_onnxruntime_does_not_compute_are_refused():
    with pytest.raises(InvalidModel, match=r"opset 5 is older than 7.* Relu"):
        inspect(model(node("Relu"), (2,), 5).SerializeToString(), "old.onnx")


def dense(ir_version: int = 7) -> onnx.ModelProto:
    made = model(node("Gemm", "x w"), (1, 4), 13, {"w": some(4, 2)}, ir_version)
    made.graph.output[0].CopyFrom(helper.make_tensor_value_info("y", FLOAT, (1, 2)))
    return made


def with_sets(*domains: str) -> onnx.ModelProto:
    made = dense()
    made.opset_import.extend(helper.make_opsetid(domain, 1) for domain in domains)
    return made


def test_unused_opset_imports_are_accepted(tmp_path):
    """What onnxruntime writes, `optimized_model_filepath` and quantising included, has them all."""
    given = tmp_path / "given.onnx"
    given.write_bytes(with_sets().SerializeToString())
    options = ort.SessionOptions()
    options.graph_optimization_level = ort.GraphOptimizationLevel.ORT_ENABLE_BASIC
    options.optimized_model_filepath = str(tmp_path / "saved.onnx")
    ort.InferenceSession(given, options, providers=["CPUExecutionProvider"])
    saved = (tmp_path / "saved.onnx").read_bytes()
    assert len(onnx.load_from_string(saved).opset_import) > 3
    x = some(1, 4)
    (got,) = open_reference(inspect(saved, "saved.onnx").model, ModelFormat.ONNX).run([x])
    np.testing.assert_allclose(got, run(given.read_bytes(), x), rtol=1e-6)


def test_duplicate_opset_import_is_merged():
    """As skl2onnx writes it where a pipeline has no operators of the default set."""
    made = dense()
    made.opset_import.extend([made.opset_import[0]])
    found = inspect(made.SerializeToString(), "m.onnx")
    assert len(onnx.load_from_string(found.model).opset_import) == 1


def test_unused_known_opset_leaves_the_model_unchanged():
    data = with_sets("ai.onnx.ml", "com.microsoft").SerializeToString()
    assert inspect(data, "m.onnx").model == data


def test_processor_specific_operator_is_refused_with_advice():
    made = with_sets("com.microsoft.nchwc")
    made.graph.node[0].domain = "com.microsoft.nchwc"
    with pytest.raises(InvalidModel, match="ORT_ENABLE_BASIC"):
        inspect(made.SerializeToString(), "m.onnx")


@pytest.mark.parametrize("ir_version", [3, 4, 8, onnx.IR_VERSION + 1])
@pytest.mark.parametrize("listed", [True, False])
def test_every_ir_version_is_read(ir_version, listed):
    """Before 4 constants had to be listed as inputs; some exporters forgot that."""
    made = dense(3 if listed else 4)
    made.ir_version = ir_version
    data = made.SerializeToString()
    found = inspect(data, "m.onnx")
    assert [spec.name for spec in found.summary.inputs] == ["x"]
    as_ever = ir_version <= onnx.IR_VERSION and (listed or ir_version > 3)
    assert (found.model == data) is as_ever
    x = some(1, 4)
    (got,) = open_reference(found.model, ModelFormat.ONNX).run([x])
    made.ir_version = 8
    np.testing.assert_allclose(got, run(made.SerializeToString(), x), rtol=1e-6)
