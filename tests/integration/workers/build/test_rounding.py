"""Float64 decides where the reference is inexact, and a sum that loses digits is found."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import onnx
import pytest

from tests.support.compiler.onnx_networks import Net
from tests.support.workers.build.networks import build_with
from tests.support.workers.build.planted import Misled
from tests.support.workers.compilers.tvm.tflite_models import Op, Tensor, build
from tinymlaas.client.audit import affected, recheck
from tinymlaas.contract.progress import Silent
from tinymlaas.contract.results.report import CandidateStatus
from tinymlaas.models.summary import inspect
from tinymlaas.module.archive import read_archive
from tinymlaas.module.golden_vectors import decode_golden
from tinymlaas.storage import keys
from tinymlaas.workers.build.verification import golden_comparison, sample_comparison

WEIGHTS = np.random.default_rng(0).choice([-1, 1], (6, 512)).astype("f4") / 24


def built(model: bytes, cache: Path, twin: bytes | None = None, kernels: str = "portable"):
    return build_with(Misled("native", twin or model), model, "model", cache, kernels, "host")


def quiet_detector(bias: float = -13.0) -> bytes:
    """Its scores are about 1e-5 on noise, and onnxruntime's sigmoid is off by up to 1e-7."""
    n = Net(1, 512)
    return n.model(n("Sigmoid", n("Gemm", n("Tanh", "x"), WEIGHTS, np.full(6, bias), transB=1)))


def spread(mean=lambda n, x: n("ReduceMean", x, axes=[1])) -> bytes:
    """The root of mean(x²) − mean(x)²."""
    n = Net(1, 1024)
    squares, level = mean(n, n("Mul", "x", "x")), mean(n, "x")
    n("Sqrt", n("Sub", squares, n("Mul", level, level)))
    n.nodes[-1].output[0] = "spread"
    return n.model("spread")


def test_tiny_detector_scores_use_float64_golden_outputs(cache):
    outcome, store, _ = built(quiet_detector(), cache)
    report = outcome.report
    assert report.status is CandidateStatus.VERIFIED, report.reasons
    assert report.coverage.references[-1] == "float64"
    assert not any("amplifies" in each for each in report.coverage.remarks)
    archive = read_archive(store.get(keys.module_archive(outcome.archive_digest)))
    assert archive.manifest.verification.reference.endswith(" and float64")
    golden = decode_golden(archive.members)
    wanted = 1 / (1 + np.exp(13 - np.tanh(golden.inputs[0].astype("f8")) @ WEIGHTS.T))
    np.testing.assert_allclose(golden.outputs[0], wanted, rtol=1e-6)


def test_float64_excuses_no_fault_of_the_size_of_the_references_error(cache):
    report = built(quiet_detector(), cache, twin=quiet_detector(-13.001))[0].report
    assert report.status is CandidateStatus.FAILED
    assert "gives different results" in report.reasons[0]


def test_float64_overrules_the_inexact_litert_reference(cache):
    """Adding 20,000 numbers near 300 one by one loses more than the tolerance."""
    tensors = [
        *(Tensor((1, 20_000)), Tensor((1,), data=np.float32([300.7])), Tensor((1, 20_000))),
        *(Tensor((1,), "int32", np.int32([1])), Tensor((1,))),
    ]
    operators = [Op("ADD", [0, 1], [2], "AddOptions"), Op("MEAN", [2, 3], [4], "ReducerOptions")]
    report = built(build(tensors, operators, [0], [4]), cache)[0].report
    assert report.status is CandidateStatus.VERIFIED, report.reasons
    assert report.coverage.references[-1] == "float64"


def test_float64_is_not_computed_for_a_module_that_passes(cache, monkeypatch):
    for step in (golden_comparison, sample_comparison):
        monkeypatch.setattr(step, "run_in_float64", lambda *_, **__: pytest.fail("it was computed"))
    n = Net(1, 8)
    assert built(n.model(n.dense("x", 4, 8)), cache)[0].report.status is CandidateStatus.VERIFIED


def test_a_model_that_amplifies_rounding_is_reported(cache):
    report = built(spread(), cache)[0].report
    assert report.status is CandidateStatus.VERIFIED, report.reasons
    assert any(each.startswith("the model amplifies rounding") for each in report.coverage.notes)


def test_sensor_like_inputs_expose_precision_loss_in_a_mean(cache):
    def plain_loop(n: Net, x: str) -> str:
        weights = np.full((1025, 1), 1 / 1024)
        weights[-1] = -1  # with mixed signs, a product is not summed pairwise
        return n("MatMul", n("Pad", x, [0, 0, 0, 1]), weights)

    report = built(spread(), cache, twin=spread(plain_loop))[0].report
    assert report.status is CandidateStatus.FAILED
    assert "gives different results" in report.reasons[0]


@pytest.mark.filterwarnings("ignore::FutureWarning", "ignore::DeprecationWarning")
def test_recheck_passes_an_svm_from_before_it_had_an_output_for_its_class(cache, monkeypatch):
    skl2onnx = pytest.importorskip("skl2onnx", reason="the exporter (extra dev) is not installed")
    from sklearn.svm import SVC

    x = np.random.default_rng(0).normal(size=(40, 3)).astype("f4")
    machine = SVC(probability=True, random_state=0).fit(x, np.where(x[:, 0] > 0, "worn", "good"))
    model = skl2onnx.to_onnx(machine, x[:1], target_opset=18).SerializeToString()
    earlier = onnx.load_from_string(model)
    del earlier.graph.output[0]
    _, store, job = built(earlier.SerializeToString(), cache)
    assert len(inspect(model, "model").summary.outputs) == len(job.task.summary.outputs) + 1
    monkeypatch.setattr(recheck, "_read_source_model", lambda *_: model)
    modules = affected.search(store, "", "", "", "").modules
    assert [each.finding for each in recheck.recheck(store, modules, cache, Silent())] == ["right"]
