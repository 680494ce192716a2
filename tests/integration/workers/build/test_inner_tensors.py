"""Verification compares the tensors and state in a module's arena, and runs state for long."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.integration.workers.build.planted_builds import check_on_user_samples, unverified
from tests.support.compiler.operators import random_cases, random_state
from tests.support.compiler.operators.networks import KIND, filter_of, weights_of
from tests.support.compiler.operators.options import FullyConnectedOptions
from tests.support.compiler.operators.schema import Model, T
from tests.support.faults import planted_faults
from tests.support.faults.fault_models import BUILT_IN
from tests.support.faults.faulty_module import FaultyModule
from tests.support.workers.build.networks import BOARD, build_with, long_memory
from tests.support.workers.build.planted import Case, Misled
from tinymlaas.client.reports.report_text import describe_coverage
from tinymlaas.contract.errors import Failure
from tinymlaas.contract.module.coverage import COVERAGE_PATH, Coverage
from tinymlaas.contract.results.report import CandidateStatus
from tinymlaas.models.summary import inspect
from tinymlaas.module.archive import read_archive
from tinymlaas.module.verify.reference.runners import ModelFiles
from tinymlaas.storage import keys
from tinymlaas.workers.build.verification.reference_outputs import make_reference

_SHORT = ("digits_int8", "tumour_fp32")


def silent_detector(*, wrong: bool = False) -> bytes:
    """Its score is always 0, which hides a `wrong` weight of its first layer."""
    model, first, options = Model(), weights_of((8, 16)), FullyConnectedOptions(0, 0, False)
    first[3, 5] += wrong
    operands = model.input(T((1, 16), *KIND)), *filter_of(model, first, 0)
    hidden = model.op("FULLY_CONNECTED", operands, T((1, 8), *KIND), options)
    operands = hidden, *filter_of(model, weights_of((1, 8)), 0, np.array([-400_000]))
    logit = model.op("FULLY_CONNECTED", operands, T((1, 1), "int8", 0.5, 0), options)
    model.outputs.append(model.op("LOGISTIC", (logit,), T((1, 1), "int8", 1 / 256, -128)))
    return model.to_bytes()


def test_a_fault_that_no_output_shows_fails_on_the_simulated_core(cache: Path) -> None:
    compiler = Misled("native", silent_detector(wrong=True))
    report = build_with(compiler, silent_detector(), "model", cache, "portable", BOARD)[0].report
    assert report.status is CandidateStatus.FAILED
    assert "its outputs agree on mps2-an386, but layer 0 FULLY_CONNECTED" in report.reasons[0]


def test_a_right_detector_that_never_fires_passes_weakly(cache: Path) -> None:
    model = silent_detector()
    outcome, store, _ = build_with(Misled("native", model), model, "m", cache, "portable", "host")
    coverage = outcome.report.coverage
    assert (outcome.report.status, coverage.weak) == (CandidateStatus.VERIFIED, True)
    assert "the detector never fired" in coverage.notes[0]
    assert "give samples on which it fires with --data" in coverage.notes[0]
    assert f"also {coverage.tensors} of its inner tensors" in describe_coverage(coverage)
    assert "ran only in the reference, on the host" in describe_coverage(coverage)
    archive = read_archive(store.get(keys.module_archive(outcome.archive_digest)))
    stored = Coverage.model_validate_json(archive.members[COVERAGE_PATH])
    assert stored.notes == coverage.notes


def test_a_fault_in_old_state_is_found_by_generated_inputs(cache: Path) -> None:
    compiler = Misled("native", long_memory(wrong=True))
    report = build_with(compiler, long_memory(), "model", cache, "portable", "host")[0].report
    assert report.status is CandidateStatus.FAILED
    assert "of 2005 inputs" in report.reasons[0]


def test_a_recording_is_compared_in_order(cache: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    recording = np.random.default_rng(1).uniform(-1, 1, (1500, 4)).astype("f4")
    case = Case(long_memory, recording, lambda _: None, (), "portable")
    unverified(monkeypatch)
    with pytest.raises(Failure, match="of 1500 inputs"):
        check_on_user_samples(case, Misled("native", long_memory(wrong=True)), cache)


@pytest.mark.slow
@pytest.mark.parametrize("options", planted_faults.KERNELS, ids=["default", "generic"])
@pytest.mark.parametrize("case", random_state.CASES, ids=lambda case: case.__name__)
def test_state_in_the_arena_equals_the_references(
    case: random_cases.Case, options: dict[str, str], tmp_path: Path
) -> None:
    models = [each for each in random_cases.draw(case, 8) if each.tensors[0].dtype != "float32"]
    states = 0
    for model in models[:4]:
        found = inspect(model.to_bytes(), "model")
        files = ModelFiles(found.summary, found.model)
        job = planted_faults.make_native_job(files, options)
        module = FaultyModule(job.task, found.model, tmp_path, "-O0")
        with planted_faults.without_sandbox():
            reference = make_reference(files).head(100)
            assert not planted_faults.Check(job, files, module).find_fault(reference)
        states += sum(
            (t.layer, t.output) in reference.inner.tensor_ids for t in module.compiled.visible
        )
    assert states


@pytest.mark.parametrize(
    ("name", "faults"),
    [
        *((name, 6) for name in _SHORT),
        *(pytest.param(name, 40, marks=pytest.mark.slow) for name in BUILT_IN),
    ],
)
def test_planted_faults_are_caught(name: str, faults: int, tmp_path: Path) -> None:
    tally = planted_faults.measure(BUILT_IN[name](tmp_path), faults, 0, tmp_path)
    assert tally.faults >= faults
    assert max(map(len, tally.missed)) <= 0.15 * tally.faults, tally.missed
