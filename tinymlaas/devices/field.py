"""Adds up what devices have counted, and compares a module with the one that they ran before."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import zip_longest

from tinymlaas.contract.field import Counters, FieldReport, Signal

Pair = tuple[Counters | None, Counters]
"""A device's counters for its former module, if it had any, and for the new one."""

# Less than this may be chance.
_LEAST_ERRORS, _LEAST_RESETS, _LEAST_TIMED, _LEAST_INFERENCES = 3, 3, 10, 50
_LEAST_MICROSECONDS = 1000


def by_version(counters: Iterable[Counters], most: int) -> tuple[FieldReport, ...]:
    """Return a report for each of the `most` newest versions."""
    found: dict[int, list[Counters]] = defaultdict(list)
    for each in counters:
        found[each.version].append(each)
    return tuple(total(found[version], version) for version in sorted(found, reverse=True)[:most])


def total(counters: Sequence[Counters], version: int = 0) -> FieldReport:
    """Return the counters of several devices as one report."""
    timed = [each for each in counters if each.mean_us]
    time = sum(each.mean_us * each.inferences for each in timed)
    return FieldReport(
        version=version,
        devices=len(counters),
        inferences=sum(each.inferences for each in counters),
        errors=sum(each.errors for each in counters),
        saturated=sum(each.saturated for each in counters),
        mean_us=round(time / max(1, sum(each.inferences for each in timed))),
        max_us=max((each.max_us for each in counters), default=0),
        resets=sum(each.resets for each in counters),
        crashes=sum(each.crashes for each in counters),
        classes=_added(_in_inferences(each, each.classes) for each in counters),
        confidence=_added(_in_inferences(each, each.confidence) for each in counters),
    )


def _in_inferences(counters: Counters, histogram: Sequence[int]) -> Sequence[float]:
    """Undo the halving by which a device keeps a histogram small."""
    counted, good = sum(histogram), counters.inferences - counters.errors
    return [count * good / counted for count in histogram] if 0 < counted < good else histogram


def _added(histograms: Iterable[Sequence[float]]) -> tuple[int, ...]:
    return tuple(round(sum(column)) for column in zip_longest(*histograms, fillvalue=0))


def worse(
    pairs: Sequence[Pair], limits: Mapping[Signal, float], min_failed: int
) -> tuple[Signal, str] | None:
    """Return the first signal by which the new module is worse than its limit, and how.

    Errors and crashes count only once `min_failed` devices have them.
    """
    for signal, change, words in _changes(pairs, min_failed) if pairs else ():
        if signal in limits and change > limits[signal] + 1e-9:
            return signal, words
    return None


def _changes(pairs: Sequence[Pair], min_failed: int) -> Iterator[tuple[Signal, float, str]]:
    new, old = total([after for _, after in pairs]), total([each for each, _ in pairs if each])
    if new.errors >= _LEAST_ERRORS and sum(bool(after.errors) for _, after in pairs) >= min_failed:
        now, then = (each.errors / max(1, each.inferences) for each in (new, old))
        yield Signal.ERRORS, now - then, f"{now:.1%} of inferences fail, and {then:.1%} did"
    crashing = sum(after.crashes > (before.crashes if before else 0) for before, after in pairs)
    if crashing >= min_failed:
        yield Signal.CRASHES, crashing / len(pairs), f"{crashing:,} of {len(pairs):,} devices crash"

    # What follows depends on a device's place and its core, so the same devices are compared.
    both = [(before, after) for before, after in pairs if before]
    if resetting := sum(after.resets >= before.resets + _LEAST_RESETS for before, after in both):
        words = f"{resetting:,} of {len(both):,} devices reset more often"
        yield Signal.RESETS, resetting / len(both), words
    both = [(before, after) for before, after in both if before.inferences and after.inferences]
    old, new = (total([pair[side] for pair in both]) for side in (0, 1))
    least = min(old.inferences, new.inferences)
    if least >= _LEAST_TIMED and old.mean_us and new.mean_us >= old.mean_us + _LEAST_MICROSECONDS:
        words = (
            f"an inference takes {new.mean_us / 1000:,.1f} ms, and took {old.mean_us / 1000:,.1f}"
        )
        yield Signal.TIME, new.mean_us / old.mean_us - 1, words
    if least < _LEAST_INFERENCES:
        return
    now, then = (each.saturated / each.inferences for each in (new, old))
    yield Signal.SATURATED, now - then, f"{now:.0%} of inputs are saturated, and {then:.0%} were"
    if new.confidence_shares and old.confidence_shares:
        now, then = new.mean_confidence, old.mean_confidence
        yield Signal.CONFIDENCE, then - now, f"the mean confidence is {now:.0%}, and was {then:.0%}"
    if new.class_shares and old.class_shares:
        now, then = max(new.class_shares), max(old.class_shares)
        words = f"one class gets {now:.0%} of inferences, and none got more than {then:.0%}"
        yield Signal.CLASSES, now - then, words
