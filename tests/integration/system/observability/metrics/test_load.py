"""What an autoscaler and the dashboards read is what the farm really has to do, and does."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from tests.support.farm import FarmProcess, farm
from tests.support.stub_compiler import FAST, install, model
from tests.support.waiting import until
from tinymlaas import Client

pytestmark = pytest.mark.slow


def value(process: FarmProcess, name: str) -> float:
    return sum(map(float, re.findall(rf"^{name}\S* (\S+)$", process.get("/metrics")[1], re.M)))


def test_every_scheduler_reports_the_backlog_and_failed_candidates_count(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """KEDA's scaler metrics-api takes a number at `valueLocation` of a JSON answer with 200."""
    stub = install(tmp_path / "stub")
    with farm(tmp_path / "farm", ["stub"], compilers=[stub.folder], schedulers=2) as running:
        for name, text in running.environment.items():
            monkeypatch.setenv(name, text)
        with Client() as client:
            client.submit(model(), FAST, compiler="stub", options={"does": "crash"}).result(120)
            name = "tinymlaas_candidates_failed_total"
            assert sum(value(each, name) for each in running.schedulers) == 1
            for number in range(97):
                slow = {"milliseconds": "600000"}
                client.submit(model(), FAST, name=f"n{number}", compiler="stub", options=slow)
        wanted = (200, json.dumps({"pools": {"prepare": 0, "stub": 97}}))
        until(lambda: all(each.get("/backlog") == wanted for each in running.schedulers))
        for each in running.processes():
            each.kill()


def test_a_workers_processor_time_includes_its_sandboxes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    digits = Path(__file__).parents[5] / "examples/digits/digits_int8.tflite"
    with farm(tmp_path / "farm", ["native"]) as running:
        for name, text in running.environment.items():
            monkeypatch.setenv(name, text)
        (worker,) = running.workers["native"]
        names = ("tinymlaas_worker_cpu_seconds_total", "process_cpu_seconds_total")
        before = [value(worker, name) for name in names]
        with Client() as client:
            assert client.submit(digits, "nucleo-l4r5zi").result(600).status == "done"
        whole, own = (value(worker, n) - then for n, then in zip(names, before, strict=True))
        print(f"processor seconds: {whole:.2f} with children, {own:.2f} without")
        assert whole > 3 * own
        memory = ("tinymlaas_worker_memory_bytes", "process_resident_memory_bytes")
        assert value(worker, memory[0]) > value(worker, memory[1])
