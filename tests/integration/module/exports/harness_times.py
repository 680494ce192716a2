"""Compares the time that a harness measures with the modelled time."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.cli.runner import Cli

WAIT = ("--timeout", "60s")


def assert_timed_as_modelled(user: Cli, module: Path, port: str) -> None:
    """An AVR's modelled cycles are exact; only Arduino's flags and timer interrupt differ."""
    ran = user("verify", module, "--serial", port, *WAIT, "--json")
    assert ran.status == 0, ran.err
    found, check = ran.json["verification"], ran.json["model_check"]
    assert found["numerics"]["bit_exact"]
    assert (found["timed_by"], found["clock_hz"]) == ("the board's timer at 1 MHz", 16_000_000)
    assert found["cycles"] == pytest.approx(16_000 * found["milliseconds"], abs=1)
    assert abs(check["error"]) < 0.05
