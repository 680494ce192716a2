"""A farm that is operated for more than a year."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.integration.storage.ageing.simulation import simulated_farm

# The periods of the farm and its users are counted in months, so a short month shrinks them all.
MONTH_DAYS = int(os.environ.get("MONTH_DAYS", "5"))
EVENTS = (
    *("restarts", "pools at zero", "pools from zero", "rotated keys", "new signatures"),
    *("expired tokens", "new tenants", "erased tenants", "pins", "rollouts", "swept modules"),
)


@pytest.mark.slow
def test_every_job_finishes_and_every_pinned_module_verifies_for_over_a_year(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TINYMLAAS_KEYS", str(tmp_path / "user-keys"))
    monkeypatch.setenv("TINYMLAAS_STORE", str(tmp_path / "user-store"))
    with simulated_farm(tmp_path, seed=1, month=MONTH_DAYS) as simulation:
        simulation.live(400 * MONTH_DAYS // 30)
    assert [name for name in EVENTS if simulation.events[name] < 3] == []
