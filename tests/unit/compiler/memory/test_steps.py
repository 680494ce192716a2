"""An inference in steps gives the bytes of a whole one."""

from __future__ import annotations

import ctypes
from pathlib import Path

import pytest

from tests.support.compiler.memory.strip_checks import CHECKED, TARGETS, built, cascades
from tests.support.compiler.memory.tall_networks import Network
from tests.support.compiler.operators.running import Module, Oracle, assert_equal
from tinymlaas.scheduler.rules.candidates import list_candidates
from tinymlaas.workers.compilers.native import plugin as native


class Stepped(Module):
    """Calls each step from outside, as firmware does."""

    def step(self, number: int) -> int:
        return self.library.m_run_step(ctypes.c_void_p(self.arena.ctypes.data), number)

    def _call(self, name: str) -> int:
        if name != "m_run":
            return super()._call(name)
        return max(abs(self.step(number)) for number in range(self.built.module.step_count))


@pytest.mark.parametrize(
    ("seed", "objective"), [(100, "latency"), (101, "ram"), (103, "ram"), (104, "ram")]
)
def test_stepped_inference_matches_tflm(seed: int, objective: str, tmp_path: Path) -> None:
    network = Network(seed)
    data = network.model.to_bytes()
    module = built(data, TARGETS[seed % len(TARGETS)], objective=objective, steps="layers")
    count, layers = module.module.step_count, len(module.module.live_steps())
    assert bool(cascades(module)) == (objective == "ram")
    assert count > layers if cascades(module) else count == layers
    stepped, oracle = Stepped(module, tmp_path, CHECKED), Oracle(data)
    for sample in network.samples(2):
        assert_equal(stepped.run(sample), oracle.run(sample, len(network.model.outputs)))
    assert stepped.step(count) == -1


def test_compiler_without_stepped_inference_is_not_a_candidate() -> None:
    ours = native.describe()
    both = [ours, ours.model_copy(update={"name": "other", "options": {}})]
    for value, names in (("none", {"native", "other"}), ("layers", {"native"})):
        listed = list_candidates(both, options={"steps": value})
        assert {each.compiler.name for each in listed} == names
