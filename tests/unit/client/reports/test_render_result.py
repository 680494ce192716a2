"""The short result of a compile: all that decides, on one screen."""

from __future__ import annotations

import contextlib
import io
import textwrap

import pytest
import typer

from tinymlaas.cli.compile import print_and_write_result
from tinymlaas.cli.output import Output
from tinymlaas.client.reports import summary as summary_rows
from tinymlaas.client.reports.render import result as render_result
from tinymlaas.contract.codes import Code
from tinymlaas.contract.models.evaluation import Evaluation, Interval, Metric, MetricName
from tinymlaas.contract.module.compression import Loss, Measure
from tinymlaas.contract.module.manifest import Level, RegionUse
from tinymlaas.contract.module.timing import FirstCall
from tinymlaas.contract.results.report import (
    CandidateReport,
    CandidateStatus,
    CompileResult,
    ResultStatus,
)
from tinymlaas.data.evaluate.text import describe_error_change, percent
from tinymlaas.targets import catalog

BOARD = catalog.get("nucleo-l4r5zi")
WON = CandidateReport(
    compiler="cmsis-nn",
    kernels="portable",
    options={"objective": "latency", "specialise": "off"},
    status=CandidateStatus.VERIFIED,
    machine="mps2-an386",
    size_level=Level.LINKED,
    level=Level.SIMULATED,
    flash_bytes=1_234_567,
    ram_bytes=654_321,
    instructions=1_234_567_890,
    cycles=2_100_000_000,
    cycle_level=Level.MODELLED,
    milliseconds=17_500.0,
    microjoules=729_750.0,
    max_rel_error=0.0,
    bit_exact=True,
    accuracy=0.987,
    regions=(RegionUse.of("flash", 1_234_567, 2 << 20), RegionUse.of("ram", 654_321, 640 << 10)),
    won="12 candidates are within 2% of the least cost (by weights: instructions 2, bytes of RAM "
    "1, bytes of flash 1); this is the smallest (1,888,888 bytes of flash and RAM together)",
)


def shown(
    monkeypatch: pytest.MonkeyPatch, report: CandidateReport, *, details: bool = False
) -> list[str]:
    """Return the screen's lines, folded as a terminal of 80 columns folds them."""
    monkeypatch.setenv("COLUMNS", "80")
    module = "out/a-model-with-a-long-name-nucleo-l4r5zi.zip"
    result = CompileResult(
        status=ResultStatus.DONE, module=module, chosen=0, candidates=(report, *[report] * 11)
    )
    output, said = Output(), io.StringIO()
    with contextlib.redirect_stdout(said):
        if details:
            output.facts(summary_rows.winner_rows(result))
        output.facts(summary_rows.brief(result, BOARD))
        for line in render_result.next_steps(result, BOARD):
            output.line(line)
    return [part for line in said.getvalue().splitlines() for part in textwrap.wrap(line, 80)]


def test_the_short_result_fits_a_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    lines = shown(monkeypatch, WON)
    assert max(map(len, lines)) <= 80
    assert len(lines) <= 20  # of 24: a note or two and the prompt have room
    text = " ".join(" ".join(lines).split())
    for part in (
        "fits yes, on nucleo-l4r5zi",
        "verified bit for bit against the reference, simulated",
        "1,234,567 B of 2,097,152 (59%), linked",
        "654,321 B of 655,360 (100%), linked",
        "17,500 ms at 120 MHz: 2,100,000,000 cycles, modelled",
        "98.70% of the labelled samples",
        "module out/a-model-with-a-long-name-nucleo-l4r5zi.zip",
        "a-model-with-a-long-name/include",
        "11 builds that were not chosen",
    ):
        assert part in text
    assert "mps2-an386" not in text
    assert "specialise=off" not in text


@pytest.mark.parametrize(
    ("compiler", "kernels", "description"),
    [
        ("native", "portable", "native (tinymlaas's own)"),
        ("native", "tvm", "native/tvm (tinymlaas's own, with layers from TVM)"),
        ("tvm", "alone", "tvm/alone"),
        ("tflm", "cmsis-nn 7.0.0+tree.0123", "tflm/cmsis-nn"),
        ("iree", "generated", "iree"),
    ],
)
def test_the_first_line_names_the_compiler(compiler: str, kernels: str, description: str) -> None:
    report = WON.model_copy(update={"compiler": compiler, "kernels": kernels})
    result = CompileResult(status=ResultStatus.DONE, chosen=0, candidates=(report,))
    assert next(summary_rows.brief(result, BOARD)) == ("compiler", description)


def test_details_name_the_candidate_and_the_simulator(monkeypatch: pytest.MonkeyPatch) -> None:
    text = " ".join(" ".join(shown(monkeypatch, WON, details=True)).split())
    assert "cmsis-nn/portable latency specialise=off: verified bit for bit; run on mps2-an" in text
    assert "1,234,567,890 instructions per inference, simulated" in text
    assert WON.won in text


@pytest.mark.parametrize(
    ("changes", "ending"),
    [
        ({}, "simulated"),
        ({"quantised": True}, "both ran the quantised model"),
        ({"quantised": True, "int8_weights": True}, "both ran the model with rounded weights"),
    ],
)
def test_the_check_says_if_the_reference_ran_a_changed_model(changes: dict, ending: str) -> None:
    report = WON.model_copy(update=changes)
    result = CompileResult(status=ResultStatus.DONE, chosen=0, candidates=(report,))
    assert dict(summary_rows.brief(result, BOARD))["checked"].endswith(ending)


def test_warnings_are_printed_before_routine_notes(capsys: pytest.CaptureFixture[str]) -> None:
    warning = Code.CLOCK_IS_INPUT(columns="uptime")
    Output().notices(["b.csv: was resampled", warning, "a.csv: was divided"])
    notes = [line.removeprefix("note: ") for line in capsys.readouterr().err.splitlines()]
    assert notes == [warning, "b.csv: was resampled", "a.csv: was divided"]


def test_a_refusal_begins_with_its_reasons(capsys: pytest.CaptureFixture[str]) -> None:
    reason = "cmsis-nn: too slow"
    # Reasons begin with a name only where several compilers were tried.
    tried = (WON, WON.model_copy(update={"compiler": "native"}))
    result = CompileResult(status=ResultStatus.REJECTED, reasons=(reason,), candidates=tried)
    with pytest.raises(typer.Exit):
        print_and_write_result(Output(), result, "b", details=False, hints=["hint"], notes=["more"])
    *lines, last = capsys.readouterr().err.splitlines()
    assert lines == [f"rejected: {reason}", "note: hint", "note: more"]
    assert "a name before a reason is that of a compiler" in last


@pytest.mark.parametrize(
    ("new", "change"),
    [(0.001, "falls by 50%"), (0.003, "rises by 50%"), (4.0, "rises by a factor of 2,000")],
)
def test_an_error_that_has_multiplied_is_given_as_a_factor(new: float, change: str) -> None:
    original, module = (Interval(value=each, low=each, high=each) for each in (0.002, new))
    error = Metric(name=MetricName.MAE, output="y", samples=9, original=original, module=module)
    found = Evaluation(samples=9, labelled=True, outputs=(), metrics=(), task_metrics=(error,))
    assert describe_error_change(found) == f"the MAE {change}, from 0.002 to {new:g}"


def test_only_details_list_the_compilers_that_were_left_out() -> None:
    notes = [
        Code.DID_NOT_RACE(compilers="tvm (too slow)", advice=""),
        "the check is weak: all inputs give one output",
    ]
    assert summary_rows.notes_to_show(notes, details=False) == notes[1:]
    assert summary_rows.notes_to_show(notes, details=True) == notes


@pytest.mark.parametrize(
    ("value", "said"),
    [
        (-0.002, "no accuracy lost on 500 samples (at most 2.00%, with 95% confidence)"),
        (0.004, "0.40 points of accuracy on 500 samples"),
    ],
)
def test_negative_loss_is_shown_as_no_loss(
    value: float, said: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    loss = Loss(measure=Measure.ACCURACY, value=value, low=-0.01, high=0.02, samples=500)
    assert said in " ".join(shown(monkeypatch, WON.model_copy(update={"loss": loss})))


@pytest.mark.parametrize(
    ("changes", "summary", "said"),
    [
        (
            {"bit_exact": False, "max_rel_error": 1e-7},
            "verified, within 1.0e-07 of the reference",
            "verified, 1.0e-07 off its reference",
        ),
        (
            {"bit_exact": False, "max_rel_error": 0.071},
            "near, within 7.1% of the reference",
            "near, 7.1% off its reference",
        ),
        (
            {"status": CandidateStatus.BUILT, "machine": None},
            "checked built, not run",
            ": built, not run",
        ),
    ],
)
def test_result_shows_how_far_outputs_are_verified(
    changes: dict[str, object], summary: str, said: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    report = WON.model_copy(update=changes)
    assert summary in " ".join(" ".join(shown(monkeypatch, report)).split())
    assert said in " ".join(" ".join(shown(monkeypatch, report, details=True)).split())


def test_result_omits_unknown_figures(monkeypatch: pytest.MonkeyPatch) -> None:
    unknown = {"instructions": None, "milliseconds": None, "accuracy": None, "regions": ()}
    text = "\n".join(shown(monkeypatch, WON.model_copy(update=unknown)))
    assert "1,234,567 B, linked" in text
    assert "accuracy    not measured" in text
    for word in ("time ", "work ", "% of the labelled"):
        assert word not in text


def test_next_steps_show_the_actual_header_name() -> None:
    result = CompileResult(status=ResultStatus.DONE, module=f"time-{BOARD.name}.zip")
    assert "time/include/time_model.h" in " ".join(render_result.next_steps(result, BOARD))


def test_next_steps_suggest_no_command_after_an_export() -> None:
    result = CompileResult(status=ResultStatus.DONE, module="m.zip")
    assert [*render_result.next_steps(result, BOARD, exported=True)] == ["module      m.zip"]


@pytest.mark.parametrize(
    ("board", "words"),
    [
        ("xiao-esp32c3", "components/tinymlaas --for m.zip --esp32"),
        ("esp32-devkitc", "components/tinymlaas --for m.zip --esp32"),
        ("nucleo-l4r5zi", "agent --for m.zip --board nucleo-l4r5zi"),
    ],
)
def test_next_step_for_an_updatable_module_is_the_agent(board: str, words: str) -> None:
    result = CompileResult(status=ResultStatus.DONE, module="m.zip")
    lines = [*render_result.next_steps(result, catalog.get(board), updatable=True)]
    assert lines[1] == f"next        tinymlaas agent {words}"


@pytest.mark.parametrize(
    ("board", "system"),
    [
        ("ESP32-P4NRW32", "esp-idf"),
        ("xiao-esp32c3", "esp-idf"),
        ("nucleo-l4r5zi", "cmake"),
        ("arduino-uno", "arduino"),
        ("nano33ble-sense", "arduino"),
        ("teensy41", "arduino"),
    ],
)
def test_next_step_names_the_export_that_suits_the_board(board: str, system: str) -> None:
    won = WON.model_copy(update={"compiler": "native"})
    result = CompileResult(status=ResultStatus.DONE, module="m.zip", chosen=0, candidates=(won,))
    lines = [*render_result.next_steps(result, catalog.find(board).profile)]
    assert lines[1].startswith(f"next        tinymlaas export m.zip --as {system}")


@pytest.mark.parametrize(("share", "text"), [(0.1234, "12.3%"), (9.999, "1,000%"), (25, "2,500%")])
def test_a_large_percentage_has_no_exponent(share: float, text: str) -> None:
    assert percent(share) == text


@pytest.mark.parametrize(("first_ms", "is_shown"), [(2.0, False), (2.001, False), (2.4, True)])
def test_the_first_call_is_shown_only_if_its_time_is_new(first_ms: float, is_shown: bool) -> None:
    first_call = FirstCall(cycles=round(first_ms * 120_000), milliseconds=first_ms)
    won = WON.model_copy(update={"milliseconds": 2.0, "first_call": first_call})
    result = CompileResult(status=ResultStatus.DONE, module="m.zip", chosen=0, candidates=(won,))
    assert ("first call" in dict(summary_rows.brief(result, BOARD))) == is_shown
