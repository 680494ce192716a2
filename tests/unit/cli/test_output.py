import io
import json
import sys
import threading
from collections.abc import Callable

import pytest
from rich.console import Console
from rich.progress import Progress as Bar

from tinymlaas.cli.output import Output
from tinymlaas.cli.progress import LineProgress
from tinymlaas.client.reports.progress.spinner import _SpinnerProgress, open_spinner_display
from tinymlaas.contract.codes import Code
from tinymlaas.contract.progress import PrefixedProgress
from tinymlaas.targets.catalog import BoardList


class Stream(io.StringIO):
    """What stderr is; perhaps a terminal."""

    def __init__(self, terminal: bool) -> None:
        super().__init__()
        self.isatty = lambda: terminal


@pytest.fixture
def stderr(monkeypatch: pytest.MonkeyPatch) -> Callable[[bool], Stream]:
    def replace(terminal: bool) -> Stream:
        stream = Stream(terminal)
        monkeypatch.setattr(sys, "stderr", stream)
        return stream

    return replace


@pytest.mark.parametrize(("terminal", "kind"), [(True, "xterm"), (True, "dumb"), (False, "xterm")])
def test_progress_shows_candidate_names_verbatim(
    terminal: bool, kind: str, monkeypatch: pytest.MonkeyPatch, stderr: Callable[[bool], Stream]
) -> None:
    monkeypatch.setenv("TERM", kind)
    said = stderr(terminal)
    with Output().progress() as progress:
        progress.stage("cc/[/red]", "compiling")
    assert "cc/[/red]" in said.getvalue()
    assert "compiling" in said.getvalue()


@pytest.mark.parametrize("terminal", [True, False])
def test_progress_shows_outcomes_and_counts_finished_candidates(
    terminal: bool, monkeypatch: pytest.MonkeyPatch, stderr: Callable[[bool], Stream]
) -> None:
    monkeypatch.setenv("TERM", "xterm")
    said = stderr(terminal)
    with Output().progress() as progress:
        progress.stage("model", "inspecting")
        progress.end("model", "inspected")
        progress.expect(["cc latency", "cc flash"])
        progress.stage("cc latency", "linking")
        progress.end("cc latency", "verified, in the store")
        progress.end("cc flash", "rejected")
        PrefixedProgress(progress, "microbit").expect(["cc"])
        PrefixedProgress(progress, "microbit").end("cc", "verified")
    text = said.getvalue()
    for part in ("cc latency", "verified, in the store", "microbit: cc", "3 of 3"):
        assert part in text
    if terminal:
        assert "✓" in text
        assert "✗" in text


def test_without_details_candidates_are_counted_and_not_named(
    stderr: Callable[[bool], Stream],
) -> None:
    said = stderr(False)
    with Output().progress(details=False) as progress:
        progress.stage("model", "inspecting")
        progress.expect(["cc latency", "cc flash"])
        for name in ("cc latency", "cc flash"):
            progress.stage(name, "linking")
            progress.end(name, "verified")
        PrefixedProgress(progress, "microbit").expect(["cc"])
        PrefixedProgress(progress, "microbit").end("cc", "verified")
    assert said.getvalue().splitlines() == [
        "model: inspecting",
        "candidates: linking",
        "candidates: 1 of 2 done",
        "candidates: 2 of 2 done",
        "microbit: candidates: 1 of 1 done",
    ]


def test_progress_timer_stops_with_its_stage_and_old_rows_are_hidden() -> None:
    clock = [0.0]
    bar = Bar(console=Console(file=io.StringIO()), get_time=lambda: clock[0])
    spinners = _SpinnerProgress(bar)
    for name in map(str, range(15)):
        spinners.stage(name, "compiling")
        clock[0] += 1
        spinners.end(name, "verified")
    clock[0] += 100
    idle, *candidates = bar.tasks
    assert {task.finished_time for task in candidates} == {1.0}
    assert sum(task.visible for task in candidates) == 10
    assert (idle.description, idle.visible) == ("working", True)


def test_a_long_stage_leaves_room_for_the_marks_and_clocks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TERM", "xterm")  # on a dumb terminal nothing is drawn
    screen = io.StringIO()
    console = Console(file=screen, force_terminal=True, color_system=None, width=60)
    with open_spinner_display(console, capture_output=False) as spinners:
        spinners.stage("so far", "not yet verified " * 5 + "last-word")
        spinners.end("model", "inspected")
    assert "✓ model" in screen.getvalue()
    assert "last-word" in screen.getvalue()


def test_a_long_silence_repeats_the_latest_stage(stderr: Callable[[bool], Stream]) -> None:
    said = stderr(False)
    clock = [0.0]
    lines = LineProgress(once=True, now=lambda: clock[0])
    clock[0] = 8
    assert lines.remind_if_silent() == 8
    for stage in ("linking", "packing", "linking"):
        lines.stage("candidates", stage)
    clock[0] = 13
    assert lines.remind_if_silent() == 3
    clock[0] = 16
    lines.remind_if_silent()
    assert said.getvalue().splitlines() == [
        "still working after 8 s",
        "candidates: linking",
        "candidates: packing",
        "candidates: linking (still working after 16 s)",
    ]


def test_a_command_that_reports_no_stage_is_not_silent(
    monkeypatch: pytest.MonkeyPatch, stderr: Callable[[bool], Stream]
) -> None:
    monkeypatch.setattr("tinymlaas.cli.progress.MAX_SILENT_SECONDS", 0.01)
    said = stderr(False)
    flushed = threading.Event()
    said.flush = flushed.set
    with Output().progress():
        assert flushed.wait(60)
    assert said.getvalue().startswith("still working after ")


def test_the_inputs_of_all_candidates_are_added_up(stderr: Callable[[bool], Stream]) -> None:
    said = stderr(False)
    with Output().progress(details=False) as progress:
        for name, done in (("a", 8), ("b", 3), ("c", 0), ("a", 2), ("b", 1000)):
            progress.stage(name, f"running, {Code.INPUTS_DONE(done=done, total=1200)}")
    assert said.getvalue().splitlines() == [
        f"candidates: running, {count} inputs done"
        for count in ("8 of 1,200", "11 of 2,400", "11 of 3,600", "1,008 of 3,600")
    ]


def test_progress_is_silent_with_json_and_no_terminal(
    stderr: Callable[[bool], Stream],
) -> None:
    said = stderr(False)
    with Output(as_json=True).progress() as progress:
        progress.stage("cc", "compiling")
    assert said.getvalue() == ""


def test_json_output_is_always_ascii(capsys: pytest.CaptureFixture[str]) -> None:
    from tinymlaas.targets import catalog

    board = catalog.get("microbit").model_copy(update={"title": "µ → ✓"})
    Output(as_json=True).json(BoardList(boards=(board,)))
    text = capsys.readouterr().out
    assert text.isascii()
    assert json.loads(text)["boards"][0]["title"] == "µ → ✓"


def test_untrusted_names_cannot_control_the_terminal(
    capsys: pytest.CaptureFixture[str],
) -> None:
    Output().line("out/a\x1b[2Jb\rc.zip")
    assert capsys.readouterr().out == "out/a\\x1b[2Jb\\rc.zip\n"


def test_long_values_wrap_beside_their_labels(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "24")
    Output().facts([("why", "the smallest of all"), ("work", "")])
    assert capsys.readouterr().out.splitlines() == [
        "why         the smallest",
        "            of all",
        "work        ",
    ]
