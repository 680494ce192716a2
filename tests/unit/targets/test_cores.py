"""Facts about a core stand in its record, and nowhere else."""

from __future__ import annotations

import re
from dataclasses import replace
from pathlib import Path

import pytest

from scripts import core_names
from tinymlaas.contract import core_names as generated
from tinymlaas.contract.device import Core
from tinymlaas.targets.cores import record_of

PACKAGE = Path(generated.__file__).parents[1]
MAY_NAME = {
    "targets/cores.py",
    "contract/core_names.py",  # generated from it
    "contract/module/compiler.py",  # the cores of the first release, for its readers
    "contract/names.py",  # macros that C compilers predefine
    "sandbox/seccomp.py",  # this machine's processor, as Linux names it
    "module/verify/cycles/plugin.py",  # this machine's processor, as zig names it
    "cli/board_comparison.py",  # a board that is called as its core
    "client/fleet/agent_export.py",  # the example in a port that the user fills in
    "targets/map_profile.py",  # the second cores of chips, as a refusal tells users to type them
    "module/verify/probe/servers.py",  # the name of a target of pyOCD's
    # Plugins, which like a vendor's know the interface's names and not our records.
    "workers/compilers/emx/__main__.py",
    "workers/compilers/iree/llvm_targets.py",
}


def test_generated_core_names_match_the_core_records() -> None:
    assert Path(generated.__file__).read_text() == core_names.render(), "run 'make schemas'"
    assert max(map(len, Core)) <= 16  # the field in an image's header


def test_no_other_source_names_a_core_or_decides_by_its_spelling() -> None:
    """Prose may name a core. `Core.HOST` and `Core.CUSTOM` are no particular processors."""
    cores = [core for core in Core if core not in (Core.HOST, Core.CUSTOM)]
    named = re.compile(
        rf"\bCore\.({'|'.join(core.name for core in cores)})\b"
        rf"|[\"'](cortex[-\w]*|rv(32|64)\w*|{'|'.join(cores)})[\"']"
        r"|core(\.value|\.name)?\.(starts|ends)with|[\"'] in [\w.]*\bcore\b"
    )
    found = {
        f"{name}: {match[0]}"
        for room in PACKAGE.iterdir()
        for path in (room, *room.rglob("*"))
        if path.suffix in (".py", ".j2")
        and (name := str(path.relative_to(PACKAGE))) not in MAY_NAME
        for match in named.finditer(path.read_text())
    }
    assert found == set()


def test_no_core_has_many_registers_and_only_unsigned_loads() -> None:
    with pytest.raises(ValueError, match="without signed loads"):
        replace(record_of(Core.CORTEX_M0), loop_registers=12)
