"""The times of a module's layers add up to the time that its result states."""

from __future__ import annotations

import re

import pytest
from rich.console import Console

from tests.support.reports.released_modules import MODULES
from tests.support.web.status.facts import ARCHIVE, order, report
from tinymlaas.client.inference.profiles import profile_of
from tinymlaas.client.reports.layer_times import describe_scaling, scale_to_stated_time
from tinymlaas.client.reports.module_display import describe_module
from tinymlaas.client.reports.page import render_report
from tinymlaas.client.reports.render.profile import layer_profile_table, layer_times_table
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.module.timing import LayerTime, WorstCase
from tinymlaas.contract.results.report import CompileResult, ResultStatus
from tinymlaas.module.archive import read_archive
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.targets import catalog

BOARD = catalog.get("nucleo-l4r5zi")
MODULE = read_archive((MODULES / "int16-m4.zip").read_bytes())
TRACED = profile_of(MODULE, BOARD)
MEAN_CYCLES = round(0.9 * TRACED.cycles)
CHOSEN = report(
    "native",
    module_digest=sha256(ARCHIVE),
    cycles=MEAN_CYCLES,
    milliseconds=1e3 * MEAN_CYCLES / BOARD.clock_hz,
    cycle_level="modelled",
    worst_case=WorstCase(cycles=TRACED.cycles, milliseconds=None, samples=560, given=True),
)
RESULT = CompileResult(status=ResultStatus.DONE, chosen=0, candidates=(CHOSEN,))


def add_up(pattern: str, text: str) -> float:
    return sum(float(each.replace(",", "")) for each in re.findall(pattern, text, re.MULTILINE))


def test_the_reports_layers_add_up_to_its_headline_figure() -> None:
    page = render_report(RESULT, order(board=BOARD.name), MemoryStore(), archive=MODULE).decode()
    layers = page.partition('id="layers"')[2]
    assert add_up(r'data-name="cycles"[^>]*>([\d,]+)<', layers) == MEAN_CYCLES
    expected = pytest.approx(CHOSEN.milliseconds, rel=0.005)  # three digits are shown
    assert add_up(r'data-name="ms"[^>]*>([\d.,]+)<', layers) == expected
    assert add_up(r'"figure">([\d.,]+) <small>ms', page) == expected
    assert "scaled to the mean time of 560 inputs" in layers


def test_the_layers_add_up_in_a_terminal_and_in_a_notebook() -> None:
    console = Console(width=200)
    with console.capture() as printed:
        console.print(*layer_profile_table(TRACED, CHOSEN))
    notebook = describe_module(MODULES, RESULT, (), BOARD, MODULE, {}, has_job=True).to_text()
    for text in (printed.get(), notebook):
        assert add_up(r" ([\d,]+) +\d+% ", text) == MEAN_CYCLES
        assert f"one test input ({TRACED.cycles:,} cycles)" in text


def test_layers_keep_their_shares() -> None:
    scaled = scale_to_stated_time(TRACED, CHOSEN)
    for before, after in zip(TRACED.layers, scaled.layers, strict=True):
        assert after.cycles == pytest.approx(0.9 * before.cycles, rel=0.005, abs=1)


def test_work_outside_the_layers_gets_a_row_and_is_not_spread_over_them() -> None:
    slowest = max(TRACED.layers, key=lambda layer: layer.cycles)
    partial = TRACED.model_copy(update={"layers": (slowest,)})
    chosen = report("native", cycles=TRACED.cycles)
    layer, other = scale_to_stated_time(partial, chosen).layers
    assert layer.cycles == slowest.cycles
    assert (other.name, other.cycles) == ("other work", TRACED.cycles - slowest.cycles)
    assert describe_scaling(partial, chosen) == ""


def test_a_measured_layer_shows_why_it_is_slow() -> None:
    layer = LayerTime(
        operator="Conv 0", nanoseconds=5, why_slow="no vector kernel: it is in groups"
    )
    table, _ = layer_times_table([layer])
    assert [str(cell) for cell in table.columns[0].cells] == [f"Conv 0\n{layer.why_slow}"]


@pytest.mark.parametrize("second", ["Conv 0", "Conv 0 to Tanh 1", "Conv 1"])
def test_two_rows_of_one_operator_are_explained(second: str) -> None:
    layers = [LayerTime(operator=operator, nanoseconds=5) for operator in ("Conv 0", second)]
    *_, last_line = layer_times_table(layers)
    assert ("a row for each of its steps" in str(last_line)) == (second != "Conv 1")
