"""Builds an export into firmware with a user's flags, runs it in QEMU, and counts instructions."""

from __future__ import annotations

import functools
import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import mean

from tests.integration.module.exports.builds import STAND_INS, run
from tests.integration.module.exports.cross import QUIET, Cross
from tests.support.project.project import ROOT
from tinymlaas.module.archive import Archive
from tinymlaas.module.exports.package import PackageMetadata, make_files
from tinymlaas.module.exports.systems import find_build_systems
from tinymlaas.module.toolchain import linker_scripts
from tinymlaas.targets.cores import record_of
from tinymlaas.targets.machines import Machine

_HARNESS = ROOT / "tinymlaas/module/verify/harness"
_EXAMPLE = """\
#include "{name}.h"
void show(const char *text), run_example(void), start_timing(void), stop_timing(void);
static int32_t invoke_timed(void) {{
  int32_t status;
  start_timing(), status = {name}_invoke(), stop_timing();
  return status;
}}
#define {name}_invoke invoke_timed
#include "{name}_golden.h"
static uint8_t arena[{NAME}_ARENA_BYTES] __attribute__((aligned({NAME}_ARENA_ALIGN)));
void run_example(void) {{
  show({name}_self_test(arena) == 0 ? "self-test passed\\n" : "self-test failed\\n");
  {name}_golden(arena, show);
}}
"""


@dataclass(frozen=True)
class Outcome:
    """What the compiler said, what the firmware printed, and the instructions of an inference."""

    messages: str
    printed: str = ""
    instructions: float = 0

    @property
    def is_right(self) -> bool:
        everything = re.search(r": ([1-9]\d*) of \1 golden samples are right", self.printed)
        return bool(everything) and "self-test passed" in self.printed


@dataclass(frozen=True)
class Firmware:
    """Firmware for the core of `cross`."""

    cross: Cross

    @property
    def machine(self) -> Machine:
        return record_of(self.cross.target.core).machines[-1]  # it has the most memory

    def build_and_run(
        self,
        archive: Archive,
        compiler: str,
        flags: Sequence[str],
        folder: Path,
        *,
        traps_unaligned: bool = False,
    ) -> Outcome:
        """Build the module's export with `flags`, and run it unless the compiler refuses."""
        name = archive.manifest.name
        for path, content in make_files(
            archive, *find_build_systems(["cmake"]), PackageMetadata()
        ).items():
            if path.startswith(("src/", "include/")):
                (folder / Path(path).name).write_bytes(content)
        (folder / "example.c").write_text(_EXAMPLE.format(name=name, NAME=name.upper()))
        units = sorted(file.name for file in folder.glob("*.c"))
        said = run(*self.cross.compiler(compiler), *flags, "-c", *units, cwd=folder, check=False)
        if len([*folder.glob("*.o")]) < len(units):
            return Outcome(said)
        ran = self.link_and_run(name, flags, folder, traps_unaligned=traps_unaligned)
        return replace(ran, messages=said)

    def link_and_run(
        self, name: str, flags: Sequence[str], folder: Path, *, traps_unaligned: bool = False
    ) -> Outcome:
        """Link the objects in `folder`, which have the module `name` and `run_example`, and run."""
        machine, objects = self.machine, sorted(folder.glob("*.o"))
        script = linker_scripts.render(linker_scripts.Placement.for_machine(machine), name)
        got = f"  .got : {{ firmware_got = .; *(.got.plt .got) }} > {machine.flash.name}\n"
        (folder / "app.ld").write_text(script.replace("  .ARM.exidx :", f"{got}  .ARM.exidx :"))
        traps = traps_unaligned or record_of(self.cross.target.core).thumb == 1  # as a real M0 does
        run(
            *(*self.cross.compiler("gcc"), *(flags if "-flto" in flags else ()), "-o", "app"),
            *(*objects, *self._objects, *self.cross.start_up, "-nostartfiles", "-Tapp.ld"),
            *(f"-Wl,--gc-sections,--defsym=traps_unaligned={traps:d}", "-lm"),
            cwd=folder,
        )
        clock = ("-icount", f"shift={machine.clock.shift}")
        start = (machine.emulator, *machine.arguments, *QUIET, *clock, "-kernel", "app")
        printed = run(*start, cwd=folder, check=False)
        ticks = re.findall(r"ticks (\d+) (\d+)", printed)
        counts = [machine.clock.count_instructions(*map(int, each)) for each in ticks]
        return Outcome("", printed, mean(counts or [0]))

    @functools.cached_property
    def _objects(self) -> list[Path]:
        clock, folder = self.machine.clock, self.cross.shared / "firmware"
        folder.mkdir()
        reserved = ["-ffixed-r9"] * bool(record_of(self.cross.target.core).thumb)
        run(
            *(*self.cross.compiler("gcc"), "-O1", "-w", f"-I{_HARNESS}", *reserved),
            *(f"-D{each}" for each in clock.defines),
            *("-c", STAND_INS / "firmware.c", _HARNESS / clock.source),
            cwd=folder,
        )
        return sorted(folder.glob("*.o"))
