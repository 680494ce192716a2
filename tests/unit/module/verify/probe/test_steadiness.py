"""Counts that do not repeat are not passed off as a measurement."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace

import pytest

from tests.unit.module.verify.probe.run_pieces import piece
from tinymlaas.client.reports.render import measurement
from tinymlaas.contract.module.measurement import CycleCounter, MeasuredLayer
from tinymlaas.module.verify.probe.core import TimedCall
from tinymlaas.module.verify.probe.timing import Stopwatch
from tinymlaas.module.verify.replay.archive_run import merge_runs

HERTZ = 25_000_000


def stopwatch(*cycles: int) -> Stopwatch:
    """Return a stopwatch on a core with SysTick, whose successive calls take `cycles`."""
    left = iter([0, 0, *cycles])  # the empty function comes first

    def measure(*_: object) -> TimedCall:
        count = next(left)
        return TimedCall(0, count % core.period, count / HERTZ, count >= core.period)

    core = SimpleNamespace(
        counter=CycleCounter.SYSTICK,
        period=1 << 24,
        function_bit=1,
        address_of=lambda _: 0,
        time_call=measure,
        set_counter_period=lambda period: setattr(core, "period", period),
    )
    return Stopwatch(core, HERTZ, 10)


@pytest.mark.parametrize(
    ("cycles", "unsteady"),
    [
        ((90_000, 60_000, 60_900, 60_010), False),  # the first run has cold caches
        ((500, 500, 540, 500), False),
        ((60_000, 272_834, 60_000, 60_000), True),
        ((60_000, 60_000, 60_000, 62_000), True),
        ((40_000_000, 40_000_000, 40_100_000, 40_000_000), False),
        ((40_000_000, 40_000_000, 45_000_000, 40_000_000), True),
    ],
)
def test_warm_runs_of_one_input_must_agree(cycles: tuple[int, ...], unsteady: bool) -> None:
    watch = stopwatch(*cycles)
    assert watch.time_calls(0, 0, lambda: None)[1] == cycles[1]
    assert watch.is_unreliable == unsteady
    assert any("-icount" in each for each in watch.remarks[:1]) == unsteady


@pytest.mark.parametrize(("total", "warned"), [(82_185, True), (50_000, True), (68_000, False)])
def test_layers_that_do_not_add_up_get_a_warning(total: int, warned: bool) -> None:
    watch = stopwatch()
    watch.check_layer_sum([MeasuredLayer(operator="CONV_2D", cycles=total)], 68_539)
    assert any("do not rely" in each for each in watch.remarks) == warned


def test_one_unsteady_piece_marks_the_whole_run() -> None:
    noisy = piece(0, 302_229)
    marked = noisy.measurement.model_copy(update={"unsteady": True, "remarks": ("why",)})
    found = merge_runs([piece(100, 110), replace(noisy, measurement=marked)]).measurement
    assert found.remarks == ("why",)
    rows = dict(measurement.measurement_rows(found, 100))
    assert rows["all samples"] == "0 to 302,229 cycles (unsteady)"
    assert rows["model"].startswith("modelled cycles are not compared, since")
