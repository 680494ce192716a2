"""Answers of jobs that were led astray: whatever they claim, the outside believes what can be."""

from __future__ import annotations

import struct
from typing import Any

import numpy as np
import pytest

from tests.support.toolchain.handmade import DENSE, HOST, M4F, NAME, region
from tinymlaas import sandbox
from tinymlaas.contract.device import MemoryKind
from tinymlaas.contract.errors import CompilerCrashed
from tinymlaas.module.toolchain import board_fit
from tinymlaas.module.toolchain.board_fit_job import LinkResult
from tinymlaas.module.toolchain.elf_image import ModuleBytes, Section
from tinymlaas.module.toolchain.footprint import Sizes
from tinymlaas.module.toolchain.linker_scripts import Placement
from tinymlaas.module.toolchain.static_library import Library
from tinymlaas.module.verify import run
from tinymlaas.module.verify.run_job import HarnessRun, JobResult

LIBRARY = Library(b"", b"", {}, (), "")
FLASH, RAM = M4F.memory
SOUND = Placement(FLASH, FLASH, RAM, RAM)
SECTION = Section(".text", 0, 0, 100, writable=False, stored=True, executable=True)


@pytest.fixture
def forged(monkeypatch: pytest.MonkeyPatch) -> Any:
    """Have every job answer with one value; firmware is compiled to nothing."""

    def forge(value: object) -> None:
        def call(function: Any, *args: object, **options: object) -> object:
            return [b""] * len(args[1]) if function.__name__ == "compile_sources" else value  # type: ignore[arg-type]

        monkeypatch.setattr(sandbox, "call", call)

    return forge


def linked(section: Section = SECTION, arena: int = 0, code: int = 0) -> Sizes:
    return Sizes((section,), arena, ModuleBytes(code, 0))


def named(name: str, size: int = 100) -> Section:
    return Section(name, 0, 0, size, writable=False, stored=True, executable=True)


ELSEWHERE = region("moon", MemoryKind.FLASH, 0, 1 << 30)


@pytest.mark.parametrize(
    ("fitted", "said"),
    [
        (LinkResult(linked(named(".text", -1)), SOUND), "impossible sizes"),
        (LinkResult(linked(arena=8), SOUND), "impossible sizes"),
        (LinkResult(linked(code=-1), SOUND), "impossible sizes"),
        (LinkResult(linked(named("\x1b[2J")), SOUND), "a section with an invalid name"),
        (LinkResult(linked(), None), "memory that the board does not have"),
        (
            LinkResult(linked(), Placement(ELSEWHERE, FLASH, RAM, RAM)),
            "memory that the board does not",
        ),
    ],
)
def test_impossible_link_result_is_refused(forged: Any, fitted: LinkResult, said: str) -> None:
    forged(fitted)
    with pytest.raises(CompilerCrashed, match=said):
        board_fit.link(LIBRARY, NAME, M4F)


def test_link_result_that_claims_to_fit_is_checked_by_its_sizes(forged: Any) -> None:
    forged(LinkResult(linked(named(".text", FLASH.length + 1)), SOUND))
    with pytest.raises(board_fit.ModuleDoesNotFit, match="1 bytes too many"):
        board_fit.link(LIBRARY, NAME, M4F)


MEASUREMENT = struct.pack("<iIII", 0, 9, 0, 100)
WHOLE = 3 * MEASUREMENT + np.zeros(10, np.float32).tobytes()


@pytest.mark.parametrize(
    ("ran", "said"),
    [
        (JobResult(1, (HarnessRun(1, WHOLE),)), "run on an unknown machine"),
        (JobResult(-1, (HarnessRun(1, WHOLE),)), "run on an unknown machine"),
        (JobResult(0, ()), "the wrong samples"),
        (JobResult(0, (HarnessRun(-1, b""), HarnessRun(2, WHOLE))), "the wrong samples"),
        (
            JobResult(0, (HarnessRun(2, WHOLE), HarnessRun(-1, b""))),
            "the wrong samples|ended early",
        ),
        (JobResult(0, (HarnessRun(1, WHOLE[:-1]),)), "ended early, after 87 bytes"),
        (JobResult(0, (HarnessRun(1, WHOLE + b"x"),)), "ended early"),
    ],
)
def test_impossible_run_result_is_refused(forged: Any, ran: JobResult, said: str) -> None:
    forged(ran)
    sample = [np.zeros((1, 16), np.float32)]
    with pytest.raises(run.RunFailed, match=said):
        run.run_module(LIBRARY, NAME, HOST, DENSE.compiled, [sample])


def test_instruction_count_below_an_empty_call_is_refused(forged: Any) -> None:
    empty = struct.pack("<iIII", 0, 4000, 0, 100)
    forged(JobResult(0, (HarnessRun(1, empty + WHOLE[len(MEASUREMENT) :]),)))
    with pytest.raises(run.RunFailed, match="fewer instructions than an empty call"):
        run.run_module(LIBRARY, NAME, M4F, DENSE.compiled, [[np.zeros((1, 16), np.float32)]])
