"""The NPU's memories: their speeds, weights in RAM, and what a job hands to the cache hooks."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.operators.random_cases import values
from tests.support.compiler.operators.running import Oracle, assert_equal
from tests.support.compiler.operators.schema import Model
from tests.support.optional import needs
from tests.support.workers.compilers.ethos_u.running import Module, dense_network, network
from tinymlaas.contract.accelerators import ETHOS_U
from tinymlaas.contract.device import CapabilityClass, Core, MemoryKind, MemoryRegion
from tinymlaas.contract.errors import UsageError
from tinymlaas.scheduler.rules.board_options import board_options, npu_speed_options
from tinymlaas.targets import catalog
from tinymlaas.workers.compilers.ethos_u import vela
from tinymlaas.workers.compilers.ethos_u.compile_model import build
from tinymlaas.workers.compilers.ethos_u.memories import Memories

needs("ethosu", "ethos-u")


def assert_equals_tflm(module: Module, model: Model) -> None:
    rng = np.random.default_rng(1)
    inputs = [values(rng, model.tensors[number]) for number in model.inputs]
    expected = Oracle(model.to_bytes()).run(inputs, len(model.outputs))
    assert_equal(module.run(inputs), expected, "the NPU")


@pytest.mark.parametrize("accelerator", ETHOS_U)
def test_weights_take_as_long_as_their_memory_needs(accelerator: str) -> None:
    data = dense_network().to_bytes()
    slow_flash = Memories(flash_speed=0.125)
    slow_ram = Memories(flash_speed=0.125, ram_speed=0.5, weights_in_ram=True)
    for memories, speed in ((slow_flash, 0.125), (slow_ram, 0.5)):
        optimised = vela.optimise(data, accelerator, 1 << 20, memories=memories)
        assert 0.8 * speed <= len(optimised.weights) / optimised.cycles <= 1.01 * speed


@pytest.mark.parametrize(
    ("board", "speeds"),
    [
        # OffChipFlash_clock_scale=0.015625 of 8 bytes, in Seeed's vela_config.ini
        ("himax-wiseeye2-u55", {"npu-flash": "0.1250"}),
        # Both clock scales are 0.465 in Renesas's System_Config.RA8P1.
        ("ek-ra8p1-u55", {"npu-flash": "3.7200", "npu-ram": "3.7200"}),
        ("alif-ensemble-e7-u55", {"npu-flash": "0.8000"}),  # 32 bytes in 40 cycles, as its core
        ("corstone-300-u55-128", {}),
    ],
)
def test_speeds_follow_from_the_profile(board: str, speeds: dict[str, str]) -> None:
    options = board_options(catalog.get(board), {})
    assert npu_speed_options(options, "ethos-u") == speeds
    assert npu_speed_options(options, "native") == {}


@pytest.mark.parametrize("speed", ["0", "fast", "-1", "nan", "1e9", "0.0000001"])
def test_a_speed_is_a_positive_number(speed: str) -> None:
    with pytest.raises(UsageError, match="option npu-flash is the bytes in a cycle"):
        npu_speed_options({"npu-flash": speed}, "ethos-u")


@pytest.mark.parametrize("accelerator", ["ethos-u55-128", "ethos-u65-256", "ethos-u85-256"])
def test_setup_copies_the_weights_into_the_arena(accelerator: str, tmp_path: Path) -> None:
    model = network(mixed=True)
    module = Module(model.to_bytes(), accelerator, tmp_path, memories=Memories(weights_in_ram=True))
    weights, offset = module.made.optimised.weights, module.made.weights_offset
    assert offset % 32 == 0
    for _ in range(2):
        assert_equals_tflm(module, model)
        assert module.arena[offset : offset + len(weights)] == weights
    assert "m_npu_weights" not in module.made.constants


def test_weights_that_do_not_fit_stay_in_flash() -> None:
    ram = MemoryRegion(name="ram", kind=MemoryKind.RAM, origin=0, length=32 << 10)
    target = CapabilityClass(core=Core.CORTEX_M55, accelerator="ethos-u55-128", memory=(ram,))
    data = dense_network().to_bytes()
    module = build(data, "m", target, memories=Memories(weights_in_ram=True))
    assert (module.weights_offset, module.cycles_from_ram) == (None, None)
    assert module.built.arena_bytes < ram.length < len(module.constants["m_npu_weights"])


def test_only_the_first_job_after_setup_names_the_weights(tmp_path: Path) -> None:
    """The sizes go only to the cache hooks: see ethosu_driver.c of Arm's core driver.

    Zephyr's hooks, in drivers/misc/ethos_u/ethos_u_common.c, skip a region of no bytes.
    """
    model = network(mixed=True)
    module = Module(model.to_bytes(), "ethos-u55-128", tmp_path)
    weight_bytes = len(module.made.optimised.weights)
    for _ in range(2):
        assert_equals_tflm(module, model)
    assert (module.calls, module.named_weight_bytes) == (4, weight_bytes)
    module.reset()
    module.status = -1  # the driver may fail before it cleans the cache
    assert module.call("m_run") == -2
    module.status = 0
    assert_equals_tflm(module, model)
    assert module.named_weight_bytes == 3 * weight_bytes


def test_modules_that_share_an_arena_each_name_their_weights(tmp_path: Path) -> None:
    model = network()
    modules = []
    for folder in (tmp_path / "first", tmp_path / "second"):
        folder.mkdir()
        modules.append(Module(model.to_bytes(), "ethos-u55-128", folder))
    for module in modules:
        module.arena = modules[0].arena
        assert_equals_tflm(module, model)
        assert module.named_weight_bytes == len(module.made.optimised.weights)


def test_a_driver_for_several_kinds_of_npu_gets_the_jobs(tmp_path: Path) -> None:
    model = network()
    module = Module(model.to_bytes(), "ethos-u55-128", tmp_path)
    module.use_multi_variant_driver()
    assert_equals_tflm(module, model)
