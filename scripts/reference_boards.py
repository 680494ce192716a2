"""Writes the reference page of the shipped boards, from their profiles."""

from __future__ import annotations

from tinymlaas.contract.device import Core, DeviceProfile, Fpu, MemoryKind, Mve
from tinymlaas.targets import profile_files
from tinymlaas.targets.check import load_file
from tinymlaas.targets.cores import record_of

HEAD = """\
# Boards shipped

Sorted by core. `flash` and `RAM` are what an application may use.
[Board profiles](board-profiles.md#profile) explains the columns.
[Boards](../models/choose-a-board.md) shows how to add one.

"""
HEADINGS = ("board", "MCU", "core", "extensions", "MHz", "flash", "RAM", "simulator")


def page() -> str:
    """Return the page: boards by core, then by name."""
    order = list(Core)
    shipped = [
        load_file(profile_files.PROFILES / f"{name}{profile_files.SUFFIX}")
        for name in profile_files.list_builtin_boards()
    ]
    boards = sorted(shipped, key=lambda board: (order.index(board.core), board.name))
    rows = [HEADINGS, tuple("---" for _ in HEADINGS), *map(_row, boards)]
    return HEAD + "".join(f"| {' | '.join(row)} |\n" for row in rows)


def _row(board: DeviceProfile) -> tuple[str, ...]:
    clock = "–" if board.clock_hz is None else f"{board.clock_hz / 1e6:g}"
    return (
        f"`{board.name}`",
        f"[{board.mcu}]({board.datasheet})",
        board.cpu or str(board.core),
        _extensions(board),
        clock,
        _size(board, MemoryKind.FLASH),
        _size(board, MemoryKind.RAM),
        f"[{board.simulator}](../models/choose-a-board.md#esp32-and-esp32-s3)"
        if record_of(board.core).source_only
        else board.simulator or "–",
    )


def _extensions(board: DeviceProfile) -> str:
    names = []
    if board.fpu is not Fpu.NONE:
        names.append(f"FPU {board.fpu}")
    if board.dsp:
        names.append("DSP")
    if board.mve is not Mve.NONE:
        names.append(f"MVE {board.mve}")
    if board.accelerator:
        names.append(board.accelerator)
    return ", ".join(names) or "–"


def _size(board: DeviceProfile, kind: MemoryKind) -> str:
    size = board.capability_class().capacity(kind)
    return "–" if size is None else f"{size / 1024:,g} KiB"
