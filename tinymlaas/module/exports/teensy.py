"""Fits an export to Teensyduino, which copies all code and constants of a Teensy 4 into RAM.

By imxrt1062_t41.ld in PaulStoffregen/cores, code, constants and variables share the 512 KiB of
RAM1, code in blocks of 32 KiB. Sections named .progmem stay in flash, and .dmabuffers is in RAM2.
"""

from __future__ import annotations

from collections.abc import Mapping

from tinymlaas.contract.device import Fpu, MemoryKind
from tinymlaas.contract.module.manifest import ModuleManifest
from tinymlaas.module.exports.requirements import MemoryCheck
from tinymlaas.targets.cores import record_of

SYSTEMS = ("arduino", "platformio", "tflm")
"""The exports that Teensyduino may build."""

_RAM_BYTES = 512 << 10  # of RAM1, and of RAM2
_CODE_BLOCK_BYTES = 32 << 10
_SKETCH_BYTES = 64 << 10  # of RAM1: assumed for the code, variables and stack of a small sketch
_FLASH_ORIGIN = 0x6000_0000
_WEIGHTS_HEADER = "_weights.h"
_MACRO = b"TINYMLAAS_WEIGHTS"
_PLACEMENT = b"""\
/* Added by `tinymlaas export`: a Teensy 4 copies constants into RAM unless they are in .progmem.
   Define TINYMLAAS_WEIGHTS as nothing to have them there, which is faster. */
#ifndef TINYMLAAS_WEIGHTS
#if defined(__IMXRT1062__) && defined(TEENSYDUINO)
#define TINYMLAAS_WEIGHTS __attribute__((section(".progmem.tinymlaas")))
#else
#define TINYMLAAS_WEIGHTS
#endif
#endif
"""


def place_weights(manifest: ModuleManifest, sources: Mapping[str, bytes]) -> dict[str, bytes]:
    """Return `sources` with a macro on each weight array that keeps it in a Teensy 4's flash.

    Nothing changes for a module for another core, or if the weights already have that macro.
    """
    placed = {
        file: (_PLACEMENT + text).replace(b"\nstatic const ", b"\n%b static const " % _MACRO)
        for file, text in sources.items()
        if _has_teensy_core(manifest) and file.endswith(_WEIGHTS_HEADER) and _MACRO not in text
    }
    return {**sources, **placed}


def needs_second_ram(manifest: ModuleManifest, files: Mapping[str, bytes]) -> bool:
    """Return whether the module is for a Teensy 4's chip, and RAM1 has no room for its arena."""
    return _is_for_teensy(manifest) and manifest.arena.size > _count_free_bytes(manifest, files)


def check_memory(manifest: ModuleManifest, files: Mapping[str, bytes]) -> MemoryCheck:
    """Return whether an export's `files` fit a Teensy 4's two RAMs of 512 KiB, with any advice.

    A module for another chip always passes.
    """
    if not _is_for_teensy(manifest):
        return MemoryCheck()
    arena = manifest.arena.size
    free = _count_free_bytes(manifest, files)
    if free < 0:
        return MemoryCheck(
            f"Teensyduino would copy this module of {manifest.compiler.name} into its 512 KiB of "
            "RAM1, which leaves no room for a sketch. Compile with --compiler native, whose "
            "weights stay in flash",
            fits=False,
        )
    if arena > _RAM_BYTES:
        return MemoryCheck(
            f"the arena has {arena:,} B, but Teensyduino divides the RAM into two parts of "
            "512 KiB: compile with --max-ram 480k",
            fits=False,
        )
    if arena > free:
        return MemoryCheck(
            "with Teensyduino, declare the arena DMAMEM, because RAM1 has no room for it; RAM2 "
            "also holds the heap and USB's buffers"
        )
    if not _are_weights_placed(files):
        weights = manifest.footprint.weight_bytes
        return MemoryCheck(f"Teensyduino copies this module's {weights:,} B of weights into RAM1")
    return MemoryCheck()


def _has_teensy_core(manifest: ModuleManifest) -> bool:
    """Recognise the Cortex-M7: it may have a double-precision FPU, but has no vector extension."""
    core = record_of(manifest.target.core)
    return bool(core.thumb) and Fpu.DOUBLE in core.fpus and not core.mve


def _is_for_teensy(manifest: ModuleManifest) -> bool:
    """Recognise a Teensy 4's chip, the i.MX RT1062, by its core and the address of its flash."""
    flash = (region.origin for region in manifest.target.memory if region.kind is MemoryKind.FLASH)
    return _has_teensy_core(manifest) and _FLASH_ORIGIN in flash


def _are_weights_placed(files: Mapping[str, bytes]) -> bool:
    headers = (text for path, text in files.items() if path.endswith(_WEIGHTS_HEADER))
    return any(b"\n" + _MACRO in text for text in headers)


def _count_free_bytes(manifest: ModuleManifest, files: Mapping[str, bytes]) -> int:
    """Return the bytes of RAM1 that are left for the arena, beside the module and a sketch."""
    footprint = manifest.footprint
    code = -(-footprint.code_bytes // _CODE_BLOCK_BYTES) * _CODE_BLOCK_BYTES
    weights = 0 if _are_weights_placed(files) else footprint.weight_bytes
    return _RAM_BYTES - _SKETCH_BYTES - code - weights - footprint.static_bytes
