"""Lays out the report's chart of time against loss for the variants of a compressed model."""

from __future__ import annotations

from math import log10
from typing import Any

from tinymlaas.contract.results.report import CandidateReport
from tinymlaas.reports import report_text

# The drawing area within the template's viewBox of 640 × 280.
_LEFT = 64
_RIGHT = 620
_TOP = 16
_BOTTOM = 230
_MARGIN = 1.4  # a factor of time, on both sides
_MIN_LOSS_SPAN = 0.01


def lay_out_chart(report: CandidateReport) -> dict[str, Any] | None:
    """Return the chart's points and ticks in pixels; None with fewer than two variants."""
    made = report.compression
    if made is None or len(made.variants) < 2:
        return None
    variants = sorted(made.variants, key=lambda each: each.cycles)
    low, high = max(variants[0].cycles, 1) / _MARGIN, max(variants[-1].cycles, 1) * _MARGIN
    worst = 1.1 * max(_MIN_LOSS_SPAN, *(each.expected_loss for each in variants))

    def x(cycles: float) -> int:
        return round(_LEFT + (_RIGHT - _LEFT) * log10(max(cycles, 1) / low) / log10(high / low))

    def y(loss: float) -> int:
        return round(_BOTTOM - (_BOTTOM - _TOP) * loss / worst)

    ticks = (first * 10**power for power in range(int(log10(high)) + 1) for first in (1, 2, 5))
    points = [
        {
            **{"x": x(each.cycles), "y": y(each.expected_loss), "name": each.name},
            **{"cycles": f"{each.cycles:,}", "loss": f"{each.expected_loss:.2%}"},
            **{"student": each.student, "chosen": each.name == made.name},
        }
        for each in variants
    ]
    return {
        "box": (_LEFT, _RIGHT, _TOP, _BOTTOM),
        "points": points,
        "times": [(x(t), report_text.format_in_millions(t)) for t in ticks if low <= t <= high],
        "losses": [(y(worst * n / 4), f"{worst * n / 4:.1%}") for n in range(5)],
    }
