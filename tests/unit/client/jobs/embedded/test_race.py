"""A race on one's own machine whose candidates are stored, but are to be judged by labelled
samples.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.unit.client.jobs.embedded.stored_race import (
    DATA,
    NAMES,
    SKIPPED,
    VERIFIED,
    Race,
)
from tinymlaas.client.jobs.embedded import engine
from tinymlaas.contract.digest import digest_of, sha256
from tinymlaas.contract.errors import Failure
from tinymlaas.module.verify.replay import accuracy
from tinymlaas.storage import keys
from tinymlaas.storage.accuracies import read_stored_accuracy
from tinymlaas.storage.memory import MemoryStore


def test_accuracy_stored_by_another_pool_is_not_trusted() -> None:
    store, found = MemoryStore(), accuracy.Accuracy(module="m", data="d", samples=1, accuracy=1)
    digest = digest_of({"module": "m", "data": sha256(DATA), "service": "s"})
    store.put_if_absent(keys.accuracy("tflm", digest), found.model_dump_json().encode())
    assert read_stored_accuracy("m", sha256(DATA), store, "s", "tvm") is None
    assert read_stored_accuracy("m", sha256(DATA), store, "s", "tflm") == found


def test_first_evaluated_stored_candidate_ends_the_race(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    race = Race(monkeypatch, tmp_path, quick=1)
    reports = race.run(first=True)
    assert sorted(each.status for each in reports) == [SKIPPED] * 3 + [VERIFIED]
    assert [each.accuracy for each in reports if each.status is VERIFIED] == [0.9]
    assert len(race.judged) < len(NAMES)


def test_evaluating_stored_candidates_counts_against_the_budget(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    race = Race(monkeypatch, tmp_path, quick=0)
    race.know("cc")
    reports = dict(zip(NAMES, race.run(budget=0.2), strict=True))
    assert reports.pop("cc").accuracy == 1.0, "it takes none"
    assert {each.reasons[0].partition(" within")[2] for each in reports.values()} == {
        " the budget of 0.2 s"
    }
    assert [each.status for each in reports.values()] == [SKIPPED] * 3


def test_candidate_with_known_accuracy_wins_without_evaluation(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    race = Race(monkeypatch, tmp_path, quick=0)
    race.know("dd")
    reports = race.run(first=True)
    assert [each.status for each in reports] == [SKIPPED] * 3 + [VERIFIED]
    assert race.judged == []


@pytest.mark.timeout(120)
@pytest.mark.parametrize(
    ("owner", "method", "error"),
    [
        (engine.Workers, "_report_task_end", TypeError("a library has changed")),
        (engine.InProcessFarm, "_run_task", SystemExit("a library has changed")),
        (engine.Service, "_run_once", SystemExit("a library has changed")),
    ],
)
def test_a_thread_that_dies_ends_the_wait_with_its_error(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, owner: type, method: str, error: BaseException
) -> None:
    def crash(*_: object) -> None:
        raise error

    race = Race(monkeypatch, tmp_path, quick=len(NAMES))
    monkeypatch.setattr(owner, method, crash)
    monkeypatch.setattr("tinymlaas.client.jobs.job_watch.LOOK_SECONDS", 600.0)  # no second poll
    with pytest.raises(Failure, match=f"{type(error).__name__}: a library has changed"):
        race.run()
