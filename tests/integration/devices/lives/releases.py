"""The agents that devices in the field have, from the history of this checkout."""

from __future__ import annotations

import ctypes
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

from tests.integration.devices.lives.device import FIRMWARE, Chip
from tests.support.project.project import ROOT

_FIRST_RECORD_BYTES = 32


@dataclass(frozen=True)
class Release:
    """A released agent.

    Attributes:
        commit: Where its sources are.
        folder: Their place in that commit.
        has_updater: It has updater.h, erases by pages, and writes units of any size.
        has_key_lists: It takes key lists.
        takes_weights: It takes images of weights.
        survives_bin_files: It erases what it drops, and copies key lists where there is a gap.
    """

    commit: str
    folder: str = "tinymlaas/devices/agent"
    has_updater: bool = True
    has_key_lists: bool = True
    takes_weights: bool = True
    survives_bin_files: bool = False

    def runs_on(self, chip: Chip) -> bool:
        layout = chip.layout
        is_plain = (
            layout.write_bytes <= _FIRST_RECORD_BYTES and layout.erase_bytes == layout.slot_bytes
        )
        return self.has_updater or is_plain

    def extract(self, folder: Path) -> bool:
        """Write its sources into `folder`; return False without the history."""
        command = ["git", "archive", f"{self.commit}:{self.folder}"]
        files = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
        if files.returncode:
            return False
        folder.mkdir(exist_ok=True)
        subprocess.run(["tar", "-x"], cwd=folder, input=files.stdout, check=True)
        return True

    def build(self, today: Path, parent: Path) -> ctypes.CDLL | None:
        """Compile it with the module of `today`'s folder; return None without the history."""
        folder = parent / self.commit
        if not self.extract(folder):
            return None
        sources = [f"{name}.c" for name in ("module", "slots", "p256", "sha256")]
        flags = ["-O1", "-shared", "-fPIC", "-I.", "-DTINYMLAAS_WITHOUT_LWM2M"]
        if self.has_updater:
            sources.append("updater.c")
            flags.append("-DRELEASE_HAS_UPDATER")
        if self.has_key_lists:
            flags.append("-DRELEASE_HAS_KEY_LISTS")
        if (today / "updatable").exists():
            shutil.copytree(today / "updatable", folder / "updatable")
            sources += map(str, folder.glob("updatable/*.c"))
            flags += ["-Iupdatable", "-DTINYMLAAS_WEIGHTS_ONLY"]
        command = ["gcc", *flags, *sources, FIRMWARE / "earlier_agent.c", "-lm", "-o", "device.so"]
        subprocess.run(command, cwd=folder, check=True)
        return ctypes.CDLL(str(folder / "device.so"))


RELEASES = (
    Release(
        "6a0176d7", "devices/agent", has_updater=False, has_key_lists=False, takes_weights=False
    ),
    Release("43a7133e", has_key_lists=False, takes_weights=False),
    Release("0b1bc9d3", takes_weights=False),
    Release("a264b0d42"),
    Release("c4f589d8c"),
    Release("3a27a91fb", survives_bin_files=True),
    Release("58d50336e", survives_bin_files=True),
)
