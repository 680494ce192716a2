"""Accumulates a device's inference counters into per-module totals that survive its resets.

A *reading* is the counters as a device reports them. A *series* is a stretch of counting that
begins at 0; a new number for it shows that the device has started again. A *comparison* counts
what a device saw when it ran a new and a former module on the same inputs.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence
from itertools import zip_longest

from tinymlaas.contract.fleets.field import AnswerComparison, Counters, Moments
from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.module.image import MEANINGS

# The fields that all agents send, as in agent/object.xml: single numbers, and two histograms.
_COUNTED = struct.Struct("<6I4B16H8H")
_NUMBER_FIELDS = (
    *("version", "inferences", "errors", "saturated", "mean_us", "max_us", "resets", "crashes"),
    *("obstacle", "comparing_share"),
)
_CLASS_BINS = 16
# The fields that newer agents append: the series, and the output's meaning.
_NEWER = struct.Struct("<2I")
_HALF_A_BIN = 1 << 15  # what a full 16-bit bin loses when it is halved
_NOTHING = Counters()


def decode_counters(value: object, meanings: Mapping[int, Meaning]) -> Counters | None:
    """Parse the value of a device's counters resource; None if it is invalid or no module runs.

    Older agents do not report what the model's output means. For them it is looked up in
    `meanings`, by the module's version.
    """
    if not isinstance(value, bytes) or len(value) < _COUNTED.size:
        return None
    fields = _COUNTED.unpack_from(value)
    numbers = dict(zip(_NUMBER_FIELDS, fields, strict=False))
    histograms = fields[len(_NUMBER_FIELDS) :]
    if len(value) >= _COUNTED.size + _NEWER.size:
        series, number = _NEWER.unpack_from(value, _COUNTED.size)
        meaning = MEANINGS.get(number)
    else:
        series = 0
        meaning = meanings.get(numbers["version"])
        if meaning is Meaning.LOGITS:  # older agents mistake the largest logit for a probability
            meaning = None
    comparing_share = numbers.pop("comparing_share")  # of the mean time, in 256ths
    reading = Counters(
        **numbers,
        classes=histograms[:_CLASS_BINS],
        confidence=histograms[_CLASS_BINS:],
        series=series,
        meaning=meaning,
        comparing_us=numbers["mean_us"] * comparing_share >> 8,
    )
    return reading if reading.version else None


def accumulate(
    totals: Counters | None, last: Counters | None, reading: Counters, now: float
) -> Counters:
    """Add to a device's running `totals` the increase of its counters from `last` to `reading`.

    A device's own counters restart at a reset; the totals do not. They restart only with another
    module version or another meaning of the output. `now` is a Unix time in seconds.
    """
    if totals is None or last is None or totals.version != reading.version:
        # The module started after the previous one was last read. Without such a reading, the
        # reset count may span years, so `since` is 0 (unknown) and no rate is computed.
        since = totals.until if totals else 0.0
        since = since or (0.0 if reading.resets else now)
        totals = Counters(since=since)
        last = _NOTHING
    elif totals.meaning is not reading.meaning:  # a new firmware counts in another way
        totals = Counters(since=totals.since)
        last = _NOTHING
    elif _has_restarted(last, reading):
        last = _NOTHING
    successes = max(0, _successful_inferences(reading) - _successful_inferences(last))
    weight = successes / (_successful_inferences(totals) + successes) if successes else 0.0
    return Counters(
        version=reading.version,
        inferences=totals.inferences + reading.inferences - last.inferences,
        errors=totals.errors + max(0, reading.errors - last.errors),
        saturated=totals.saturated + max(0, reading.saturated - last.saturated),
        mean_us=round(totals.mean_us + (reading.mean_us - totals.mean_us) * weight),
        max_us=max(totals.max_us, reading.max_us),
        resets=reading.resets,
        crashes=reading.crashes,
        classes=_add_bins(totals.classes, _increase(last.classes, reading.classes, successes)),
        confidence=_add_bins(
            totals.confidence, _increase(last.confidence, reading.confidence, successes)
        ),
        meaning=reading.meaning,
        since=totals.since,
        until=now,
        comparing_us=round(
            totals.comparing_us + (reading.comparing_us - totals.comparing_us) * weight
        ),
        obstacle=reading.obstacle or totals.obstacle,  # a device may forget it in a reset
    )


def _successful_inferences(counters: Counters) -> int:
    return max(0, counters.inferences - counters.errors)


def _has_restarted(last: Counters, reading: Counters) -> bool:
    if reading.inferences < last.inferences or reading.series != last.series:
        return True
    return not reading.series and reading.resets != last.resets


def _increase(last: Sequence[int], now: Sequence[int], good: int) -> list[int]:
    """Return the increase of each histogram bin over `good` successful inferences.

    The device halves all bins when one is full, so the number of halvings is estimated first.
    """
    # A halving happens when the largest bin is full, and takes `_HALF_A_BIN` from that bin. So the
    # halvings are the largest bin's share of the missing counts, divided by that.
    missing = sum(last) + good - sum(now)
    halvings = round(missing * max(now) / sum(now) / _HALF_A_BIN) if any(now) else 0
    pairs = zip_longest(last, now, fillvalue=0)
    grown = [max(0, new - (old >> max(0, halvings))) for old, new in pairs]
    if halvings > 0 and (total := sum(grown)):
        return [round(count * good / total) for count in grown]
    return grown


def _add_bins(bins: Sequence[int], other: Sequence[int]) -> tuple[int, ...]:
    return tuple(a + b for a, b in zip_longest(bins, other, fillvalue=0))


def add_comparison(
    comparisons: tuple[AnswerComparison, ...],
    reading: AnswerComparison | None,
    version: int,
    times: tuple[float, float],
) -> tuple[AnswerComparison, ...]:
    """Return a device's comparisons after a report: the sum of earlier series, and the last.

    `version` is the module that it runs, and `times` are those of its last news and of this report.
    A device that has finished forgets its counts at a reset.
    """
    since, end_time = times
    if not comparisons or comparisons[-1].version != version:
        return (reading.model_copy(update={"since": since, "until": end_time}),) if reading else ()
    *earlier, last = comparisons
    if reading is None:
        return (*earlier, last.model_copy(update={"running": False}))
    if reading.series != last.series or reading.compared < last.compared:
        # The device has begun to count anew, so all that it had counted becomes the earlier sum.
        earlier = [sum_comparisons(comparisons)]
    elif reading.compared == last.compared:
        end_time = last.until
    return (*earlier, reading.model_copy(update={"since": last.since, "until": end_time}))


def sum_comparisons(series: Sequence[AnswerComparison]) -> AnswerComparison:
    """Return one device's comparisons as one, in the state of the last."""
    if len(series) == 1:
        return series[0]
    widest = max(series, key=lambda comparison: comparison.elements)
    answering = [
        comparison
        for comparison in series
        if comparison.compared and comparison.elements == widest.elements
    ]
    sums: dict[str, object] = {"elements": widest.elements, "step": widest.step}
    for name in ("compared", "skipped", "failed", "changed"):
        sums[name] = sum(getattr(comparison, name) for comparison in series)
    for name in ("former_classes", "classes", "kept"):
        sums[name] = tuple(
            map(sum, zip(*(getattr(comparison, name) for comparison in series), strict=True))
        )
    rows = zip(*(comparison.values for comparison in answering), strict=True)
    counts = [comparison.compared for comparison in answering]
    sums["values"] = tuple(pool_moments([*zip(row, counts, strict=True)]) for row in rows)
    return series[-1].model_copy(update=sums)


def pool_moments(parts: Sequence[tuple[Moments, float]]) -> Moments:
    """Return the moments of several sets of values together, given each set's weight.

    By the law of total variance, pooled variance = mean of the variances + variance of the means.
    """
    total = sum(weight for _, weight in parts)
    # Average all five fields, then add the variance between the sets' means.
    pooled = Moments(
        *(sum(moments[index] * weight for moments, weight in parts) / total for index in range(5))
    )
    former = sum(
        weight * (moments.former_mean - pooled.former_mean) ** 2 for moments, weight in parts
    )
    new = sum(weight * (moments.mean - pooled.mean) ** 2 for moments, weight in parts)
    return pooled._replace(
        former_variance=max(0.0, pooled.former_variance + former / total),
        variance=max(0.0, pooled.variance + new / total),
        squared_difference=max(0.0, pooled.squared_difference),
    )
