"""Work becomes cycles, time and energy on a board, and decides races."""

import json

import pytest

from tests.support.scheduler.candidate_reports import VERIFIED, report
from tests.unit.module.verify.cycles.timed_results import BOARD, candidate, ended, work
from tinymlaas.contract.device import Timing
from tinymlaas.contract.errors import ReasonCode
from tinymlaas.contract.job.client_messages import JobEnded
from tinymlaas.contract.module.coverage import SampleCheck
from tinymlaas.contract.module.timing import CACHE_BYTES, FlashReads, Work
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.requests.race import Limits
from tinymlaas.contract.wire import parse
from tinymlaas.module.verify.board.protocol import BatchTiming
from tinymlaas.module.verify.board.stopwatch import time_inference
from tinymlaas.module.verify.cycles.sample_work import measure_sample_work
from tinymlaas.scheduler.rules.plan import CandidateRow
from tinymlaas.scheduler.rules.race_rules import broken_limits, rank
from tinymlaas.targets import catalog, speed


@pytest.mark.parametrize(
    ("timing", "cycles"),
    [
        (None, 2000),
        (Timing(wait_states=5, code_cache_bytes=64), 2000 + 5 * 200),
        (Timing(wait_states=5, code_cache_bytes=64, line_bytes=16), 2000 + 5 * 100),
        (Timing(wait_states=5, code_cache_bytes=64, data_cache_bytes=2048), 2000),
        (Timing(wait_states=5, data_cache_bytes=2048), 2000 + 5 * (60 + 500)),
        (Timing(wait_states=5, data_cache_bytes=2048, prefetch=True), 2000 + 5 * 60 + 2 * 500),
        (Timing(correction=1.1), 2200),
    ],
)
def test_flash_wait_states_add_cycles(timing, cycles):
    assert (
        speed.estimate_cycles(work(2000, 200), BOARD.model_copy(update={"timing": timing}))
        == cycles
    )


@pytest.mark.parametrize("name", ["rpi-pico", "xiao-rp2040", "RP2040"])
def test_an_rp2040_waits_for_each_word_that_misses_its_cache(name):
    """See github.com/raspberrypi/pico-sdk/issues/1182; a miss was measured at 50 cycles."""
    words = 100_000
    lines = tuple((words, *(words >> step,) * 15) for step in (1, 2, 3))
    flash = FlashReads(code_bytes=(0,) * 16, jumps=(0,) * 16, lines=lines)
    assert speed.wait_cycles(Work(cycles=words, flash=flash), catalog.get(name)) == 50 * words


@pytest.mark.parametrize(
    "name", ["alif-ensemble-e7", "nucleo-n657x0-q", "ek-ra8p1-u55", "himax-wiseeye2-u55"]
)
def test_a_chip_with_helium_waits_only_for_weights_beyond_its_cache(name):
    small, large = (speed.wait_cycles(work(2000, n), catalog.get(name)) for n in (1000, 100_000))
    assert small == 0 < large


def test_cycles_are_converted_to_time_and_energy():
    found = candidate(1000, work(239_000, 200))
    assert (found.cycles, found.milliseconds, found.microjoules) == (240_000, 2.0, 83.4)
    assert (found.cycle_level, found.work) == ("modelled", None)
    assert candidate(1000, work(1, 1), catalog.get("rpi-pico")).microjoules is None


def test_each_power_figure_names_its_source():
    timings = [board.timing for board in catalog.all_boards() if board.timing]
    assert all(bool(each.milliwatts) == bool(each.milliwatts_source) for each in timings)


def test_the_same_modules_rank_differently_on_another_flash():
    built = [(1000, work(2000, 400)), (1500, work(2500, 100))]
    slow = rank([candidate(*each) for each in built], Objective.LATENCY)
    assert slow.won == "the fewest cycles (3,000) of 2"
    assert slow.lost[0].endswith("fewer instructions, but on this board they take longer")
    fast = [candidate(*each, catalog.get("mps2-an386")) for each in built]
    assert rank(fast, Objective.LATENCY).chosen == 0


def test_instructions_decide_if_a_candidate_has_no_cycles():
    found = rank([candidate(1000, None), candidate(1500, work(900, 0))], Objective.LATENCY)
    assert found.won == "the fewest instructions (1,000) of 2"


def test_the_final_event_has_the_cycles_in_its_data():
    event = ended()
    sent = json.loads(event.to_json())
    winner = sent["data"]["result"]["candidates"][1]
    assert winner["cycles"] == event.data.result.candidates[1].cycles > 0
    assert parse(event.to_json(), JobEnded) == event
    later = parse(event.to_json().replace(b"too-large", b"of-a-later-version"), JobEnded)
    assert later.data.result.candidates[0].reason_code is ReasonCode.OTHER


class TimedBoard:
    """A board behind a link of 16 ms. Its timer, if it has one, may stand still."""

    def __init__(self, seconds, timer_hz=0, *, ticking=True):
        self.now, self.seconds, self.timer_hz, self.ticking = 0.0, seconds, timer_hz, ticking

    def write_inputs(self, _):
        self.now += 1.0

    def time_batch(self, times):
        self.now += 0.016 + times * self.seconds
        ticks = int(times * self.seconds * self.timer_hz) + 3 if self.ticking else 0
        return BatchTiming(ticks % 2**32, self.timer_hz)


@pytest.mark.parametrize(
    ("seconds", "repeatable", "found"), [(4e-4, True, 4e-4), (2.0, False, 2.0), (4e-4, False, None)]
)
def test_inference_time_excludes_link_latency(seconds, repeatable, found):
    board = TimedBoard(seconds)
    took = time_inference(board, [b""], repeatable=repeatable, clock=lambda: board.now)
    assert (took and took.seconds) == pytest.approx(found)


@pytest.mark.parametrize(
    ("board", "repeatable", "by_timer"),
    [
        (TimedBoard(4e-4, 1_000_000), False, True),
        (TimedBoard(4e-4, 32_768), True, True),  # an nRF52 under Zephyr: 13 ticks an inference
        (TimedBoard(20.0, 240_000_000), True, False),  # it wraps after 17.9 s
        (TimedBoard(0.5, 1_000_000, ticking=False), True, False),
    ],
)
def test_board_timer_is_used_if_it_is_plausible(board, repeatable, by_timer):
    took = time_inference(board, [b""], repeatable=repeatable, clock=lambda: board.now)
    assert took.seconds == pytest.approx(board.seconds, rel=1e-3)
    assert took.timer_hz == (board.timer_hz if by_timer else None)


def loop_and_table(code_bytes, table_bytes):
    """A loop and a table that are each read ten times: from flash, unless a cache holds them."""

    def missed(size, unit=1):
        return tuple((size if size <= cache else 10 * size) // unit for cache in CACHE_BYTES)

    lines = (missed(table_bytes, 8), missed(table_bytes, 16), missed(table_bytes, 32))
    flash = FlashReads(code_bytes=missed(code_bytes), jumps=(0,) * 16, lines=lines)
    return Work(cycles=100_000, instructions=1000, flash=flash)


@pytest.mark.parametrize(
    ("code_bytes", "table_bytes", "lines_read"),
    [(8192, 8192, 0), (16384, 4096, 2048 + 5120), (4096, 16384, 5120 + 2048)],
)
def test_code_and_constants_compete_for_a_shared_cache(code_bytes, table_bytes, lines_read):
    separate = Timing(wait_states=1, code_cache_bytes=16384, data_cache_bytes=16384)
    shared = separate.model_copy(update={"shared_cache": True})
    boards = (BOARD.model_copy(update={"timing": each}) for each in (separate, shared))
    done = loop_and_table(code_bytes, table_bytes)
    assert [speed.wait_cycles(done, board) for board in boards] == [0, lines_read]


@pytest.mark.parametrize(("cycles", "wait"), [(100 * 100, 200), (100 * 1000, 80)])
def test_the_core_computes_while_the_rest_of_a_line_is_read(cycles, wait):
    timing = Timing(wait_states=300, first_word_wait_states=80, line_bytes=32, code_cache_bytes=64)
    board = BOARD.model_copy(update={"timing": timing})
    assert speed.wait_cycles(work(cycles, 400), board) == 100 * wait


@pytest.mark.parametrize(("share", "lines"), [(1, 1280), (0.5, 640), (0.25, 0), (0, 0)])
def test_smaller_constants_are_read_as_often_until_they_fit_the_cache(share, lines):
    timing = Timing(wait_states=7, line_bytes=32, data_cache_bytes=1024)
    board = BOARD.model_copy(update={"timing": timing})
    assert speed.scale_data_waits(loop_and_table(0, 4096), board, share) == 7 * lines


def test_a_table_fits_a_cache_only_if_its_whole_lines_do():
    scattered = FlashReads(code_bytes=(0,) * 16, jumps=(0,) * 16, lines=((100,) * 16,) * 3)
    timing = Timing(wait_states=7, line_bytes=32, data_cache_bytes=1024)
    board = BOARD.model_copy(update={"timing": timing})
    assert speed.wait_cycles(Work(cycles=1, flash=scattered), board) == 700


def test_a_time_limit_is_held_against_the_slowest_sample():
    varied = measure_sample_work(
        Work(cycles=1200), [[]] * 3, [1200, 1200, 4800], None, is_user_data=True
    )
    built = report(VERIFIED, 1, 50, 40).model_copy(update={"work": Work(cycles=1200)})
    timed = speed.with_estimated_time(built.model_copy(update={"sample_work": varied}), BOARD)
    assert (timed.cycles, timed.worst_case.cycles, timed.sample_work) == (2400, 4800, None)
    assert broken_limits(timed, Limits(seconds=4.1e-5)) == []
    assert broken_limits(timed, Limits(seconds=3e-5)) == [
        "0.04 ms in the worst case (simulated), more than the 0.03 ms allowed"
    ]


def test_a_time_that_hardly_varies_has_no_worst_case():
    first = Work(cycles=1300, instructions=1000)
    assert measure_sample_work(first, [[]] * 2, [1001, 1030], None, is_user_data=True) is None


def test_longest_step_allows_for_the_slowest_sample():
    varied = measure_sample_work(Work(cycles=1200), [[]] * 2, [1200, 4800], None, is_user_data=True)
    facts = {"work": Work(cycles=1200), "long_steps": (Work(cycles=700),), "sample_work": varied}
    timed = speed.with_estimated_time(report(VERIFIED, 1, 50, 40).model_copy(update=facts), BOARD)
    assert timed.longest_step_cycles == 700 + 3600


def test_steady_samples_of_the_user_replace_the_mean_of_generated_ones():
    varied = measure_sample_work(
        Work(cycles=1200), [[]] * 2, [1200, 4800], None, is_user_data=False
    )
    row, facts = CandidateRow(board=BOARD), {"work": Work(cycles=1200), "sample_work": varied}
    row.record(report(VERIFIED, 1, 50, 40).model_copy(update=facts))
    assert (row.report.cycles, row.report.worst_case.cycles) == (3000, 4800)
    checked = row.add_samples(row.report, SampleCheck(samples=5))
    assert (checked.cycles, checked.worst_case) == (1200, None)
