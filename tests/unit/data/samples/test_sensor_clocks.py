"""Clocks that differ, uptimes that look like dates, and packets with one stamp."""

from __future__ import annotations

import re
import shlex
from datetime import datetime, timedelta, timezone
from itertools import product
from pathlib import Path

import numpy as np
import pytest

from tests.support.samples.logs import read, to_lines, write
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.requests.file_pattern import parse_file_pattern
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.data.samples import DataSet, IndexFile, ModelTensors, load
from tinymlaas.data.samples.folder_samples import open_samples
from tinymlaas.data.samples.training_sets.written_index import write_index
from tinymlaas.data.user_files.excerpts import ExcerptReader

PATTERN = "{label}/*_{sensor:acc,gyr}.csv"
EPOCH = 1_767_261_600
DAY = 86_400


def move(seconds: np.ndarray, rate: float = 50) -> np.ndarray:
    """Return one signal that never repeats. Both sensors record it, so a true join is equal."""
    return np.sin(2 * np.pi * rate * np.outer(seconds, [0.0131, 0.0417, 0.0773]) + 1).sum(axis=1)


def write_log(path: Path, stamps: object, signal: np.ndarray, heading: str = "time") -> None:
    # Without noise of its own, a recording would be a copy of the others.
    noise = np.random.default_rng([*path.as_posix().encode()[-20:]]).uniform(0, 0.004, len(signal))
    cells = np.array([f"{x:.6f}" if isinstance(x, float) else str(x) for x in stamps])
    write(path, f"{heading},x", *to_lines(cells, (signal + noise).round(4).astype(str)))


def write_dates(seconds: np.ndarray, hours: float) -> list[str]:
    zone = timezone(timedelta(hours=hours))
    moments = (datetime.fromtimestamp(EPOCH + second, zone) for second in seconds)
    return [moment.replace(tzinfo=None).isoformat(" ", "milliseconds") for moment in moments]


def measure_difference(data: DataSet) -> float:
    readings = np.concatenate([take.readings[20:-20] for take in data.recordings])
    return float(np.sqrt(np.mean((readings[:, 0] - readings[:, 1]) ** 2)))


def list_offers(code: Code, folder: Path, option: str, **options: object) -> list[str]:
    """Return the values that the refusal of `folder` offers for an `option`."""
    with pytest.raises(UsageError) as refusal:
        read(folder, **options)
    reason = refusal.value.reasons[0]
    assert code.matches(reason), reason
    return [shlex.split(x)[0] for x in re.findall(rf"{option} ('.*?'|[\d.]*\d)", reason)]


def write_offset_pair(folder: Path, offset: float, name: str = "walk/1", start: int = 100) -> None:
    for sensor, rate, own_offset in (("acc", 50, 0), ("gyr", 100, offset)):
        seconds = np.arange(20 * rate) / rate
        write_log(folder / f"{name}_{sensor}.csv", start + seconds + own_offset, move(seconds))


@pytest.mark.parametrize("offset", [1.5, -4, 17])
def test_equally_long_logs_with_an_offset_are_joined_as_the_user_answers(offset, tmp_path):
    write_offset_pair(tmp_path, offset)
    together, apart = (
        read(tmp_path, file_pattern=pattern)
        for pattern in list_offers(
            Code.CLOCKS_MAY_DIFFER, tmp_path, "--file-pattern", file_pattern=PATTERN
        )
    )
    assert (together.classes, together.axes) == (("walk",), ("acc x", "gyr x"))
    assert measure_difference(together) < 0.02
    assert len(apart.recordings[0].readings) == pytest.approx(100 * (20 - abs(offset)), abs=3)
    by_seconds = read(tmp_path, file_pattern=PATTERN.replace("gyr", f"gyr@{-offset:+}s"))
    assert measure_difference(by_seconds) < 0.02
    index = IndexFile("takes.csv", write_index(by_seconds))
    assert measure_difference(read(tmp_path, index=index)) < 0.02


def test_each_recording_may_have_its_own_offset(tmp_path):
    for take, offset in enumerate((400, 7777, -90)):
        write_offset_pair(tmp_path, offset, f"walk/{take}")
    (pattern,) = list_offers(
        Code.SENSORS_DO_NOT_OVERLAP, tmp_path, "--file-pattern", file_pattern=PATTERN
    )
    data = read(tmp_path, file_pattern=pattern)
    assert len(data.recordings) == 3
    assert measure_difference(data) < 0.02


@pytest.mark.parametrize(("acc_start", "gyr_start"), [(0, 9000), (4000, 0), (20 * DAY, EPOCH)])
def test_a_shorter_log_keeps_its_unit_if_another_clock_is_1000_times_as_far(
    acc_start, gyr_start, tmp_path
):
    for sensor, start, rows in (("acc", acc_start, 500), ("gyr", gyr_start, 200)):
        stamps = 1000 * start + 20 * np.arange(rows)
        heading = "time (ms)" if sensor == "acc" else "time"
        write_log(tmp_path / f"walk/1_{sensor}.csv", stamps, move(np.arange(rows) / 50), heading)
    (pattern,) = list_offers(
        Code.SENSORS_DO_NOT_OVERLAP, tmp_path, "--file-pattern", file_pattern=PATTERN
    )
    data = read(tmp_path, file_pattern=pattern)
    assert (data.rate, data.axes) == (50, ("acc x", "gyr x"))
    assert measure_difference(data) < 0.02


@pytest.mark.parametrize(
    ("hours", "late_seconds", "end_hours"),
    [(1, 0, 3), (-0.5, 20, 3), (1, 10, 1.7), (5.75, 30, 3), (1, 1300, 3)],
)
def test_a_time_zone_is_offered_without_the_delay_of_a_start(
    hours, late_seconds, end_hours, tmp_path
):
    rate = 0.1
    seconds = np.arange(0, 3 * 3600, 1 / rate)
    write_log(tmp_path / "walk/1_acc.csv", EPOCH + seconds, move(seconds, rate), "unix time")
    seconds = np.arange(late_seconds, end_hours * 3600, 1 / rate)
    write_log(tmp_path / "walk/1_gyr.csv", write_dates(seconds, hours), move(seconds, rate))
    code = Code.CLOCKS_MAY_DIFFER if hours < 3 else Code.SENSORS_DO_NOT_OVERLAP
    pattern = list_offers(code, tmp_path, "--file-pattern", file_pattern=PATTERN)[0]
    assert measure_difference(read(tmp_path, file_pattern=pattern)) < 0.02


def test_the_correction_of_a_zone_does_not_pass_for_summer_time(tmp_path):
    seconds = np.arange(0, 4 * 3600, 10.0)
    write_log(tmp_path / "walk/1_acc.csv", write_dates(seconds, 0), move(seconds, 0.1))
    write_log(tmp_path / "walk/1_gyr.csv", write_dates(seconds, 2), move(seconds, 0.1))
    winter = PATTERN.replace("gyr", "gyr@-3600s")
    summer = list_offers(Code.CLOCKS_MAY_DIFFER, tmp_path, "--file-pattern", file_pattern=winter)[0]
    assert measure_difference(read(tmp_path, file_pattern=summer)) < 0.02


def test_following_the_advice_ends_if_only_one_recording_is_an_hour_off(tmp_path):
    write_offset_pair(tmp_path, 3600, "walk/1", start=EPOCH)
    write_offset_pair(tmp_path, 0, "walk/2", start=EPOCH + DAY)
    pattern = PATTERN
    for _ in range(2):
        code = Code.SENSORS_DO_NOT_OVERLAP
        (pattern,) = list_offers(code, tmp_path, "--file-pattern", file_pattern=pattern)
    data = read(tmp_path, file_pattern=pattern)
    assert len(data.recordings) == 2
    assert measure_difference(data) < 0.02


@pytest.mark.parametrize(("start", "end"), [(0.9, 20.9), (3, 21), (4, 15), (-2, 24), (2, 20)])
def test_sensors_that_start_a_little_apart_are_joined_without_a_question(start, end, tmp_path):
    for sensor, seconds in (("acc", np.arange(0, 20, 0.02)), ("gyr", np.arange(start, end, 0.01))):
        write_log(tmp_path / f"walk/1_{sensor}.csv", EPOCH + seconds, move(seconds))
    assert measure_difference(read(tmp_path, file_pattern=PATTERN)) < 0.02


def test_one_doubtful_recording_among_many_is_left_out_and_counted(tmp_path):
    for take in range(5):
        write_offset_pair(tmp_path, 3 * (take == 2), f"walk/{take}")
    data = read(tmp_path, file_pattern=PATTERN)
    assert (len(data.recordings), data.left_out.files) == (4, 1)
    assert any("walk/2_gyr.csv" in note and "gyr@start" in note for note in data.notes)


def test_an_index_and_a_jobs_samples_are_told_where_to_correct_the_clock(tmp_path):
    write_offset_pair(tmp_path, 3)
    rows = b"file,class,sensor:acc,sensor:gyr\nwalk/1_acc.csv,a,walk/1_acc.csv,walk/1_gyr.csv"
    with pytest.raises(UsageError, match="sensor:acc, sensor:gyr@start"):
        read(tmp_path, index=IndexFile("takes.csv", rows))
    tensors = ModelTensors([TensorSpec(name="x", shape=(1, 50, 2), dtype=DType.FLOAT32)])
    file = open_samples(tmp_path, "data", pattern=PATTERN)
    with pytest.raises(UsageError, match=re.escape("{sensor:acc,gyr@start} in --file-pattern")):
        load(ExcerptReader(file.whole()), file.name, tensors)


@pytest.mark.parametrize("entry", ["gyr@+1h", "gyr@-2", "acc@start"])
def test_a_malformed_correction_is_refused(entry):
    with pytest.raises(ValueError, match=r"\{sensor:"):
        parse_file_pattern(f"*_{{sensor:acc,{entry}}}")


def write_uptimes(folder: Path, ticks: int, uptimes: list[float], rates: dict[str, float]) -> None:
    for (take, uptime), (sensor, rate) in product(enumerate(uptimes), rates.items()):
        seconds = np.arange(round(300 * rate / max(rates.values()))) / rate
        stamps = np.rint((uptime + seconds) * ticks).astype(np.int64)
        write_log(folder / f"walk/{take}_{sensor}.csv", stamps, move(seconds, 20), "timestamp")


@pytest.mark.parametrize(
    ("ticks", "uptime", "rate"),
    [(10**9, 20 * DAY, 50), (10**6, 40 * DAY, 100), (1000, 12 * DAY, 40), (10**6, 1800, 400)],
)
@pytest.mark.parametrize("slower", [0, 0.5, 0.02])
def test_an_uptime_with_the_digits_of_a_date_is_read_at_the_rate_that_is_offered(
    ticks, uptime, rate, slower, tmp_path
):
    write_uptimes(tmp_path, ticks, [uptime], {"acc": rate, "gyr": rate * slower})
    pattern = PATTERN if slower else "*_acc.csv"
    date_rate, uptime_rate = map(
        float, list_offers(Code.DATES_OR_UPTIME, tmp_path, "--rate", file_pattern=pattern)
    )
    assert uptime_rate == rate
    assert date_rate < 1
    for answer in (date_rate, uptime_rate):
        (take,) = read(tmp_path, file_pattern=pattern, rate=answer).recordings
        expected = move(np.arange(250) / rate, 20)
        np.testing.assert_allclose(take.readings[:250, 0], expected, atol=0.01)


@pytest.mark.parametrize("rate", [1000 / 60, 1000])
def test_a_phones_nanoseconds_do_not_pass_for_minutes_or_seconds_of_a_date(rate, tmp_path):
    write_uptimes(tmp_path, 10**9, [20 * DAY], {"acc": rate})
    offers = list_offers(Code.DATES_OR_UPTIME, tmp_path, "--rate")
    assert float(offers[1]) == pytest.approx(rate, rel=0.01)


@pytest.mark.parametrize("pattern", [PATTERN, "*_acc.csv"])
def test_a_short_uptime_settles_the_unit_of_long_ones(pattern, tmp_path):
    write_uptimes(tmp_path, 10**9, [5 * DAY, 20 * DAY, 21 * DAY], {"acc": 50, "gyr": 25})
    data = read(tmp_path, file_pattern=pattern)
    assert data.rate == 50
    assert [len(take.readings) for take in data.recordings] == [pytest.approx(300, abs=1)] * 3
    assert any("'timestamp' was taken to be in ns" in note for note in data.notes)


@pytest.mark.parametrize(
    ("heading", "step"), [("time", 1), ("time", 60), ("time", 900), ("unix", 20), ("time (s)", 20)]
)
def test_dates_that_are_plain_enough_need_no_rate(heading, step, tmp_path):
    seconds = np.arange(200) * step
    heading = heading.replace("unix", "unix time")
    write_log(tmp_path / "walk/1.csv", EPOCH + seconds, move(seconds, 1 / step), heading)
    assert read(tmp_path).rate == pytest.approx(1 / step, rel=0.01)


def test_a_slow_sensor_with_dates_takes_its_unit_from_the_fast_one(tmp_path):
    for sensor, rate in (("acc", 10), ("gyr", 0.1)):
        seconds = np.arange(0, 400, 1 / rate)
        stamps = np.rint((EPOCH + seconds) * 1000).astype(np.int64)
        write_log(tmp_path / f"walk/1_{sensor}.csv", stamps, move(seconds, 0.1))
    for rate in (None, 10):
        data = read(tmp_path, file_pattern=PATTERN, rate=rate)
        assert (data.rate, len(data.recordings[0].readings)) == (10, pytest.approx(3901, abs=1))


@pytest.mark.parametrize(
    ("size", "start", "jitter", "lost_packet"),
    [
        (10, 0, 0, 0),
        (2, 0.37, 0, 0),
        (25, EPOCH + 0.123, 0.004, 0),
        (200, 3.3, 0, 0),
        (8, 5, 0, 30),
    ],
)
def test_readings_with_the_stamp_of_their_packet_precede_it(
    size, start, jitter, lost_packet, tmp_path
):
    seconds = np.arange(2400) / 100
    write_log(tmp_path / "walk/1_acc.csv", start + seconds, move(seconds), "time (s)")
    rows = np.arange(1200)
    rows = rows[(rows // size != lost_packet) | (not lost_packet)]
    delays = np.random.default_rng(0).uniform(-jitter, jitter, 1200)[rows // size]
    arrivals = (start + (rows // size * size + size - 1) / 50 + delays).round(3)
    write_log(tmp_path / "walk/1_gyr.csv", arrivals, move(rows / 50), "time (s)")
    data = read(tmp_path, file_pattern=PATTERN)
    assert measure_difference(data) < 0.05
    assert sum(len(take.readings) for take in data.recordings) > 2370


@pytest.mark.parametrize("size", [5, 10])
def test_packets_that_arrive_at_round_times_are_read_like_the_other_sensors(size, tmp_path):
    for sensor, start in (("acc", 0.02), ("gyr", 0.06)):
        seconds = start + np.arange(1000) / 50
        arrivals = seconds[size - 1 :: size].repeat(size)
        write_log(tmp_path / f"walk/1_{sensor}.csv", arrivals, move(seconds), "time (s)")
    assert measure_difference(read(tmp_path, file_pattern=PATTERN)) < 0.02


def test_the_stamp_of_a_packets_first_reading_is_corrected_in_seconds(tmp_path):
    seconds = np.arange(1000) / 50
    write_log(tmp_path / "walk/1_acc.csv", 3.013 + seconds, move(seconds), "time (s)")
    stamps = 3.013 + seconds[::10].repeat(10)
    write_log(tmp_path / "walk/1_gyr.csv", stamps, move(seconds), "time (s)")
    data = read(tmp_path, file_pattern=PATTERN.replace("gyr", "gyr@+0.18s"))
    assert measure_difference(data) < 0.02


@pytest.mark.parametrize("tick", [0.1, 0.25, 1])
def test_readings_with_the_stamp_of_a_coarse_clock_follow_it(tick, tmp_path):
    seconds = 0.06 + np.arange(1000) / 50
    write_log(tmp_path / "walk/1_acc.csv", EPOCH + seconds, move(seconds), "time (s)")
    stamps = EPOCH + (seconds + 1e-9) // tick * tick
    write_log(tmp_path / "walk/1_gyr.csv", stamps, move(seconds), "time (s)")
    assert measure_difference(read(tmp_path, file_pattern=PATTERN)) < 0.15
