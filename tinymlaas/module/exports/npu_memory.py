"""Describes to an export where an Ethos-U reaches its arena and its constants."""

from __future__ import annotations

from typing import NamedTuple

from tinymlaas.contract.accelerators import ETHOS_U
from tinymlaas.contract.device import CapabilityClass, DeviceProfile, MemoryKind
from tinymlaas.module.exports.systems import BuildSystem
from tinymlaas.targets.catalog import all_boards

SNIPPET = "tinymlaas-{package}-npu"
"""The name of the Zephyr snippet that prepares a board for the NPU."""
_SNIPPET_FILES = ("snippet.yml", "corstone.conf", "corstone.overlay", "ek_ra8p1.overlay")


class NpuBoard(NamedTuple):
    """A board, with the memories for the arena and for the constants as a README words them."""

    name: str
    arena: str
    constants: str


def list_boards(target: CapabilityClass) -> list[NpuBoard]:
    """Return the boards that have the Ethos-U of `target`. Their profiles list what it reaches."""
    if target.accelerator not in ETHOS_U:
        return []
    return [
        NpuBoard(board.name, _describe(board, MemoryKind.RAM), _describe(board, MemoryKind.FLASH))
        for board in all_boards()
        if board.accelerator == target.accelerator
    ]


def _describe(board: DeviceProfile, kind: MemoryKind) -> str:
    return ", or ".join(
        f"{region.name.upper()} at {region.origin:#010x} ({region.length >> 10:,} KiB)"
        for region in board.memory
        if region.kind is kind
    )


def list_snippet_files(target: CapabilityClass, system: BuildSystem) -> dict[str, str]:
    """Return the snippet's templates by their paths; none without an Ethos-U or a Zephyr module."""
    if target.accelerator not in ETHOS_U or "zephyr/module.yml" not in system.files:
        return {}
    return {f"zephyr/snippets/npu/{file}": f"zephyr/{file}" for file in _SNIPPET_FILES}
