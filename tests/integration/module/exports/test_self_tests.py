"""Self-tests fail when a layer's weights are gone, also those of a detector that seldom fires."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.faults import self_tests
from tests.support.module.image.compiled_digits import module
from tests.support.workers.build.networks import long_memory
from tinymlaas.module.exports.example import build_example


@pytest.fixture(autouse=True)
def own_store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TINYMLAAS_STORE", str(tmp_path / "store"))
    monkeypatch.setenv("TINYMLAAS_KEYS", str(tmp_path / "keys"))


@pytest.mark.wide("alarm_int8", "long_int8")
@pytest.mark.parametrize("name", self_tests.ALARMS)
def test_self_tests_notice_each_erased_layer_of_an_alarm(name: str, tmp_path: Path) -> None:
    found = self_tests.measure_alarm(name, 0, tmp_path)
    layers = 4 if name.startswith("slow") else 3
    assert found["layers"] == found["export"] == found["image"] == layers
    if name in ("alarm_fp32", "alarm_int8"):  # without state, the seed is enough
        assert found["seed"] == layers


@pytest.mark.slow
def test_a_model_with_state_ships_an_episode_for_its_self_test(cache: Path, tmp_path: Path) -> None:
    archive = module("host", cache, long_memory())
    example, build = build_example(archive), self_tests.HostBuild(archive, tmp_path)
    assert (example.samples, example.tested[:2]) == (5 + 64, (0, 1))
    assert build.library.self_test() == 0
