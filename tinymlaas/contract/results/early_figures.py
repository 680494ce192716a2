"""Words the figures of a candidate in one line, which a job shows while it goes on."""

from __future__ import annotations

from tinymlaas.contract.results.report import CandidateReport
from tinymlaas.contract.text import format_bytes


def describe_figures(report: CandidateReport) -> str:
    """Return the sizes of a linked module, whether they fit its board, and its time if known."""
    flash = format_bytes(report.flash_bytes or 0)
    ram = format_bytes(report.ram_bytes or 0)
    text = f"{flash} of flash and {ram} of RAM"
    if report.stack_bytes is None:  # only a run measures it
        text += " plus the stack"
    if report.regions:  # a module that is too large for them is not linked
        text = f"fits with {text}"
    if report.milliseconds is not None:
        text += f"; about {float(f'{report.milliseconds:.2g}'):,g} ms"
    return text
