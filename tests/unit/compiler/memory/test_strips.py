"""Layers in strips of rows compute what TFLM does, in less RAM."""

from __future__ import annotations

from itertools import pairwise
from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.memory.strip_checks import M4, TARGETS, built, cascades, check
from tests.support.compiler.memory.tall_networks import Branching, Network
from tests.support.compiler.operators.networks import KIND, conv, weights_of
from tests.support.compiler.operators.schema import Model, T
from tests.support.pairwise import list_seeds
from tinymlaas.compiler import estimate
from tinymlaas.compiler.built_module import BuiltModule
from tinymlaas.compiler.cycle_estimate import list_priced_layers
from tinymlaas.compiler.emit.layer_list import layer_list
from tinymlaas.compiler.layers.tiers import Tier
from tinymlaas.compiler.memory import debug_copies, schedule
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.device import CapabilityClass, Core, MemoryKind, MemoryRegion
from tinymlaas.workers.compilers.native.compile_model import build


@pytest.mark.parametrize("seed", list_seeds(quick=15, usual=30, long=90))
def test_random_networks_in_strips_match_tflm(
    seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    network = Network(seed, ("int8", "int8", "float32", "int8", "int8", "int16", "int8")[seed % 7])
    data, target = network.model.to_bytes(), TARGETS[seed % len(TARGETS)]
    target = target if network.dtype == "int8" else TARGETS[seed % 4]
    monkeypatch.setattr(schedule, "_ROWS", (((1, 2, 4), (2,), (3,))[seed % 3]))
    least = built(data, target, objective="ram")
    assert least.arena_bytes <= built(data, target).arena_bytes
    check(network, least, tmp_path)


@pytest.mark.parametrize("seed", range(4))
def test_strips_support_multiple_inputs_outputs_slices_and_joins(seed: int, tmp_path: Path) -> None:
    network = Branching(seed)
    overlap = "off" if seed == 2 else "on"
    least = built(network.model.to_bytes(), TARGETS[seed], objective="ram", separate_io=overlap)
    assert cascades(least)
    check(network, least, tmp_path)


def test_strips_work_with_vector_kernels(tmp_path: Path) -> None:
    network, target = Network(101), CapabilityClass(core=Core("x86-64"))
    data = network.model.to_bytes()
    module = built(data, target, max_ram=built(data, target).arena_bytes // 2 + 4096)
    joined = [
        code for _, step, code in module.module.live_steps() if step.layer in cascades(module)
    ]
    assert any("nn_vector.h" in code.library for code in joined)
    check(network, module, tmp_path)


def test_the_result_of_a_chain_is_named_by_its_first_and_last_operator() -> None:
    least = build(
        Network(101).model.to_bytes(),
        "m_run",
        M4,
        parse({"objective": "ram"}),
        with_debug_copies=True,
    )
    first, *_, last = max((cascade.steps for cascade in cascades(least)), key=len)
    taps = debug_copies.describe_debug_copies(least.module.kept, least.program)
    names = [tap.operator for tap in taps]
    assert f"{first.origin} to {last.origin.split()[0]}" in names


def test_most_random_networks_need_far_less_ram() -> None:
    models = [Network(seed).model.to_bytes() for seed in range(100, 107)]
    shares = [built(m, objective="ram").arena_bytes / built(m).arena_bytes for m in models]
    assert np.median(shares) < 0.7


def test_short_rows_do_not_keep_the_scratch_of_fast_kernels(tmp_path: Path) -> None:
    network = Network(0)
    network.model = Model()
    x = network.model.input(network.tensor(1, 40, 5, 1))
    for channels, size in ((64, 3), (0, 3), (64, 1), (0, 3), (64, 1)):
        x = network.conv(x, channels, size)
    network.model.outputs.append(network.mean(x))
    data = network.model.to_bytes()
    least = built(data, objective="ram")
    assert least.arena_bytes <= built(data, objective="flash", max_ram=1).arena_bytes
    check(network, least, tmp_path)


@pytest.mark.parametrize("target", TARGETS[1:3], ids=lambda target: target.core)
def test_convolutions_in_groups_run_in_strips(target: CapabilityClass, tmp_path: Path) -> None:
    network = Network(0)
    network.model = model = Model()
    x = model.input(T((1, 60, 7, 6), *KIND))
    for channels, depth in ((30, 3), (9, 10)):
        weights = (weights_of((channels, 3, 3, depth)) // 4).astype(np.int8)
        x = conv(model, x, weights, (1, 60, 7, channels))
    model.outputs.append(x)
    least = built(model.to_bytes(), target, objective="ram")
    assert cascades(least)
    assert "_group0(" in least.source
    check(network, least, tmp_path)


def test_ram_limit_gets_a_strip_schedule_that_fits(tmp_path: Path) -> None:
    network = Network(101)
    data = network.model.to_bytes()
    least, whole = built(data, objective="ram"), built(data)
    limits = np.linspace(least.arena_bytes, whole.arena_bytes, 4).astype(int) + 512
    modules = [built(data, max_ram=limit) for limit in limits]
    assert all(m.arena_bytes + 512 <= limit for m, limit in zip(modules, limits, strict=True))
    assert all(a.arena_bytes <= b.arena_bytes for a, b in pairwise(modules))
    assert modules[-1].source == whole.source
    check(network, modules[1], tmp_path)


@pytest.mark.parametrize("target", TARGETS[:2], ids=lambda target: target.core)
def test_a_limit_below_the_fast_kernels_slows_only_some_layers(
    target: CapabilityClass, tmp_path: Path
) -> None:
    network = Network(0)
    network.model = Model()
    x = network.model.input(network.tensor(1, 12, 12, 8))
    for channels in (32, 8, 8):
        x = network.conv(x, channels, 3)
    network.model.outputs.append(x)
    data = network.model.to_bytes()
    fast = built(data, target, objective="ram")
    generic = built(data, target, objective="ram", specialise="off")
    assert generic.arena_bytes < fast.arena_bytes
    for room in np.linspace(fast.arena_bytes, generic.arena_bytes, 5).astype(int)[1:-1]:
        module = built(data, target, max_ram=room + 320)
        assert module.arena_bytes <= room
        tiers = {layer.tier for layer in list_priced_layers(module)}
        assert Tier.FAST in tiers
        assert Tier.GENERIC not in tiers
    check(network, module, tmp_path)


def test_small_board_gets_strips_and_the_estimate_includes_them() -> None:
    data = Network(101).model.to_bytes()
    least, whole = built(data, objective="ram"), built(data)

    def on(length: int) -> tuple[BuiltModule, int]:
        region = MemoryRegion(name="ram", kind=MemoryKind.RAM, origin=0, length=length)
        board = M4.model_copy(update={"memory": (region,)})
        module = built(data, board)
        return module, estimate.sizes(module, board).ram_at_least

    between = (least.arena_bytes + whole.arena_bytes) // 2
    assert cascades(on(between)[0])
    assert on(between)[1] < between
    assert on(100)[1] == least.arena_bytes


class _Thinned(Network):
    """The same blocks for a seed; if `thin`, each has a few channels less."""

    def __init__(self, seed: int, *, thin: bool) -> None:
        self.blocks, self.thin = np.random.default_rng(seed), thin
        super().__init__(seed)

    def pick(self, *choices: int) -> int:
        return int(self.blocks.choice(choices))

    def channels(self) -> int:
        return self.pick(16, 24, 32, 48) - self.pick(0, 1, 3, 6) * self.thin


@pytest.mark.parametrize("seed", range(4))
def test_fewer_channels_need_no_more_ram(seed: int) -> None:
    models = [_Thinned(seed, thin=thin).model.to_bytes() for thin in (False, True)]
    for objective in ("latency", "ram"):
        wide, thin = (built(data, TARGETS[seed], objective=objective) for data in models)
        stack = 128 if cascades(wide) and not cascades(thin) else 0  # which strips may take more
        assert thin.arena_bytes <= wide.arena_bytes + stack


def test_layer_profile_lists_every_layer_with_strips() -> None:
    data = Network(101).model.to_bytes()
    # For latency, element-wise layers of int8 would be fused, and so listed as one.
    least, whole = built(data, objective="ram"), built(data, objective="flash")
    assert not cascades(whole)
    lists = [layer_list(each.module, each.switches) for each in (least, whole)]
    assert cascades(least)
    assert [(n.operator, n.macs) for n in lists[0]] == [(n.operator, n.macs) for n in lists[1]]
    assert all(f"void {layer.function}(" in least.source for layer in lists[0])


def test_without_in_place_there_are_no_strips() -> None:
    assert not cascades(built(Network(101).model.to_bytes(), objective="ram", in_place="off"))
