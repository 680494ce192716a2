"""The server adds a device's readings up to totals."""

from __future__ import annotations

import struct

import numpy as np
import pytest

from tinymlaas.contract.fleets.devices import DeviceFacts, DeviceStatus
from tinymlaas.contract.fleets.field import Counters
from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.devices import tally
from tinymlaas.devices.registry import Registry


def reading(inferences: int, **more: object) -> Counters:
    return Counters(**{"version": 1, "inferences": inferences, "classes": (inferences,)} | more)


def totals_of(*readings: Counters) -> Counters:
    totals = last = None
    for at, each in enumerate(readings, 1):
        totals, last = tally.accumulate(totals, last, each, 100.0 * at), each
    return totals


@pytest.mark.parametrize(
    ("first", "second", "total"),
    [
        (reading(10), reading(25), 25),
        (reading(10), reading(25, resets=1), 35),  # an earlier agent loses its counts at a reset
        (reading(10, resets=255), reading(4, resets=255), 14),
        (reading(10, series=7), reading(25, series=7, resets=1), 25),
        (reading(10, series=7, resets=255), reading(25, series=8, resets=255), 35),
        (reading(10), reading(25, version=2), 25),
        (reading(10), reading(25, series=7, meaning=Meaning.LOGITS), 25),
    ],
)
def test_device_totals_count_each_inference_once(
    first: Counters, second: Counters, total: int
) -> None:
    found = totals_of(first, second)
    assert (found.inferences, found.classes, found.resets) == (total, (total,), second.resets)


def test_resets_over_an_unknown_period_give_no_rate() -> None:
    assert totals_of(reading(1), reading(2, resets=9)).since == 100
    assert totals_of(reading(1, resets=9), reading(2, resets=9)).since == 0
    assert totals_of(reading(1, resets=9), reading(2, version=2, resets=1)).since == 100


@pytest.mark.parametrize("count", [20_000, 70_000, 500_000])
def test_class_totals_survive_halving_of_the_histogram(count: int) -> None:
    """The mix changes between two readings, and the device halves its bins as the agent does."""
    chance, bins, readings, truth = np.random.default_rng(count), [0, 0, 0], [], np.zeros(3)
    for mix in ((0.9, 0.08, 0.02), (0.9, 0.01, 0.09)):
        drawn = chance.choice(3, count, p=mix)
        truth += np.bincount(drawn)
        for found in drawn.tolist():
            if bins[found] == 0xFFFF:
                bins = [each // 2 for each in bins]
            bins[found] += 1
        readings.append(reading(int(truth.sum()), classes=tuple(bins)))
    assert totals_of(*readings).classes == pytest.approx(truth, rel=0.1)


@pytest.mark.parametrize(
    ("image", "newer", "meaning"),
    [
        (Meaning.PROBABILITIES, b"", Meaning.PROBABILITIES),
        (Meaning.LOGITS, b"", None),
        (Meaning.LOGITS, struct.pack("<2I", 7, 2), Meaning.LOGITS),
        (Meaning.LOGITS, struct.pack("<3I", 7, 99, 0), None),
    ],
)
def test_totals_use_the_output_meaning_that_the_device_counts_by(
    image: Meaning, newer: bytes, meaning: Meaning | None
) -> None:
    data = struct.pack("<6I2BH24H", 1, 500, 400, 0, 0, 0, 3, 2, 0, *range(24)) + newer
    found = tally.decode_counters(data, {1: image})
    assert (found.errors, found.crashes, found.confidence[-1]) == (400, 2, 23)
    assert found.meaning is meaning


def test_totals_continue_from_an_older_server_and_across_a_restart() -> None:
    status = DeviceStatus(facts=DeviceFacts(name="d"), seen=1, counters=reading(10))
    for each, total in ((reading(15), 15), (reading(4, resets=1), 19), (reading(6, resets=1), 21)):
        registry = Registry(lambda _: None)
        registry.restore([DeviceStatus.model_validate_json(status.model_dump_json())], None)
        registry.add_reading(registry.devices["d"], each)
        status = registry.status("d")
        assert status.counters.inferences == total
