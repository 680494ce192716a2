"""Adds up what devices have counted, for each version of a module."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import zip_longest

from tinymlaas.contract.fleets.devices import LINKED_VERSION
from tinymlaas.contract.fleets.field import Counters, FieldReport


def sum_by_version(
    counters: Iterable[Counters], most: int, *, of_weights: bool = False
) -> tuple[FieldReport, ...]:
    """Sum devices' inference counters by module version, for the `most` newest versions.

    If they are versions `of_weights`, the report on the linked ones is marked.
    """
    found: dict[int, list[Counters]] = defaultdict(list)
    for each in counters:
        found[each.version].append(each)
    return tuple(
        total(found[version], version, linked=of_weights and version == LINKED_VERSION)
        for version in sorted(found, reverse=True)[:most]
    )


def total(counters: Sequence[Counters], version: int = 0, *, linked: bool = False) -> FieldReport:
    """Return the counters of several devices as one report."""
    timed = [each for each in counters if each.mean_us]
    time = sum(each.mean_us * each.inferences for each in timed)
    return FieldReport(
        version=version,
        devices=len(counters),
        linked=linked,
        inferences=sum(each.inferences for each in counters),
        errors=sum(each.errors for each in counters),
        saturated=sum(each.saturated for each in counters),
        mean_us=round(time / max(1, sum(each.inferences for each in timed))),
        max_us=max((each.max_us for each in counters), default=0),
        resets=sum(each.resets for each in counters),
        crashes=sum(each.crashes for each in counters),
        classes=_sum_histograms(_scale_histogram(each, each.classes) for each in counters),
        confidence=_sum_histograms(_scale_histogram(each, each.confidence) for each in counters),
    )


def _scale_histogram(counters: Counters, histogram: Sequence[int]) -> Sequence[float]:
    """Scale a histogram back up to the number of successful inferences.

    Devices halve their histograms to keep them small, and older servers stored them unscaled.
    """
    counted = sum(histogram)
    good = counters.inferences - counters.errors
    return [count * good / counted for count in histogram] if 0 < counted < good else histogram


def _sum_histograms(histograms: Iterable[Sequence[float]]) -> tuple[int, ...]:
    return tuple(round(sum(column)) for column in zip_longest(*histograms, fillvalue=0))
