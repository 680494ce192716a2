"""Describes to an export's templates which parts of a module are outside the chip."""

from __future__ import annotations

from tinymlaas.contract.compiler_names import (
    EXTERNAL_FLASH,
    EXTERNAL_FLASH_SECTION,
    EXTERNAL_RAM,
    EXTERNAL_RAM_SECTION,
)
from tinymlaas.contract.module.manifest import ModuleManifest
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of


def describe_external_memory(manifest: ModuleManifest, *, on_esp_idf: bool) -> dict[str, object]:
    """Return a module's external regions, their sections, and what places an arena there.

    Under ESP-IDF that is an ``allocation``, because Arduino's build of it has no section in PSRAM.
    """
    target = manifest.target
    arena = f"{manifest.name.upper()}_ARENA"
    allocation = f"heap_caps_aligned_alloc({arena}_ALIGN, {arena}_BYTES, MALLOC_CAP_SPIRAM)"
    regions = {region.name: region for region in target.memory}
    attribute = f' __attribute__((section("{EXTERNAL_RAM_SECTION}")))'
    return {
        "ram": regions.get(EXTERNAL_RAM),
        "flash": regions.get(EXTERNAL_FLASH),
        "xtensa": family_of(target.core) is CoreFamily.XTENSA,
        "ram_section": EXTERNAL_RAM_SECTION,
        "flash_section": EXTERNAL_FLASH_SECTION,
        "arena_attribute": attribute if EXTERNAL_RAM in regions else "",
        "allocation": allocation if on_esp_idf and EXTERNAL_RAM in regions else "",
    }
