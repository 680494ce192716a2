"""Real workers and trainings: the long lane during an upgrade, and pools without source trees."""

from __future__ import annotations

import urllib.request
from pathlib import Path

import pytest

from tests.integration.farm.processes.running_up import farm_up, page, values
from tests.support.farm import farm
from tests.support.farms.lanes import is_training, queue_trainings, time_new_model
from tests.support.farms.versions.released import released
from tests.support.waiting import eventually
from tinymlaas import HttpClient
from tinymlaas.system import guardian

pytestmark = pytest.mark.slow

TOKENS = {"small": "s" * 32, "large": "l" * 32}


def test_new_models_pass_while_a_released_worker_drains_on_a_training(tmp_path: Path) -> None:
    tokens = " ".join(f"{tenant}={token}" for tenant, token in TOKENS.items())
    with (
        released() as former,
        farm(tmp_path / "farm", ["native"], workers=0, TINYMLAAS_API_TOKENS=tokens) as running,
    ):
        running.worker("native")
        old = running.worker("prepare", PYTHONPATH=str(former))
        running.await_ready()
        url = running.schedulers[0].url
        small, large = (HttpClient(url, token) for token in TOKENS.values())
        time_new_model(small, tmp_path)  # one worker of the last release serves both lanes
        (training,) = queue_trainings(large, tmp_path, 1)
        assert eventually(lambda: training.status().stage not in (None, "starting"), 120)
        running.worker("prepare").await_page("/readyz")
        old.terminate()
        for _ in range(2):
            time_new_model(small, tmp_path)
        assert is_training(training)
        assert old.running
        found = values(f"{url}/metrics")
        assert found["tinymlaas_task_wait_seconds_count", "train", "prepare"] == 1
        assert found["tinymlaas_job_total_wait_seconds_count", "standard"] == 3
        tasks = values(f"{running.workers['prepare'][1].url}/metrics")
        assert ("tinymlaas_worker_tasks_total", "stale", "prepare") not in tasks
        training.cancel()


def test_pools_without_their_source_trees_say_what_to_set() -> None:
    wanted = {"tflm": "TINYMLAAS_TFLM_ROOT", "cmsis-nn": "TINYMLAAS_CMSIS_NN_ROOT"}
    options = ["--private", "--pool=prepare=1", *(f"--pool={pool}" for pool in wanted)]
    with (
        guardian.scratch_folder("no-trees") as folder,
        farm_up(folder / "state", *options, variables={}) as up,
    ):
        metrics = up.env["TINYMLAAS_METRICS_SCHEDULER"]

        def missing() -> set[tuple[str, ...]]:
            found = values(metrics).items()
            return {key[2:] for key, on in found if on and key[0].endswith("missing_kernels")}

        up.until(lambda: missing() == set(wanted.items()))
        token = (up.state / "status-token").read_text().strip()
        asked = urllib.request.Request(
            metrics.removesuffix("metrics"), headers={"Authorization": f"Bearer {token}"}
        )
        with urllib.request.urlopen(asked, timeout=20) as answer:
            shown = answer.read().decode()
        ready = page(up.env["TINYMLAAS_METRICS_TFLM"].replace("/metrics", "/readyz"))
        printed = up.said().partition("ready:")[0]
    for pool, variable in wanted.items():
        for text in (printed, shown):
            (line,) = (each for each in text.splitlines() if f"ool {pool} cannot build" in each)
            assert f"set {variable}" in line
    assert ready[0] == 200
    assert ready[1].startswith("idle\ncannot build with the kernels cmsis-nn and reference")
    assert "pool prepare has one worker" in printed
