"""One model for several boards on a farm, with our real compiler."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from tests.integration.farm.jobs.desk import Desk
from tests.support.farm import FarmProcess, farm
from tests.support.workers.build.networks import five_layers
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.order import CompileOrder, Payload
from tinymlaas.storage import keys
from tinymlaas.storage.erasure import erase, plan_erasure
from tinymlaas.storage.retention import sweep

BOARDS = ("nucleo-l4r5zi", "nucleo-f401re", "nucleo-f446re")
SECONDS = 900


def submit(desk: Desk, boards: tuple[str, ...], prefix: str) -> list[str]:
    model = Payload.of(five_layers(), "a")
    return [
        desk.submit(
            CompileOrder(tenant="a", model=model, board=board, compiler="native/portable"),
            f"{prefix}-{board}",
        )
        for board in boards
    ]


def restart(*processes: FarmProcess) -> None:
    for process in processes:
        process.kill()
        process.start()


def modules_of(desk: Desk, jobs: list[str]) -> list[str | None]:
    ends = desk.all_ended(jobs, SECONDS)
    assert [end.state for end in ends] == [JobState.DONE] * len(jobs)
    return [end.result.candidates[end.result.chosen].module_digest for end in ends]


@pytest.mark.slow
def test_shared_steps_survive_killed_processes_and_go_with_erasure_and_gc(tmp_path: Path) -> None:
    with farm(tmp_path, ["native"]) as running:
        running.worker("native")
        running.await_ready()
        desk, store = Desk(running), running.store

        def steps() -> list[keys.Key]:
            return [info.key for info in store.list("references/") if keys.is_step_result(info.key)]

        try:
            jobs = submit(desk, BOARDS, "together")
            desk.until(lambda: bool([*store.list("references/")]), SECONDS)  # within a build
            restart(*running.workers["native"], *running.schedulers)
            together, shared = modules_of(desk, jobs), steps()
            now = datetime.now(UTC)
            erase(store, plan_erasure(store, "a", now), now)
            assert [*store.list("references/")] == []
            restart(*running.schedulers)  # for a minute it would remember what was stored
            assert modules_of(desk, submit(desk, BOARDS[-1:], "alone")) == together[-1:]
            assert steps() == shared != [], "three boards have stored what one does"
            sweep(store, timedelta(days=1), now + timedelta(days=2))
            assert steps() == []
        finally:
            desk.close()
