"""A result says how far to trust its time, and how long its first call takes."""

import csv

import pytest

from tests.unit.module.verify.cycles.timed_results import BOARD, candidate, work
from tinymlaas.contract.device import Core, Timing
from tinymlaas.contract.module.manifest import Level
from tinymlaas.contract.module.timing import FirstCall, SampleWork, TimeError, WorstCase
from tinymlaas.scheduler.rules.time_margin import narrow_margin_notes, time_limit_notes
from tinymlaas.targets import catalog, speed
from tinymlaas.targets.published_times import (
    TABLE,
    find_npu_time_error,
    find_time_error,
    read_published_times,
)

SEEN = TimeError(compared=3, low=-0.2, high=0.1, arithmetic=("floats",))


def board_with_timing(**timing):
    return BOARD.model_copy(update={"timing": Timing(**timing)})


def test_each_cores_error_covers_its_rows_of_the_table():
    for row in csv.DictReader(TABLE.read_text("utf-8").splitlines()):
        assert row["set_aside"] in ("yes", "no")
        assert all((row["source"], row["mhz"], row["memory"]))
        npu = row["npu"]
        stated = find_npu_time_error(npu) if npu else find_time_error(Core(row["core"]))
        error = int(row["modelled_cycles"]) / int(row["published_cycles"]) - 1
        assert row["not_counted"] or stated.low - 0.005 <= error <= stated.high + 0.005


@pytest.mark.parametrize("core", [Core.CORTEX_M4, Core.CORTEX_M33])
def test_the_m4_and_m33_are_within_a_tenth(core):
    """This reads the table; `test_compared_models` fails if the table is out of date."""
    rows = [x for x in read_published_times() if x.core is core]
    assert max(abs(row.error) for row in rows) <= 0.1


def test_floats_have_an_error_only_where_floats_were_compared():
    plain, pico = work(2000, 200), catalog.get("rpi-pico")
    assert speed.estimate_time_error(plain, pico).compared
    unknown = speed.estimate_time_error(plain, pico, in_floats=True)
    assert (unknown.compared, unknown.low) == (0, None)
    assert unknown.text.startswith("unknown: estimates for floats were never compared")
    assert speed.estimate_time_error(plain, BOARD, in_floats=True).compared


def test_only_documented_cores_share_a_time_error():
    compared = {row.core for row in read_published_times() if not row.npu}
    pairs = [(a, b) for a in compared for b in Core if a is not b]
    shared = {b for a, b in pairs if find_time_error(a) == find_time_error(b)}
    assert shared == {"rv32imac", "rv32imc"}, "update TAIL in scripts/reference_times.py"


def test_an_error_names_its_basis():
    assert SEEN.text == (
        "on real chips, such estimates were off by -20% to +10% (3 measurements, with floats only)"
    )
    assert find_time_error(catalog.get("hifive1-revb").core).text.endswith("ESP32-C3, ESP32-C6)")
    assert find_time_error(Core.MSP430).text.endswith("never compared with a real chip")


def test_a_cores_error_holds_neither_for_an_npu_nor_for_a_measured_time():
    plain = work(2000, 200)
    assert candidate(1000, plain).time_error.compared
    assert (
        candidate(1000, plain.model_copy(update={"accelerator_cycles": 9})).time_error.low is None
    )
    measured = speed.with_time(candidate(1000, plain), BOARD, 1.0, Level.MEASURED)
    assert (measured.time_error, measured.first_call) == (None, None)


@pytest.mark.parametrize(
    ("error", "limit_ms", "codes"),
    [
        (SEEN, 7.9, []),
        (SEEN, 8, ["time-margin-narrow"]),
        (SEEN, 9.9, ["time-margin-narrow"]),  # 8 ms are 20% less than 10 ms
        (SEEN, 10.1, []),
        (TimeError(compared=2, low=-0.2, high=1.2), 10.1, []),  # a faster chip misses no limit
        (TimeError(compared=1, low=0.15, high=0.15), 9, ["time-margin-narrow"]),
        (TimeError(), 15, ["time-margin-unknown"]),
        (TimeError(), 17, []),
    ],
)
def test_a_limit_that_is_met_by_less_than_the_error_gets_a_note(error, limit_ms, codes):
    assert [each.code for each in narrow_margin_notes(8, limit_ms, error, "b")] == codes


def test_the_notes_are_about_the_worst_case_and_the_first_call():
    times = {
        "time_error": SEEN,
        "worst_case": WorstCase(cycles=8, milliseconds=8, samples=2, given=True),
        "first_call": FirstCall(cycles=12, milliseconds=12),
    }
    report = candidate(1000, work(2000, 200)).model_copy(update=times)
    narrow, first = time_limit_notes(report, 0.009, "b")
    assert (narrow.fields["margin"], first.fields["took_ms"]) == (0.125, 12)
    assert "a real chip may take 10 ms" in narrow
    assert [*time_limit_notes(report, 0.013, "b"), *time_limit_notes(report, None, "b")] == []


@pytest.mark.parametrize(
    ("caches", "warm"),
    [
        ({"data_cache_bytes": 2048, "shared_cache": True}, 2000),
        ({"code_cache_bytes": 64, "data_cache_bytes": 2048}, 2000),
        ({"code_cache_bytes": 64, "data_cache_bytes": 256}, 3000),
    ],
)
def test_the_first_call_reads_each_line_of_code_and_constants(caches, warm):
    found = candidate(1000, work(2000, 200), board_with_timing(wait_states=5, **caches))
    assert (found.cycles, found.first_call.cycles) == (warm, 2000 + 5 * (64 // 8 + 200))


@pytest.mark.parametrize("timing", [{"wait_states": 5}, {"data_cache_bytes": 2048}])
def test_a_board_without_a_cache_or_without_waits_has_no_first_call(timing):
    assert candidate(1000, work(2000, 200), board_with_timing(**timing)).first_call is None


def test_the_first_call_is_that_of_the_slowest_sample():
    board = board_with_timing(wait_states=5, data_cache_bytes=16384, shared_cache=True)
    samples = SampleWork(total=work(9000, 900), slowest=(work(4000, 400),), mean_factor=1 / 3)
    found = speed.estimate_first_call(work(2000, 200), board, samples)
    assert found.cycles == 4000 + 5 * (64 // 8 + 400)
