"""Lays out the report's chart of time against loss for the variants of a compressed model."""

from __future__ import annotations

from math import log10
from typing import Any

from tinymlaas.client.reports import report_text
from tinymlaas.contract.results.report import CandidateReport

# The drawing area within the template's viewBox of 640 × 280.
_LEFT = 64
_RIGHT = 620
_TOP = 16
_BOTTOM = 230
_MARGIN = 1.4  # the logarithmic time axis extends by this factor on both sides
_MIN_LOSS_SPAN = 0.01


def lay_out_chart(report: CandidateReport) -> dict[str, Any] | None:
    """Return the chart's points and ticks in pixels; None with fewer than two variants."""
    compression = report.compression
    if compression is None or len(compression.variants) < 2:
        return None
    variants = sorted(compression.variants, key=lambda variant: variant.cycles)
    low, high = max(variants[0].cycles, 1) / _MARGIN, max(variants[-1].cycles, 1) * _MARGIN
    # The loss axis is linear, with a tenth of room above the highest point.
    loss_at_top = 1.1 * max(_MIN_LOSS_SPAN, *(variant.expected_loss for variant in variants))

    def x(cycles: float) -> int:
        return round(_LEFT + (_RIGHT - _LEFT) * log10(max(cycles, 1) / low) / log10(high / low))

    def y(loss: float) -> int:
        return round(_BOTTOM - (_BOTTOM - _TOP) * loss / loss_at_top)

    ticks = (first * 10**power for power in range(int(log10(high)) + 1) for first in (1, 2, 5))
    points = [
        {
            **{"x": x(variant.cycles), "y": y(variant.expected_loss), "name": variant.name},
            **{"cycles": f"{variant.cycles:,}", "loss": f"{variant.expected_loss:.2%}"},
            **{"student": variant.student, "chosen": variant.name == compression.name},
        }
        for variant in variants
    ]
    return {
        "box": (_LEFT, _RIGHT, _TOP, _BOTTOM),
        "points": points,
        "times": [(x(t), report_text.format_in_millions(t)) for t in ticks if low <= t <= high],
        "losses": [(y(loss_at_top * n / 4), f"{loss_at_top * n / 4:.1%}") for n in range(5)],
    }
