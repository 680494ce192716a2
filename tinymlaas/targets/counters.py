"""Decides which cycle counter a program may read. Reading one that the chip lacks traps."""

from __future__ import annotations

import re

from tinymlaas.contract.device import CapabilityClass, Counter, DeviceProfile, MemoryKind
from tinymlaas.targets import catalog
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of

# The chips for which ESP-IDF defines SOC_CPU_HAS_CSR_PC (components/soc/*/include/soc/soc_caps.h).
_ESPRESSIF_CHIPS = re.compile(r"ESP(32[- ]?(C2|C3|C6|H21?)|868[45])(?!\d)", re.IGNORECASE)


def choose_cycle_counter(target: CapabilityClass, board: DeviceProfile | None) -> Counter:
    """Return which hardware cycle counter a module for `target` can read on `board`.

    A profile that was copied from an earlier release has no `counter`, so its `mcu` decides.
    If the board is not known, the chip is recognised by the address of its flash.
    """
    if board is not None and board.counter is not None:
        return board.counter
    if family_of(target.core) is not CoreFamily.RV32:
        return Counter.STANDARD
    if board is not None:
        return Counter.ESPRESSIF if _ESPRESSIF_CHIPS.match(board.mcu) else Counter.STANDARD
    espressif_boards = (
        profile for profile in catalog.all_boards() if profile.counter is Counter.ESPRESSIF
    )
    if any(
        _flash_origins(profile.capability_class()) & _flash_origins(target)
        for profile in espressif_boards
    ):
        return Counter.NONE  # Espressif's chips share this address, but not their counters
    return Counter.STANDARD


def _flash_origins(target: CapabilityClass) -> set[int]:
    return {region.origin for region in target.memory if region.kind is MemoryKind.FLASH}
