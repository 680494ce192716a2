"""The kernels of tree ensembles, compared with onnxruntime on the user's own file."""

from __future__ import annotations

import re

import numpy as np
import pytest
from onnx import TensorProto, helper

from tests.support.compiler.kernels.forests import CHECKED, NO_FPU, fit_forest
from tests.support.compiler.operators.running import HOST, Module
from tests.support.pairwise import choose_count
from tests.support.random_trees import Ensembles
from tinymlaas.compiler.emit.large_arrays import define_large
from tinymlaas.compiler.kernels.classical import tree_table
from tinymlaas.compiler.kernels.common.code import define_c_array
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.onnx.ort import ort
from tinymlaas.models.summary import fix_shapes
from tinymlaas.workers.compilers.native.compile_model import build

# The target, the objective, what to change in `tree_table`, and a text that only this form has.
FORMS = {
    "keys beforehand": (HOST, "latency", {"_VISITS_PER_KEY": 0}, "key = spare["),
    "keys at each branch": (HOST, "latency", {"_VISITS_PER_KEY": 10**9}, "key = nn_order"),
    "without an FPU": (NO_FPU, "latency", {"_LINK_BITS": (32,)}, "branch[1]"),
    "wide links": (HOST, "latency", {"_LINK_BITS": (64,)}, "int64_t link"),
    "packed": (HOST, "flash", {}, "_stream0"),
}


def forms_for(seed):
    return "packed", list(FORMS)[seed % 4]


def compare(seed, size, forms, folder, monkeypatch):
    ensembles = Ensembles(seed, size)
    data, inputs = ensembles.model.SerializeToString(), ensembles.inputs(60)
    options = ort.SessionOptions()
    options.intra_op_num_threads = 1
    session = ort.InferenceSession(data, options)
    wanted = [session.run(None, {"x": x.astype(ensembles.real)}) for x in inputs]
    static = fix_shapes(data, ModelFormat.ONNX, {}).model
    nodes = [node for node in ensembles.model.graph.node for _ in node.output]
    for form in forms:
        target, objective, changes, mark = FORMS[form]
        with monkeypatch.context() as patch:
            for name, value in changes.items():
                patch.setattr(tree_table, name, value)
            built = build(
                static, "m_run", target, parse({"objective": objective}), fmt=ModelFormat.ONNX
            )
        assert mark in built.source
        module = Module(built, folder / form, CHECKED)
        got = [module.run([x]) for x in inputs]
        for at, node in enumerate(nodes):
            ours, right = (np.array([each[at] for each in side]) for side in (got, wanted))
            where = f"seed {seed}, {form}, {node.op_type} {node.output}"
            transform = next(each for each in node.attribute if each.name == "post_transform")
            plain = not transform.i and transform.s in (b"", b"NONE")
            if ensembles.real is np.float32 and (plain or right.dtype == np.int64):
                np.testing.assert_array_equal(ours, right, err_msg=where)
            elif right.dtype != np.int64:
                np.testing.assert_allclose(ours, right, rtol=1e-4, atol=1e-5, err_msg=where)
            else:  # sums in float64 may break a tie in another way
                scores = np.sort([each[at + 1] for each in wanted], axis=-1)
                tie = scores[..., -1] - scores[..., -2] < 1e-5
                np.testing.assert_array_equal(ours[~tie], right[~tie], err_msg=where)


@pytest.mark.parametrize("seed", range(5))
def test_random_tree_ensembles_match_onnxruntime(seed, tmp_path, monkeypatch):
    compare(seed, 8, forms_for(seed), tmp_path, monkeypatch)


@pytest.mark.exhaustive(every=5)
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(100, 100 + choose_count(10, long=25)))
def test_many_random_tree_ensembles_match_onnxruntime(seed, tmp_path, monkeypatch):
    compare(seed, 40, forms_for(seed), tmp_path, monkeypatch)


@pytest.mark.parametrize(
    ("target", "classes", "depth", "offset", "options", "rounded"),
    [
        (HOST, 4, 3, 0, {}, True),
        (NO_FPU, 3, None, 9, {}, True),
        (NO_FPU, 20, 7, 0, {}, True),
        (HOST, 4, None, 9, {}, False),
        (HOST, 4, 3, 0, {"specialise": "off"}, False),
    ],
)
def test_a_forest_is_exact_or_states_the_error_of_its_rounded_votes(
    target, classes, depth, offset, options, rounded, tmp_path
):
    model, inputs = fit_forest(classes, classes, depth, offset)
    static = fix_shapes(model, ModelFormat.ONNX, {}).model
    built = build(static, "m_run", target, parse(options), fmt=ModelFormat.ONNX)
    notes = [note for code in built.module.codes for note in code.notes]
    assert bool(notes) == rounded
    stated = float(re.search(r"up to (\S+),", notes[0])[1]) if notes else 0
    assert stated < 2.5e-5
    module, session = Module(built, tmp_path, CHECKED), ort.InferenceSession(model)
    for x in inputs:
        (label, scores), (_, wanted) = module.run([x]), session.run(None, {"X": x})
        np.testing.assert_allclose(scores, wanted, rtol=0, atol=stated)
        assert label[0] == 3 * scores.argmax()


def test_rounded_votes_keep_the_first_of_the_classes_that_tie_in_a_leaf(tmp_path):
    skl2onnx = pytest.importorskip("skl2onnx", reason="the exporter (extra dev) is not installed")
    from sklearn.tree import DecisionTreeClassifier

    leaves = [[0] * n + [1] * n + [2] for n in range(2, 20)]
    x = np.float32([[at] for at, classes in enumerate(leaves) for _ in classes])
    fitted = DecisionTreeClassifier().fit(x, np.concatenate(leaves))
    model = skl2onnx.to_onnx(fitted, x[:1], options={"zipmap": False}).SerializeToString()
    static = fix_shapes(model, ModelFormat.ONNX, {}).model
    built = build(static, "m_run", HOST, parse({}), fmt=ModelFormat.ONNX)
    assert any(code.notes for code in built.module.codes)
    module, inputs = Module(built, tmp_path, CHECKED), np.unique(x)[:, None]
    assert [module.run([each[None]])[0][0] for each in inputs] == fitted.predict(inputs).tolist()


def build_stumps(votes, nan_left=0, aggregate="SUM"):
    """Build a regressor whose tree n adds `votes[n]` if feature n is at most -1, and else 0."""
    trees = np.arange(len(votes))
    node = helper.make_node(
        "TreeEnsembleRegressor",
        ["x"],
        ["y"],
        domain="ai.onnx.ml",
        n_targets=1,
        nodes_treeids=trees.repeat(3),
        nodes_featureids=trees.repeat(3),
        nodes_nodeids=[0, 1, 2] * len(trees),
        nodes_modes=["BRANCH_LEQ", "LEAF", "LEAF"] * len(trees),
        nodes_values=[-1.0, 0.0, 0.0] * len(trees),
        nodes_truenodeids=[1, 0, 0] * len(trees),
        nodes_falsenodeids=[2, 0, 0] * len(trees),
        nodes_missing_value_tracks_true=[nan_left, 0, 0] * len(trees),
        aggregate_function=aggregate,
        target_treeids=trees.repeat(2),
        target_nodeids=[1, 2] * len(trees),
        target_ids=[0, 0] * len(trees),
        target_weights=[float(each) for vote in votes for each in (vote, 0)],
    )
    x = helper.make_tensor_value_info("x", TensorProto.FLOAT, [1, len(trees)])
    y = helper.make_tensor_value_info("y", TensorProto.FLOAT, [1, 1])
    opsets = [helper.make_opsetid("", 18), helper.make_opsetid("ai.onnx.ml", 3)]
    graph = helper.make_graph([node], "stumps", [x], [y])
    model = helper.make_model(graph, opset_imports=opsets, ir_version=10).SerializeToString()
    static = fix_shapes(model, ModelFormat.ONNX, {}).model
    return build(static, "m_run", NO_FPU, parse({}), fmt=ModelFormat.ONNX)


@pytest.mark.parametrize("extremes", [(), (1e-40, 3e38, 3e38)], ids=["normal", "extreme"])
def test_votes_add_up_to_the_bit_without_an_fpu(extremes, tmp_path):
    # These cancel, carry, fall half way between two floats, and vanish beside one another.
    sizes = [m * 2.0**e for m in (1, 1 + 2**-23, 1.5, 2 - 2**-23) for e in (0, -1, -24, -25, -26)]
    rng = np.random.default_rng(0)
    votes = rng.permutation(np.float32([*sizes, *np.negative(sizes), *extremes]))
    built = build_stumps(votes)
    assert ("= nn_add_vote(" in built.source) == (not extremes)
    module = Module(built, tmp_path, CHECKED)
    for chosen in rng.random((2000, len(votes))) < 0.08:
        with np.errstate(over="ignore"):
            wanted = np.cumsum(votes * chosen)[-1] + np.float32(0)
        assert module.run([np.float32([-1.0 * chosen])])[0].tobytes() == wanted.tobytes()


@pytest.mark.parametrize("count", [2, 3, 10, 100, 129, 255])
def test_votes_are_averaged_to_the_bit_without_an_fpu(count, tmp_path):
    rng = np.random.default_rng(count)
    votes = np.float32(rng.normal(size=count) * 2.0 ** rng.integers(-3, 3, count))
    built = build_stumps(votes, aggregate="AVERAGE")
    assert "= nn_average_votes(" in built.source
    module = Module(built, tmp_path, CHECKED)
    for chosen in rng.random((500, count)) < rng.random((500, 1)):
        wanted = (np.cumsum(votes * chosen)[-1] + np.float32(0)) / np.float32(count)
        assert module.run([np.float32([-1.0 * chosen])])[0].tobytes() == wanted.tobytes()


@pytest.mark.parametrize("nan_left", [0, 1])
def test_the_nans_next_to_the_infinities_go_to_the_side_of_missing_values(nan_left, tmp_path):
    module = Module(build_stumps([1], nan_left), tmp_path, CHECKED)
    bits = np.uint32([0xFF800000, 0x7F800000, 0xFF800001, 0xFFFFFFFF, 0x7F800001, 0x7FFFFFFF])
    found = [module.run([x])[0].item() for x in bits.view(np.float32).reshape(-1, 1, 1)]
    assert found == [1, 0, *[nan_left] * 4]


def test_a_branch_of_two_words_lies_in_one_line_of_flash(monkeypatch):
    monkeypatch.setattr(tree_table, "_LINK_BITS", (32,))
    model = fix_shapes(Ensembles(1, 8).model.SerializeToString(), ModelFormat.ONNX, {}).model
    built = build(model, "m_run", NO_FPU, parse({}), fmt=ModelFormat.ONNX)
    branches = next(each for each in built.module.constants() if each.name.endswith("_branches"))
    assert "_Alignas(8)" in define_c_array(branches)
    assert "_Alignas(8)" in define_large(branches)
