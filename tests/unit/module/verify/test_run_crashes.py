"""Whose fault it is when what runs a module ends badly."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from tinymlaas.module.verify.run_job import RunFailed, RunFolder


@pytest.mark.parametrize(
    ("said", "simulated", "reason"),
    [
        ("", False, "the module crashed on here: SIGABRT"),
        (
            "",
            True,
            r"simulator of here was ended by SIGABRT: it printed nothing.*simulate\.memory",
        ),
        ("qemu: fatal: Lockup", True, "ended by SIGABRT: qemu: fatal: Lockup"),
    ],
)
def test_simulator_crash_is_not_blamed_on_the_module(
    tmp_path: Path, said: str, simulated: bool, reason: str
) -> None:
    job: Any = SimpleNamespace(timeout=60, samples=[])
    bench = RunFolder(job, job, tmp_path, ())
    command = ["bash", "-c", f"echo '{said}' >&2; kill -ABRT $$"]
    with pytest.raises(RunFailed, match=reason) as raised:
        bench.run_command(command, "here", simulated=simulated)
    assert raised.value.is_defect == ("printed nothing" not in reason)
