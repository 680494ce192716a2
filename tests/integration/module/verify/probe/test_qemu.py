"""Borrowing a core through QEMU's GDB server, from a firmware that notices any damage."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from tests.integration.module.verify.probe.images import COUNT, HANG, known_image, order
from tests.integration.module.verify.probe.scenarios import Bench, Later
from tests.support.probe.boards import QemuBoard, qemu_board
from tinymlaas.contract.module.measurement import CodePlace, CycleCounter
from tinymlaas.module.verify.probe.connection import ProbeSetup, connect
from tinymlaas.module.verify.probe.errors import BoardNeedsReset, BoardUnavailable, WrongBoard
from tinymlaas.module.verify.probe.remote import GdbClient
from tinymlaas.targets import catalog

pytestmark = pytest.mark.usefixtures("quick_clock")

# The counter's steps for an instruction of 64 ns: SysTick has the machine's clock, and QEMU's
# mcycle counts nanoseconds.
STEPS = {
    "mps2-an386": 1.6,
    "microbit": 1.024,
    "hifive1-revb": 64,
    "mps2-an385": 1.6,
    "mps2-an500": 1.6,
    "mps2-an505": 1.28,
    "mps3-an547": 2.048,
}


@contextlib.contextmanager
def bench_of(folder: Path, name: str, **options) -> Iterator[Bench]:
    with qemu_board(folder, name, **options) as board:
        yield Bench(board, ProbeSetup(board.gdb, timeout=60), known_image(folder, board.profile))


@pytest.mark.wide("mps2-an386", "microbit", "hifive1-revb", "mps3-an547")
@pytest.mark.parametrize("name", STEPS)
def test_firmware_resumes_after_successful_and_failed_runs(tmp_path: Path, name: str) -> None:
    limited = ["STACK_LIMIT"] if name in ("mps2-an505", "mps3-an547") else []
    with bench_of(tmp_path, name, defines=limited) as bench:
        found = bench.success(loops=10_000)
        assert found.measurement.place is CodePlace.RAM
        assert found.cycles == pytest.approx(20_000 * STEPS[name], rel=0.002)
        assert found.measurement.min_cycles == pytest.approx(20 * STEPS[name], abs=15 * STEPS[name])
        bench.failures()
        bench.ctrl_c()
        bench.killed_server(bench.simulated.kill)


def test_the_wraps_of_systick_are_counted(tmp_path: Path) -> None:
    with bench_of(tmp_path, "mps2-an386", shift=10) as bench:
        found = bench.success(loops=1_500_000)
    assert found.measurement.counter is CycleCounter.SYSTICK
    assert found.cycles == pytest.approx(3_000_000 * 25.6, abs=1000)  # four wraps


def test_self_checking_firmware_detects_corruption(tmp_path: Path) -> None:
    """Otherwise the other tests would prove nothing."""
    with qemu_board(tmp_path, "microbit") as board:
        remote = GdbClient("127.0.0.1", board.port, 60)
        remote.write(0x2000_3000, b"oops")
        remote.detach()
        remote.close()
        with pytest.raises(AssertionError, match="damage=1"):
            board.assert_unharmed()


def test_unsuitable_board_is_left_untouched(tmp_path: Path) -> None:
    with bench_of(tmp_path, "microbit") as bench:
        for other, found in (("nucleo-l4r5zi", "a cortex-m0:"), ("hifive1-revb", "not an RV32")):
            target = catalog.get(other).capability_class()
            with pytest.raises(WrongBoard, match=found), connect(bench.connection, target):
                pass
        with bench.connected() as board, pytest.raises(WrongBoard, match=r"has 16,384: .*--flash"):
            board.run(replace(bench.image, arena_bytes=16_000), [order(COUNT)])
        flashing = bench.with_connection(flash=True)
        with pytest.raises(BoardUnavailable, match="nothing was written"), flashing.connected():
            pass
        assert bench.with_connection(ram=0x2000_1000).success().measurement.address in range(
            0x2000_1000, 0x2000_1400
        )


@pytest.mark.parametrize(("define", "cause"), [("MPU", "MPU"), ("UNPRIVILEGED", "cannot control")])
def test_protection_the_gdb_server_cannot_disable_is_refused(
    tmp_path: Path, define: str, cause: str
) -> None:
    with bench_of(tmp_path, "mps2-an386", defines=[define]) as bench:
        with pytest.raises(BoardUnavailable, match=cause), bench.connected() as board:
            board.self_test()
        bench.assert_unharmed()


def test_a_reset_during_the_run_is_reported(tmp_path: Path) -> None:
    with bench_of(tmp_path, "mps2-an386") as bench:
        qemu = bench.simulated
        assert isinstance(qemu, QemuBoard)
        watchdog = Later(lambda: qemu.command("system_reset"))
        with pytest.raises(BoardNeedsReset, match="watchdog"), bench.connected(3) as board:
            board.run(bench.image, [order(HANG)], progress=watchdog)
