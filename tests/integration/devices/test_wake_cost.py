"""A wake from deep sleep costs a Cortex-M4 less than an inference of a small model."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.devices.wake import DIGITS, count_instructions


@pytest.mark.slow
def test_wake_takes_few_instructions_and_power_on_verifies_the_image(tmp_path: Path) -> None:
    counts = count_instructions(DIGITS, tmp_path)
    assert counts["a wake"] == counts["a wake during a comparison"] < 50_000
    assert min(counts["power-on"], counts["the first wake after a write to a slot"]) > 1_000_000
