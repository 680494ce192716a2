"""A race that ends early says what it did not try, and begins with what did well before."""

from pathlib import Path

import numpy as np
import pytest

from tests.integration.scheduler.services import relu, service, slow
from tests.support.project.project import PLUGIN
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.results.history import RaceRecord
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus, ResultStatus
from tinymlaas.storage import keys
from tinymlaas.storage.directory import DirectoryStore

BOARD = "nucleo-l4r5zi"
SKIPPED = CandidateStatus.SKIPPED


def by_name(candidates: tuple[CandidateReport, ...]) -> dict[str, CandidateReport]:
    return {candidate.compiler: candidate for candidate in candidates}


def test_first_verified_candidate_is_chosen_immediately(tmp_path: Path, cache: Path) -> None:
    """The compiler that sleeps for ten minutes is not waited for, nor is what it leaves kept."""
    racing = service(tmp_path, cache, slow(tmp_path, "asleep"), PLUGIN)
    done = racing.compile(relu(tmp_path), BOARD, Options(first=True), tmp_path).result
    assert done.status is ResultStatus.DONE
    assert done.chosen is not None
    assert done.candidates[done.chosen].status is CandidateStatus.VERIFIED
    asleep = by_name(done.candidates)["asleep"]
    assert asleep.status is SKIPPED
    assert asleep.reasons == ("not finished because another was verified first",)
    store = DirectoryStore(tmp_path / "store")
    assert asleep.action_digest is not None
    assert store.head(keys.action_outcome(asleep.compiler, asleep.action_digest)) is None
    again = racing.compile(relu(tmp_path), BOARD, Options(first=True), tmp_path).result
    assert again.chosen is not None
    assert again.candidates[again.chosen].cached


def test_a_budget_ends_the_race_and_says_what_was_not_tried(tmp_path: Path, cache: Path) -> None:
    sleepers = [slow(tmp_path, name) for name in ("asleep", "dozing")]
    racing = service(tmp_path, cache, *sleepers, PLUGIN)
    racing.compile(
        relu(tmp_path), BOARD, Options(compiler="elementwise"), tmp_path
    )  # the store has it
    done = racing.compile(relu(tmp_path), BOARD, Options(budget=3.0), tmp_path).result
    found = by_name(done.candidates)
    assert {found[name].status for name in ("asleep", "dozing")} == {SKIPPED}
    assert {found[name].reasons for name in ("asleep", "dozing")} == {
        ("not finished within the budget of 3 s",)
    }
    assert found["elementwise"].cached, "what the store has takes nothing of the budget"
    assert done.status is ResultStatus.DONE
    assert done.chosen is not None
    assert done.candidates[done.chosen].status is CandidateStatus.VERIFIED
    hopeless = Options(compiler="asleep", budget=1.0, first=True)
    late = racing.compile(relu(tmp_path), BOARD, hopeless, tmp_path).result
    assert (late.status, late.chosen) == (ResultStatus.FAILED, None)
    assert late.reasons == ("not finished within the budget of 1 s",)


@pytest.mark.slow
def test_race_history_puts_the_likely_winner_first(
    tmp_path: Path, cache: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Of two that are built at once, the second guess may end first.
    monkeypatch.setattr("tinymlaas.client.jobs.embedded.workers._THREADS", 1)
    racing = service(tmp_path, cache, PLUGIN)
    model = relu(tmp_path)
    full = racing.compile(model, BOARD, Options(), tmp_path).result
    assert full.chosen is not None
    winner = full.candidates[full.chosen]
    store = DirectoryStore(tmp_path / "store")
    (info,) = store.list("races/")
    record = RaceRecord.model_validate_json(store.get(info.key))
    (form,) = record.forms
    assert {entry.compiler for entry in form.entries} == {"elementwise", "native", "tvm"}
    assert form.operators == {"Relu": 1}
    like = tmp_path / "like"
    like.mkdir()
    first = racing.compile(relu(like, 80), BOARD, Options(first=True), tmp_path).result
    assert first.chosen is not None
    chosen = first.candidates[first.chosen]
    tried = [c for c in first.candidates if c.status is not SKIPPED and c.action_digest]
    assert winner.compiler in {candidate.compiler for candidate in tried}
    assert chosen.status is CandidateStatus.VERIFIED


@pytest.mark.slow
def test_job_succeeds_when_race_history_cannot_be_saved(tmp_path: Path, cache: Path) -> None:
    racing = service(tmp_path, cache, PLUGIN)
    (tmp_path / "store").mkdir()
    (tmp_path / "store" / "races").write_text("in the way")
    done = racing.compile(relu(tmp_path), BOARD, Options(), tmp_path)
    assert done.result.status is ResultStatus.DONE
    assert any(
        said.startswith("the results were not saved for later jobs: ") for said in done.remarks
    )


def test_unusable_samples_are_refused_before_any_build(tmp_path: Path, cache: Path) -> None:
    racing = service(tmp_path, cache, slow(tmp_path, "asleep"))
    x = np.zeros((3, 64), np.float32)
    for labels, reason in (
        ({}, "has no array 'labels'"),
        ({"labels": [0, 64, 1]}, "the model has no class '64'; its classes are '0', .* 56 more"),
    ):
        np.savez(tmp_path / "data.npz", x=x, **labels)
        asked = Options(compiler="asleep", data=tmp_path / "data.npz", min_accuracy=0.5)
        with pytest.raises(UsageError, match=reason):
            racing.compile(relu(tmp_path), BOARD, asked, tmp_path)


def test_remarks_about_samples_do_not_leak_into_later_jobs(tmp_path: Path, cache: Path) -> None:
    racing = service(tmp_path, cache, PLUGIN)
    x = np.eye(3, 64, dtype=np.float32)
    np.savez(tmp_path / "data.npz", x=x, labels=[0, 1, 2], more=np.zeros(5))
    told = []
    for data in (tmp_path / "data.npz", None):
        asked = Options(compiler="elementwise", data=data)
        done = racing.compile(relu(tmp_path), "mps2-an386", asked, tmp_path)
        told.append([said for said in done.remarks if "not read" in said and "more" in said])
    assert (len(told[0]), told[1]) == (1, [])
