"""Adds up what devices have counted, for each version of a module."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import zip_longest

from tinymlaas.contract.fleets.devices import LINKED_VERSION
from tinymlaas.contract.fleets.field import Counters, FieldReport


def sum_by_version(
    counters: Iterable[Counters], max_versions: int, *, of_weights: bool = False
) -> tuple[FieldReport, ...]:
    """Sum devices' inference counters by module version, for the `max_versions` newest versions.

    With `of_weights`, the versions are those of an updatable module's weights. The report on the
    weights that are built into the firmware is then marked as `linked`.
    """
    by_version: dict[int, list[Counters]] = defaultdict(list)
    for device in counters:
        by_version[device.version].append(device)
    return tuple(
        total(by_version[version], version, linked=of_weights and version == LINKED_VERSION)
        for version in sorted(by_version, reverse=True)[:max_versions]
    )


def total(counters: Sequence[Counters], version: int = 0, *, linked: bool = False) -> FieldReport:
    """Return the counters of several devices as one report."""
    timed = [device for device in counters if device.mean_us]
    time = sum(device.mean_us * device.inferences for device in timed)
    return FieldReport(
        version=version,
        devices=len(counters),
        linked=linked,
        inferences=sum(device.inferences for device in counters),
        errors=sum(device.errors for device in counters),
        saturated=sum(device.saturated for device in counters),
        mean_us=round(time / max(1, sum(device.inferences for device in timed))),
        max_us=max((device.max_us for device in counters), default=0),
        resets=sum(device.resets for device in counters),
        crashes=sum(device.crashes for device in counters),
        classes=_sum_histograms(_scale_histogram(device, device.classes) for device in counters),
        confidence=_sum_histograms(
            _scale_histogram(device, device.confidence) for device in counters
        ),
    )


def _scale_histogram(counters: Counters, histogram: Sequence[int]) -> Sequence[float]:
    """Scale a histogram back up to the number of successful inferences.

    Devices halve their histograms to keep them small, and older servers stored them unscaled.
    """
    histogram_total = sum(histogram)
    good = counters.inferences - counters.errors
    return (
        [count * good / histogram_total for count in histogram]
        if 0 < histogram_total < good
        else histogram
    )


def _sum_histograms(histograms: Iterable[Sequence[float]]) -> tuple[int, ...]:
    return tuple(round(sum(column)) for column in zip_longest(*histograms, fillvalue=0))
