"""What holds only for one worker at one moment is not stored for later jobs."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.support.workers.tasks.build_tasks import build_task
from tests.unit.workers.tasks.benches import open_bench
from tinymlaas.contract.errors import MachineFault, ToolchainError
from tinymlaas.contract.job.pool_messages import FinishTask
from tinymlaas.contract.module.module_record import JobFacts
from tinymlaas.storage.port import ObjectUnusable
from tinymlaas.workers.build.evaluation import module_loss
from tinymlaas.workers.build.finishing import plan_finishing


def test_finishing_does_not_store_the_outcome_of_another_compiler_version(tmp_path: Path) -> None:
    """The build is lost, and this worker's compiler refuses what an earlier one has built."""
    bench = open_bench(str(tmp_path))
    work = FinishTask(job=build_task("refuses").work.job, module="a" * 64, facts=JobFacts())
    with pytest.raises(ObjectUnusable):
        plan_finishing(work, "f" * 64, bench).load_or_compute(bench.store)
    assert not list(bench.store.list("actions/"))


def test_a_killed_host_compiler_does_not_change_how_a_loss_is_measured(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    errors = [ToolchainError("gcc rejects it"), MachineFault("gcc was killed by SIGKILL")]
    monkeypatch.setattr(module_loss.HostLibrary, "of", Mock(side_effect=errors))
    runner = Mock()
    runner.archive.manifest.chip = None
    runner.archive.manifest.target.accelerator = ""
    assert module_loss._SampleRunner.run_host_build(runner, Mock()) is None
    with pytest.raises(MachineFault):
        module_loss._SampleRunner.run_host_build(runner, Mock())
