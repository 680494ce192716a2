"""The race on a board at this machine, which QEMU simulates with a firmware that checks itself."""

from __future__ import annotations

import dataclasses
import re
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from functools import cache, partial
from pathlib import Path

import pytest

from tests.support.cli.runner import Cli
from tests.support.ports import reserve_port
from tests.support.probe import servers
from tests.support.probe.boards import qemu_board
from tests.support.project.project import DIGITS
from tinymlaas.contract.job.pool_messages import PoolTask, TaskEnd, TaskStatus
from tinymlaas.contract.module.board_times import PROTOCOL, MeasureTask
from tinymlaas.module.verify.probe import timing
from tinymlaas.module.verify.probe.board import ProbedBoard
from tinymlaas.module.verify.probe.connection import ProbeSetup
from tinymlaas.module.verify.probe.core import HaltedCore, TimedCall
from tinymlaas.storage.directory import DirectoryStore
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.targets import catalog
from tinymlaas.workers.boards.images import Runnable, link_image_locally
from tinymlaas.workers.boards.owned_board import OwnedBoard, TimingContext

BOARD, MACHINE = "nucleo-l4r5zi", "mps2-an386"
COMPILE = ("compile", DIGITS / "digits_int8.tflite", "--board", BOARD, "--compiler", "native")
ONE, TWO = "1" * 64, "2" * 64


@pytest.fixture(scope="module")
def user(tmp_path_factory: pytest.TempPathFactory, caches: Path) -> Cli:
    return Cli(tmp_path_factory.mktemp("home"), caches)


@pytest.fixture(scope="module")
def board(tmp_path_factory: pytest.TempPathFactory) -> Iterator:
    with qemu_board(tmp_path_factory.mktemp("board"), MACHINE) as found:
        yield found


@pytest.fixture(scope="module")
def raced(user: Cli, board) -> dict:
    ran = user(*COMPILE, "--gdb", board.gdb, "--yes", "--json")
    assert ran.status == 0, ran.err
    return ran.json


def test_the_best_candidates_are_timed_and_no_rival_is_clearly_faster(raced: dict, board) -> None:
    board.assert_unharmed()
    timed = [each for each in raced["candidates"] if "on_board" in each]
    chosen = raced["candidates"][raced["chosen"]]
    # From RAM, a Cortex-M4's small gains are only noted.
    ignored = [
        int(n.replace(",", "")) for n in re.findall(r"took (\S+) cycles", str(raced["notes"]))
    ]
    assert len(timed) + len(ignored) > 1, raced["notes"]
    assert all(cycles < chosen["cycles"] < 1.25 * cycles for cycles in ignored)
    assert chosen in timed
    assert chosen["cycles"] <= 1.02 * min(each["cycles"] for each in timed)
    assert {(each["cycle_level"], each["on_board"]["board"]) for each in timed} == {
        ("measured", BOARD)
    }
    # This QEMU's counter follows the instructions, which another tool has counted for the build.
    ratios = [each["cycles"] / each["instructions"] for each in timed]
    assert max(ratios) == pytest.approx(min(ratios), rel=0.02)
    assert any("measured from RAM" in note for note in raced["notes"])


@pytest.mark.usefixtures("raced")
def test_a_later_race_measures_again_and_labels_its_times(user: Cli, board) -> None:
    ran = user(*COMPILE, "--gdb", board.gdb, "--yes", "--details", COLUMNS="160")
    assert "timing candidate 1 of " in ran.err
    table = ran.out.partition("One inference")[2]
    assert re.search(r"➜.* measured at [\d.]+ MHz", table)
    assert re.search(r"specialise=off .* modelled at 120 MHz", table)


@pytest.mark.usefixtures("raced")
def test_without_the_board_the_job_ends_as_modelled_and_says_why(user: Cli, tmp_path: Path) -> None:
    with qemu_board(tmp_path, MACHINE, reserve_port()) as gone:
        gone.kill()
        ran = user(*COMPILE, "--gdb", gone.gdb, "--yes")
    assert ran.status == 0, ran.err
    assert "cycles, modelled" in ran.out
    said = " ".join(ran.err.split())
    assert "the time was not measured on a board: " in said
    assert said.count(gone.gdb) == 2, "in the warning and in the reason"


@pytest.mark.parametrize(
    ("more", "reason"),
    [
        (["--probe"], "add --yes"),
        (["--measure"], "give --probe or --gdb"),
        (["--probe", "--board", "arduino-uno"], "use --serial"),
        (["--probe", "--board", f"{BOARD},rpi-pico"], "take one board"),
    ],
)
def test_unmeasurable_request_is_refused_before_any_work(cli: Cli, more, reason) -> None:
    ran = cli(*COMPILE, *more)
    assert ran.status == 2
    assert reason in " ".join(ran.err.split())
    assert not (cli.home / "store" / "actions").exists()


@pytest.mark.slow
def test_firmware_resumes_after_ctrl_c(cli: Cli, board) -> None:
    command = [sys.executable, "-m", "tinymlaas", *map(str, COMPILE), "--gdb", board.gdb, "--yes"]
    pipes = {"stderr": subprocess.PIPE, "stdout": subprocess.DEVNULL, "text": True}
    with subprocess.Popen(command, cwd=cli.home, env=cli.environment, **pipes) as process:
        try:
            assert any("timing candidate 1" in line for line in process.stderr)
            for _ in range(20):  # an impatient user
                process.send_signal(signal.SIGINT)
                time.sleep(0.02)
            assert "Traceback" not in process.communicate(timeout=120)[1]
        finally:
            process.kill()
    assert process.returncode != 0
    board.assert_unharmed()


class Rig:
    """An `OwnedBoard` with an empty store, for which each module is the race's winner."""

    def __init__(self, gdb: str, module: Runnable, profile: str = BOARD) -> None:
        self.owned = OwnedBoard(catalog.get(profile), ProbeSetup(gdb=gdb), ["acme"])
        self.modules = {ONE: module, TWO: module}
        self.counts: Counter[str] = Counter()
        self.place = TimingContext(
            MemoryStore(), "lab", self.modules.__getitem__, count=lambda n: self.counts.update([n])
        )

    def perform(self, *modules: str, tenant: str = "acme", **place: object) -> TaskEnd:
        work = MeasureTask(tenant=tenant, board=self.owned.offer.board, modules=modules)
        facts = {"task_id": "0" * 32, "action": ONE, "pool": "lab", "service": PROTOCOL}
        task = PoolTask(**facts, seconds=60, work=work)
        return self.owned.run_timing_task(task, "worker", dataclasses.replace(self.place, **place))


@pytest.fixture(scope="module")
def rig(user: Cli, raced: dict, board, caches: Path):
    digest = raced["candidates"][raced["chosen"]]["module_digest"]
    store = DirectoryStore(user.home / "store")
    module = cache(partial(link_image_locally, store, caches / "tinymlaas" / "toolchain", digest))
    return lambda **more: Rig(board.gdb, module(), **more)


def test_a_module_is_timed_once_for_each_clock(rig, monkeypatch: pytest.MonkeyPatch) -> None:
    # Readings as a real clock gives them; that of a QEMU which counts instructions is arbitrary.
    readings = iter([79.4e6, 80.9e6, 16.1e6, 119e6])
    self_test = ProbedBoard.self_test
    monkeypatch.setattr(ProbedBoard, "self_test", lambda board: self_test(board) and next(readings))
    first, later = rig(), rig()
    later.place = dataclasses.replace(later.place, store=first.place.store)
    found = [each.perform(ONE).board_times for each in (first, later, later, later)]
    assert [each.timed[ONE].clock_hz for each in found] == [79e6, 79e6, 16e6, 120e6]
    assert [each.stored for each in found] == [(), (ONE,), (), ()]
    assert (first.counts, later.counts) == ({"timed": 1}, {"known": 1, "timed": 2})


def test_wrong_outputs_are_blamed_on_the_module_and_not_stored(rig, board) -> None:
    bench = rig()
    right = bench.modules[ONE]
    idle = dataclasses.replace(right.image, run=right.image.setup)  # it computes nothing
    bench.modules[ONE] = Runnable(right.archive, idle)
    found = bench.perform(ONE, TWO).board_times
    assert ([*found.broken], [*found.timed], bench.owned.problem) == ([ONE], [TWO], None)
    assert len([*bench.place.store.list("accuracies/")]) == 1
    board.assert_unharmed()


@pytest.mark.parametrize(
    ("error", "said"), [(200_000, "the same input took"), (None, "no longer than an empty call")]
)
def test_unstable_cycle_count_is_neither_used_nor_stored(
    rig, board, monkeypatch: pytest.MonkeyPatch, error: int | None, said: str
) -> None:
    """Without -icount, QEMU gave single counts that were far too high, and counts of 0."""
    bench, stages, measure, errors = rig(), [], HaltedCore.time_call, iter([0, error])

    def disturbed(core: HaltedCore, *arguments) -> TimedCall:
        timed = measure(core, *arguments)
        if stages[-1] != "timing candidate 2 of 2" or timed.count < 20_000:  # not an inference
            return timed
        count = 0 if error is None else timed.count + next(errors, 0)
        return dataclasses.replace(timed, count=count)

    monkeypatch.setattr(HaltedCore, "time_call", disturbed)
    monkeypatch.setattr(timing, "CLOCK_SECONDS", 0.05)
    assert bench.owned.state == "the board was not touched"
    end = bench.perform(ONE, TWO, stage=stages.append)
    assert (end.status, end.board_times) == (TaskStatus.FAILED, None)
    assert re.search(f"unsteady .*{said}.* -icount", end.reasons[0])
    assert not [*bench.place.store.list("accuracies/")]
    assert bench.owned.state == "the board was restored"
    board.assert_unharmed()


def test_abandoned_task_stops_and_restores_the_board(rig, board) -> None:
    bench, stages = rig(), []
    # It is wanted until the run has loaded the module and is about to time it.
    answers = iter([True, True, True, False])
    end = bench.perform(ONE, stage=stages.append, wanted=lambda: next(answers))
    assert (end.status, stages[-1]) == (TaskStatus.KILLED, "timing candidate 1 of 1")
    board.assert_unharmed()


def test_the_worker_itself_checks_tenant_profile_and_core(rig) -> None:
    assert rig().perform(ONE, tenant="rival").status is TaskStatus.STALE
    other = rig(profile="rpi-pico")
    assert "another profile" in other.perform(ONE).board_times.skipped[ONE]
    other.owned.run_self_test()
    assert "cortex-m0" in other.owned.problem.lower()


@pytest.mark.slow
def test_compile_starts_pyocd_and_times_from_flash(cli: Cli, tmp_path: Path) -> None:
    with servers.microbit(tmp_path) as board:
        before, path = servers.flash_of(board, tmp_path), servers.simulated_pyocd(tmp_path, board)
        asked = ("--board", "microbit", "--option", "objective=flash", "--probe", "--flash")
        ran = cli(*COMPILE, *asked, "--yes", "--json", PATH=path)
        assert ran.status == 0, ran.err
        assert servers.flash_of(board, tmp_path) == before
        board.assert_unharmed(restarted=True)
    chosen = ran.json["candidates"][ran.json["chosen"]]
    assert chosen["cycle_level"] == "measured", ran.json["notes"]
    assert chosen["on_board"]["place"] == "flash"
    # An instruction takes 64 ns in this QEMU, and its counter runs at 16 MHz.
    assert chosen["cycles"] == pytest.approx(1.024 * chosen["instructions"], rel=0.02)
