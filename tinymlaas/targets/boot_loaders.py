"""Takes the memory of a board's usual boot loader out of its profile, by `boot_loaders.toml`."""

from __future__ import annotations

import functools
import tomllib
from dataclasses import replace
from pathlib import Path

from tinymlaas.contract.base import Model
from tinymlaas.contract.device import MemoryKind, MemoryRegion
from tinymlaas.targets.derived_profiles import Derived

TABLE = Path(__file__).with_suffix(".toml")
_END_OF_ADDRESSES = 1 << 32


class BootLoader(Model):
    """The addresses that a boot loader leaves to a program on `boards`, IDs between spaces."""

    boards: str = ""
    flash_start: int
    flash_end: int = _END_OF_ADDRESSES
    ram_start: int = 0


@functools.cache
def load_boot_loaders() -> dict[str, BootLoader]:
    """Return the boot loaders by their boards' IDs in PlatformIO and Zephyr."""
    rows = tomllib.loads(TABLE.read_text(encoding="utf-8"))["boot_loader"]
    loaders = map(BootLoader.model_validate, rows)
    return {board: loader for loader in loaders for board in loader.boards.split()}


def leave_out(derivation: Derived, loader: BootLoader | None) -> Derived:
    """Return `derivation` without the memory of `loader`, and with a note if it had any."""
    if loader is None:
        return derivation
    memory = tuple(
        _cut_region(region, loader.flash_start, loader.flash_end)
        if region.kind is MemoryKind.FLASH
        else _cut_region(region, loader.ram_start, _END_OF_ADDRESSES)
        for region in derivation.profile.memory
    )
    if memory == derivation.profile.memory:
        return derivation
    # The chip's note may say that there is no boot loader.
    assumed = {key: text for key, text in derivation.assumed.items() if key != "part"}
    assumed["boot loader"] = (
        f"it has its usual boot loader, which leaves the flash from {memory[0].origin:#x} to "
        f"{memory[0].origin + memory[0].length:#x}"
    )
    return replace(
        derivation,
        profile=derivation.profile.model_copy(update={"memory": memory}),
        assumed=assumed,
    )


def _cut_region(region: MemoryRegion, start: int, end: int) -> MemoryRegion:
    """Return the part of `region` between two addresses; all of it if it has no such part."""
    start, end = max(start, region.origin), min(end, region.origin + region.length)
    if start >= end:
        return region
    return region.model_copy(update={"origin": start, "length": end - start})
