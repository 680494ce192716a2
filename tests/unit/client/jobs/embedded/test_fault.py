"""A client whose scheduler has stumbled says so: there is no other one that would go on."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

import pytest

from tests.unit.client.jobs.embedded.stored_race import BOARD, MODEL, Race
from tinymlaas import Client
from tinymlaas.contract.errors import Failure
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.progress import Silent


class Broken(Silent):
    """Raises where the scheduler calls it."""

    def expect(self, names: Iterable[str]) -> None:
        raise KeyError


def test_scheduler_crash_fails_jobs_instead_of_hanging(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    race = Race(monkeypatch, tmp_path, quick=0)
    with Client.local(race.settings, progress=Broken()) as client:
        done = client.submit(MODEL, BOARD).result(60)
        assert (done.status, done.reasons) == (
            JobState.FAILED,
            ("internal error in the scheduler: KeyError",),
        )
        with pytest.raises(Failure, match="create a new client"):
            client.submit(MODEL, BOARD)
