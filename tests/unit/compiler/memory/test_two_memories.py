"""A module with a fast RAM beside its arena computes what TFLM does, and stays within both."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.compiler.memory.strip_checks import TARGETS, built, check
from tests.support.compiler.memory.tall_networks import Branching, Network
from tests.support.pairwise import list_seeds
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.module.timing import CACHE_BYTES, FlashReads, Work
from tinymlaas.scheduler.rules.board_options import board_options
from tinymlaas.scheduler.rules.candidates import list_candidates
from tinymlaas.targets import catalog, speed
from tinymlaas.targets.plausibility import find_implausible
from tinymlaas.workers.compilers.native import plugin as native

H7, TWO = catalog.get("nucleo-h743zi"), {"memories": "two"}


@pytest.mark.parametrize("seed", list_seeds(quick=6, usual=12, long=30))
def test_random_networks_in_two_memories_match_tflm(seed: int, tmp_path: Path) -> None:
    network = Branching(seed) if seed % 3 == 2 else Network(100 + seed)
    data, target = network.model.to_bytes(), TARGETS[seed % 4]
    options = {"objective": ("latency", "ram")[seed % 2], "steps": ("none", "layers")[seed % 5 > 2]}
    single = built(data, target, **options)
    room = single.arena_bytes * 3 // 4
    module = built(data, target, fast_ram=room, **options)
    layout, program = module.layout, module.program
    assert len(layout.fast) <= room
    assert layout.fast or seed % 2  # a cascade's scratch may be too large
    assert module.arena_bytes <= single.arena_bytes
    for number in (*program.inputs, *program.outputs):
        assert layout.values[number] + program.values[number].nbytes <= module.arena_bytes
    check(network, module, tmp_path)


def test_with_enough_fast_ram_only_the_input_and_output_stay_in_the_arena() -> None:
    module = built(Network(101).model.to_bytes(), fast_ram=1 << 20)
    program = module.program
    ends = sum(program.values[n].nbytes for n in (*program.inputs, *program.outputs))
    assert module.arena_bytes <= ends + 4


def test_unused_fast_ram_does_not_change_the_module() -> None:
    data = Network(101).model.to_bytes()
    assert built(data, fast_ram=1).source == built(data).source


def test_the_profile_or_the_order_names_the_fast_ram() -> None:
    assert board_options(H7, {}) == {}
    assert board_options(H7, TWO) == {"fast-region": "dtcm", "fast-ram": "131072"}
    assert board_options(H7, TWO | {"fast-region": "sram_d3"}) == {"fast-ram": "65536"}
    (listed, *_) = list_candidates([native.describe()], options=TWO | {"fast-ram": "32k"})
    assert listed.options["fast-ram"] == "32768"


@pytest.mark.parametrize(
    ("board", "options", "message"),
    [
        ("nucleo-h743zi", {"fast-ram": "129k"}, "more than the 131,072 B of dtcm"),
        ("nucleo-h743zi", {"fast-ram": "much"}, "is a size"),
        ("nucleo-h743zi", {"fast-ram": "-1"}, "is a size"),
        ("nucleo-h743zi", {"fast-region": "axi_sram"}, "choose dtcm or sram_d2 or sram_d3"),
        ("arduino-uno", {}, "two RAM regions"),
    ],
)
def test_a_fast_ram_that_the_board_lacks_is_refused(board, options, message) -> None:
    with pytest.raises(UsageError, match=message):
        board_options(catalog.get(board), TWO | options)


def test_fast_ram_size_without_two_memories_is_refused() -> None:
    with pytest.raises(UsageError, match="needs --option memories=two"):
        list_candidates([native.describe()], options={"fast-ram": "32k"})


def test_profile_with_an_unknown_fast_ram_region_gets_a_warning() -> None:
    timing = H7.timing.model_copy(update={"fast_ram": "tcm"})
    assert not dict(find_implausible(H7))
    assert "tcm" in dict(find_implausible(H7.model_copy(update={"timing": timing})))["timing"]


@pytest.mark.parametrize(("distinct", "waits"), [(600, 1000 * 15), (512, 0)])
def test_cache_misses_add_wait_cycles_unless_all_lines_fit(distinct: int, waits: int) -> None:
    nothing = (0,) * len(CACHE_BYTES)
    flash = FlashReads(code_bytes=nothing, jumps=nothing, lines=(nothing,) * 3)
    lines = tuple(1000 if size == 16384 else distinct for size in CACHE_BYTES)
    assert speed.estimate_cycles(Work(cycles=50, flash=flash, arena_lines=lines), H7) == 50 + waits
