"""Code that was generated for one board is right for all that meet its recorded needs."""

from __future__ import annotations

import copy
import pickle
from collections.abc import Callable

import pytest

from tests.support.compiler.wide_networks import wide_layers
from tests.support.workers.build.planted import forest
from tinymlaas.compiler.board_memory import MemoryNeeds, WatchedMemory, available_bytes, has_room
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.device import MemoryKind, MemoryRegion
from tinymlaas.models.summary import inspect
from tinymlaas.targets import catalog
from tinymlaas.workers.compilers.native.compile_model import build

TARGET = catalog.get("nucleo-l4r5zi").capability_class()
PLENTY = 1 << 24


def memory_of(flash: int, *rams: int) -> tuple[MemoryRegion, ...]:
    sizes = [(MemoryKind.FLASH, flash), *((MemoryKind.RAM, each) for each in rams)]
    return tuple(
        MemoryRegion(name=f"region{n}", kind=kind, origin=n << 28, length=length)
        for n, (kind, length) in enumerate(sizes)
    )


def test_flash_counts_in_total_and_ram_by_its_largest_region() -> None:
    memory = (*memory_of(100, 30, 50), *memory_of(20))
    assert [available_bytes(memory, kind, 999) for kind in MemoryKind] == [120, 50]
    assert has_room(memory, flash=120, ram=50)
    assert not has_room(memory, ram=51)
    assert has_room((), flash=PLENTY, ram=PLENTY)


@pytest.mark.parametrize(
    "read", [list, len, hash, repr, copy.deepcopy, pickle.dumps, lambda m: m[0], lambda m: m == ()]
)
def test_any_other_look_at_the_regions_ties_the_result_to_its_board(read: Callable) -> None:
    watched = WatchedMemory(memory_of(100, 50))
    assert not has_room(watched, flash=70, ram=60)
    assert has_room(watched, flash=10, ram=10)
    assert watched.needs == MemoryNeeds(flash=70, ram=60)
    read(watched)
    assert watched.needs is None


@pytest.mark.parametrize(("make", "scarce"), [(wide_layers, "ram"), (forest, "flash")])
def test_code_is_the_same_down_to_its_needs_and_changes_on_a_far_smaller_board(
    make: Callable[[], bytes], scarce: str
) -> None:
    found = inspect(make(), "model")

    def code_for(memory: object) -> str:
        target, summary = TARGET.model_copy(update={"memory": memory}), found.summary
        return build(found.model, "run", target, parse({}), fmt=summary.format).code_digest()

    watched = WatchedMemory(memory_of(PLENTY, PLENTY))
    roomy = code_for(watched)
    assert watched.needs is not None
    needs = vars(watched.needs)
    assert code_for(memory_of(max(needs["flash"], 1), needs["ram"])) == roomy
    less = needs | {scarce: needs[scarce] // 2}
    assert code_for(memory_of(max(less["flash"], 1), less["ram"])) != roomy
