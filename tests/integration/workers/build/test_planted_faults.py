"""Verification finds planted faults, by its own inputs and by a user's; right modules pass."""

from __future__ import annotations

import json
from pathlib import Path

import numpy as np
import pytest
from onnx import TensorProto
from onnx.helper import make_node as node

from tests.integration.workers.build.planted_builds import (
    build_case,
    check_on_user_samples,
    unverified,
)
from tests.support.cli.runner import Cli
from tests.support.models.builders import onnx_model
from tests.support.workers.build import planted
from tests.support.workers.build.planted import CASES, FLOAT
from tinymlaas.client.audit import affected, recheck
from tinymlaas.contract.errors import Failure
from tinymlaas.contract.progress import Silent
from tinymlaas.contract.results.report import CandidateStatus
from tinymlaas.models.summary import inspect
from tinymlaas.module.verify.reference.runners import ModelFiles
from tinymlaas.storage import keys
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.workers.build.verification.reference_outputs import make_reference

FOUND = "gives different results from|this is a bug in the compiler"


@pytest.fixture(scope="module")
def store() -> MemoryStore:
    """With one store, the test inputs of a model are generated once for all of its faults."""
    return MemoryStore()


@pytest.mark.wide(every=2)
@pytest.mark.parametrize(
    ("name", "fault"), [(name, fault) for name, case in CASES.items() for fault in case.faults]
)
def test_planted_fault_is_found_by_generated_inputs_and_by_user_samples(
    name: str, fault: str, cache: Path, store: MemoryStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    case = CASES[name]
    compiler = case.compiler(fault)
    report = build_case(case, compiler, cache, store)[0].report
    assert report.status is CandidateStatus.FAILED, report
    assert any(each in report.reasons[0] for each in FOUND.split("|")), report.reasons
    unverified(monkeypatch)
    with pytest.raises(Failure, match=FOUND):
        check_on_user_samples(case, compiler, cache, store)


@pytest.mark.parametrize("name", CASES)
def test_module_without_a_planted_fault_is_verified(
    name: str, cache: Path, store: MemoryStore
) -> None:
    case = CASES[name]
    compiler = case.compiler("")
    report = build_case(case, compiler, cache, store)[0].report
    assert report.status is CandidateStatus.VERIFIED, report.reasons
    unseen = [each.number for each in report.coverage.unseen_classes]
    assert unseen == [1] * (name == "classifier")  # by its random weights, that class cannot win
    assert (report.coverage.weak, report.coverage.remarks) == (bool(unseen), ())
    assert (len(report.coverage.references), report.coverage.as_given) == (2, True)
    assert check_on_user_samples(case, compiler, cache, store).samples == len(case.samples)


def test_recheck_finds_a_wrong_module_in_a_store_and_passes_a_right_one(
    cache: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    unverified(monkeypatch)
    for fault, finding in (("one leaf of a tree", "wrong"), ("", "right")):
        case = CASES["forest"]
        _, store, job = build_case(case, case.compiler(fault), cache)
        modules = affected.search(store, "", "", "", "").modules
        store.delete(keys.blob(job.source_digest))
        (lost,) = recheck.recheck(store, modules, cache, Silent())
        store.put(keys.blob(job.source_digest), case.model())
        (found,) = recheck.recheck(store, modules, cache, Silent())
        assert (lost.finding, found.finding) == ("unchecked", finding)


def test_the_reference_runs_the_users_file_and_not_our_rewriting_of_it() -> None:
    given, spoilt = planted.forest(), inspect(planted.forest("one leaf of a tree"), "spoilt")
    found = make_reference(ModelFiles(spoilt.summary, spoilt.model, given))
    rewritten = make_reference(ModelFiles(spoilt.summary, spoilt.model, b""))
    assert (found.facts.as_given, rewritten.facts.as_given) == (True, False)
    from tinymlaas.models.onnx.ort import ort

    session = ort.InferenceSession(given)
    wanted = [session.run(None, {"x": each})[0] for each in found.vectors.inputs[0]]
    np.testing.assert_array_equal(found.vectors.outputs[0], wanted)


def test_golden_outputs_differ_where_features_lie_far_from_zero() -> None:
    found = inspect(planted.classifier(), "model")
    scores = make_reference(ModelFiles(found.summary, found.model)).golden.outputs[1]
    assert len(np.unique(scores.round(3), axis=0)) == 5


def test_an_attention_mask_gets_only_zeros_and_ones() -> None:
    """A 3 would give infinity, and the golden outputs would be NaN, whatever the module does."""
    nodes = [
        node("Cast", ["mask"], ["real"], to=FLOAT),
        node("Sub", ["one", "real"], ["hidden"]),
        node("Mul", ["hidden", "lowest"], ["penalty"]),
        node("Add", ["x", "penalty"], ["scores"]),
        node("Softmax", ["scores"], ["y"]),
    ]
    inputs = {"x": ((1, 16), FLOAT), "mask": ((1, 16), TensorProto.INT64)}
    constants = {"one": np.float32(1), "lowest": np.finfo(np.float32).min}
    model = onnx_model(nodes, inputs, {"y": ((1, 16), FLOAT)}, constants)
    inspected = inspect(model.SerializeToString(), "model")
    vectors = make_reference(ModelFiles(inspected.summary, inspected.model)).vectors
    assert set(vectors.inputs[1].ravel()) == {0, 1}
    assert np.isfinite(vectors.outputs[0]).all()


def test_tokens_from_which_a_mask_is_computed_reach_all_rows_of_their_table() -> None:
    nodes = [
        node("Cast", ["tokens"], ["is_word"], to=TensorProto.BOOL),
        node("Cast", ["is_word"], ["mask"], to=FLOAT),
        node("Sub", ["one", "mask"], ["hidden"]),
        node("Mul", ["hidden", "lowest"], ["penalty"]),
        node("Gather", ["table", "tokens"], ["words"]),
        node("Add", ["words", "penalty"], ["scores"]),
        node("Softmax", ["scores"], ["y"]),
    ]
    table = np.linspace(-1, 1, 20, dtype=np.float32)
    constants = {"one": np.float32(1), "lowest": np.finfo(np.float32).min, "table": table}
    inputs = {"tokens": ((1, 16), TensorProto.INT64)}
    model = onnx_model(nodes, inputs, {"y": ((1, 16), FLOAT)}, constants)
    inspected = inspect(model.SerializeToString(), "model")
    vectors = make_reference(ModelFiles(inspected.summary, inspected.model)).vectors
    assert set(vectors.inputs[0].ravel()) == set(range(20))


def test_golden_outputs_have_a_range_where_inputs_near_zero_hardly_move_them() -> None:
    """Otherwise a right module fails by the rounding of a large constant."""
    nodes = [node("Sub", ["x", "mean"], ["a"]), node("Div", ["a", "spread"], ["y"])]
    constants = {"mean": np.float32(101325), "spread": np.float32(600)}
    model = onnx_model(nodes, {"x": ((1, 1), FLOAT)}, {"y": ((1, 1), FLOAT)}, constants)
    found = inspect(model.SerializeToString(), "model")
    (outputs,) = make_reference(ModelFiles(found.summary, found.model)).golden.outputs
    assert np.ptp(outputs) > 100


def test_weak_verification_is_reported_until_samples_strengthen_it(
    tmp_path: Path, cache: Path
) -> None:
    """A narrow bump at 900, which nothing in the model's first operators gives away."""
    nodes = [
        node("Abs", ["x"], ["a"]),
        node("Sub", ["a", "middle"], ["b"]),
        node("Mul", ["b", "b"], ["c"]),
        node("ReduceSum", ["c"], ["d"]),
        node("Less", ["d", "near"], ["e"]),
        node("Cast", ["e"], ["y"], to=FLOAT),
    ]
    constants = {"middle": np.float32(900), "near": np.float32(4)}
    model = onnx_model(nodes, {"x": ((1, 4), FLOAT)}, {"y": ((1, 1), FLOAT)}, constants)
    (tmp_path / "bump.onnx").write_bytes(model.SerializeToString())
    samples = 900 + planted.normal(11, 30, 4)
    np.savez(tmp_path / "x.npz", x=samples, labels=((samples - 900) ** 2).sum(1) < 4)
    cli = Cli(tmp_path, cache.parents[1])
    order = ("compile", tmp_path / "bump.onnx", "--board", "host", "--compiler", "native")
    order += ("--option", "objective=latency", "-o", tmp_path)
    ran = cli(*order)
    assert "weakly" in ran.out
    assert "the check is weak" in ran.err
    assert "the check is weak" in cli("verify", next(tmp_path.glob("*.zip"))).err
    weak, strong = (
        json.loads(cli(*order, "--json", *more).out)
        for more in ((), ("--data", tmp_path / "x.npz"))
    )
    assert weak["candidates"][0]["coverage"]["weak"]
    assert "--data" in weak["notes"][0]
    coverage = strong["candidates"][0]["coverage"]
    assert (coverage["weak"], coverage["samples"], strong.get("notes")) == (False, 30, None)
    # One build gave two modules: the record of the second names the samples.
    assert cli("recheck").out.splitlines()[-1].startswith("2 right, 0 wrong, 0 unchecked")
