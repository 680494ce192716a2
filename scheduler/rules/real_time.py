"""Computes how often a module must run to keep up with live input, and whether it can.

A *hop* is the step from one window of samples to the next. The module runs once for each hop.
"""

from __future__ import annotations

from collections.abc import Iterator

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.results.report import CandidateReport


def hops_per_second(order: CompileOrder, summary: ModelSummary) -> float | None:
    """Return how many times a second the module must run on live input, or None if unknown.

    Raises:
        UsageError: the order has a rate that its features do not have.
    """
    if (front_end := summary.front_end) is not None and front_end.continuous:
        rate = front_end.features.sample_rate
        if order.rate not in (None, rate):
            raise UsageError(
                f"--rate {order.rate:g}: the features have {rate:g} Hz as their sample rate; "
                "leave --rate out"
            )
        return rate / front_end.samples
    window = summary.stream.window if summary.stream else None
    return None if order.rate is None else order.rate / (window.hop if window else 1)


def rate_notes(order: CompileOrder, summary: ModelSummary) -> tuple[str, ...]:
    """Return a note if the order's rate counts inferences, since users may mean their sensor's."""
    if order.rate is None or summary.streams or summary.stateful:
        return ()
    return (Code.RATE_COUNTS_INFERENCES(rate=order.rate),)


def real_time_violations(report: CandidateReport) -> Iterator[str]:
    """Yield a reason if a streaming module processes new samples more slowly than they arrive."""
    pace = report.real_time
    if pace is not None and pace.load is not None and pace.load > 1:
        yield (
            f"it cannot keep up: a hop takes {report.milliseconds:.4g} ms ({report.cycle_level}), "
            f"and one arrives every {1e3 / pace.hops_per_second:.4g} ms. Take a longer hop, a "
            "smaller model or a faster board"
        )
