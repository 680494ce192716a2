"""Borrowing a core through the real pyOCD and OpenOCD, whose probe leads to QEMU's micro:bit."""

from __future__ import annotations

import contextlib
import shutil
import subprocess
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from tests.integration.module.verify.probe.images import COUNT, FAULT, HANG, known_image, order
from tests.integration.module.verify.probe.scenarios import Bench, Later
from tests.support.probe import servers
from tests.support.probe.boards import QemuBoard, qemu_board
from tests.support.probe.chip import AccessPorts
from tinymlaas.contract.module.measurement import CodePlace
from tinymlaas.module.verify.probe.connection import ProbeSetup
from tinymlaas.module.verify.probe.errors import (
    BoardNeedsReset,
    BoardUnavailable,
    ModuleFailed,
    WrongBoard,
)
from tinymlaas.module.verify.probe.firmware_layout import read_firmware_layout
from tinymlaas.module.verify.probe.remote import GdbClient
from tinymlaas.module.verify.probe.servers import (
    OPENOCD_SCRIPTS,
    openocd_arguments,
    pyocd_arguments,
)

pytestmark = pytest.mark.usefixtures("quick_clock")
WITH_OPENOCD = (
    pytest.mark.slow,
    pytest.mark.skipif(not shutil.which("openocd"), reason="OpenOCD is not installed"),
)
STORE = 0x7000  # in a flash of 32 KiB, since the simulated probes read slowly
SERVERS = ["pyocd", pytest.param("openocd", marks=WITH_OPENOCD)]


@pytest.fixture
def qemu(tmp_path: Path) -> Iterator[QemuBoard]:
    with servers.microbit(tmp_path, STORE) as board:
        yield board


@contextlib.contextmanager
def users_server(kind: str, folder: Path, qemu: QemuBoard):
    """Start a server with its default options, but for a flash setting that would be fatal."""
    with contextlib.ExitStack() as stack:
        if kind == "pyocd":
            servers.simulated_pyocd(folder, qemu)
            command = [folder / "pyocd", "gdbserver", "--persist", "-p", "0", "-T", "0"]
            command += ["-t", "nrf51", "--erase", "chip"]
        else:
            script = stack.enter_context(servers.openocd_script(folder, qemu))
            command = ["openocd", *openocd_arguments([str(script)], None, flash=True)]
        server, address = stack.enter_context(servers.running(folder, command))
        bench = Bench(qemu, ProbeSetup(address, timeout=60), known_image(folder, qemu.profile))
        yield bench, server


@pytest.mark.parametrize("kind", SERVERS)
@pytest.mark.slow
def test_probe_runs_from_ram_and_leaves_flash_unchanged(
    kind: str, qemu: QemuBoard, tmp_path: Path
) -> None:
    before = servers.flash_of(qemu, tmp_path)
    with users_server(kind, tmp_path, qemu) as (bench, server):
        assert bench.success(loops=10_000).cycles == pytest.approx(20_480, rel=0.002)
        bench.failures()
        bench.ctrl_c()
        bench.killed_server(server.kill)
    assert servers.flash_of(qemu, tmp_path) == before


@pytest.mark.parametrize("kind", SERVERS)
def test_probe_runs_from_flash_and_restores_it(kind: str, qemu: QemuBoard, tmp_path: Path) -> None:
    before = servers.flash_of(qemu, tmp_path)
    with users_server(kind, tmp_path, qemu) as (bench, _):
        bench = bench.with_connection(flash=True)  # noqa: PLW2901
        found = bench.success()
        assert found.measurement.place is CodePlace.FLASH
        assert 0x2000 < found.measurement.address < 0x5000
        assert servers.flash_of(qemu, tmp_path) == before
        with bench.connected() as board, pytest.raises(ModuleFailed, match="hard fault"):
            board.run(bench.image, [order(FAULT)])
        bench.assert_unharmed()
    assert servers.flash_of(qemu, tmp_path) == before


@pytest.mark.slow
def test_image_goes_behind_the_firmware_of_an_elf_file(qemu: QemuBoard, tmp_path: Path) -> None:
    behind = 1024  # the firmware takes one sector, and QEMU fills the next ones with zeros
    remote = GdbClient("127.0.0.1", qemu.port, 60)
    remote.write(behind, b"\xff" * (servers.ERASED.start - behind))
    remote.detach()
    remote.close()
    before, layout = (
        servers.flash_of(qemu, tmp_path),
        read_firmware_layout(tmp_path / "firmware.elf"),
    )
    # OpenOCD takes the first sectors of QEMU's nRF51 for write-protected.
    with users_server("pyocd", tmp_path, qemu) as (bench, _):
        # This firmware has no RAM sections, so its file shows no free RAM.
        flashing = bench.with_connection(flash=True, firmware=layout, ram=0x2000_1000)
        assert flashing.success().measurement.address == behind
    assert servers.flash_of(qemu, tmp_path) == before


@pytest.mark.slow
def test_settings_lost_through_a_wrong_flash_range_are_reported(
    qemu: QemuBoard, tmp_path: Path
) -> None:
    warnings: list[str] = []
    with users_server("pyocd", tmp_path, qemu) as (bench, _):
        spare = range(STORE + 1024, STORE + 4096)
        flashing = bench.with_connection(flash=True, flash_range=spare, warn=warnings.append)
        with flashing.connected() as board, pytest.raises(ModuleFailed):
            board.run(bench.image, [order(FAULT)])
    assert b"settings" not in servers.flash_of(qemu, tmp_path)[STORE:]
    (warning,) = warnings
    assert f"in the sectors at {STORE:#x}. " in warning


@pytest.mark.slow
@pytest.mark.parametrize("kind", SERVERS)
def test_image_left_by_an_aborted_run_is_erased_by_the_next(
    kind: str, qemu: QemuBoard, tmp_path: Path
) -> None:
    before = servers.flash_of(qemu, tmp_path)
    with users_server(kind, tmp_path, qemu) as (bench, server):
        flashing = bench.with_connection(flash=True)
        large = replace(bench.image, content=bench.image.content + bytes(0x4800))
        with flashing.connected() as board, pytest.raises(WrongBoard, match="only 18,432 are"):
            board.run(large, [order(COUNT)])
        flashing.ctrl_c()
        assert servers.flash_of(qemu, tmp_path) == before
        said = "reset the board; an image may remain in the unused flash from 0x3800 to 0x4000"
        said += ". The next run with --flash erases it only if it is complete"
        with pytest.raises(BoardNeedsReset, match=said), flashing.connected() as board:
            board.run(bench.image, [order(HANG)], progress=Later(server.kill))
    assert servers.flash_of(qemu, tmp_path) != before
    with users_server(kind, tmp_path, qemu) as (bench, _):
        found = bench.with_connection(flash=True).success()
    assert found.measurement.remarks == ("erased an image that an earlier run left at 0x3800",)
    assert servers.flash_of(qemu, tmp_path) == before


@pytest.mark.parametrize("kind", SERVERS)
def test_automatically_started_gdb_server_runs_a_module(
    kind: str, qemu: QemuBoard, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with contextlib.ExitStack() as stack:
        if kind == "pyocd":
            monkeypatch.setenv("PATH", servers.simulated_pyocd(tmp_path, qemu))
            connection = ProbeSetup(probe_id="0123", timeout=60)
        else:
            script = stack.enter_context(servers.openocd_script(tmp_path, qemu))
            connection = ProbeSetup(targets=(str(script),), timeout=60)
        bench = Bench(qemu, connection, known_image(tmp_path, qemu.profile))
        bench.success()
        if kind == "openocd":
            assert bench.with_connection(flash=True).success().measurement.place is CodePlace.FLASH


@pytest.mark.wide("locked")
@pytest.mark.parametrize(
    ("state", "said"),
    [
        ("locked", "read-protected"),
        ("absent", "no debug probe was found"),
        ("two", "choose one with --probe-id"),
        ("pack", "pyocd pack install stm32l4r5zitx"),
    ],
    ids=["locked", "absent", "two", "pack"],
)
def test_chip_that_pyocd_cannot_use_is_reported(
    state: str, said: str, qemu: QemuBoard, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", servers.simulated_pyocd(tmp_path, qemu, state))
    monkeypatch.setattr("tinymlaas.module.verify.probe.servers.PYOCD_TARGETS", {})
    connection = ProbeSetup(targets=("nrf52832",) if state == "locked" else (), flash=True)
    bench = Bench(qemu, connection, known_image(tmp_path, qemu.profile))
    with pytest.raises(BoardUnavailable, match=said), bench.connected():
        pass
    if state == "pack":  # from RAM, no pack is needed
        bench.with_connection(flash=False).success()


@pytest.mark.slow
def test_pyocd_erases_a_locked_chip_unless_it_has_our_options(
    qemu: QemuBoard, tmp_path: Path
) -> None:
    servers.simulated_pyocd(tmp_path, qemu, "locked")
    ours = pyocd_arguments("nrf52832", None)
    for arguments, erased in ((ours, False), ([a for a in ours if "unlock" not in a], True)):
        with (
            contextlib.suppress(AssertionError),
            servers.running(tmp_path, [tmp_path / "pyocd", *arguments]),
        ):
            pass
        log = (tmp_path / "server.log").read_text()
        assert "APPROTECT enabled" in log
        assert (AccessPorts.ERASED in log) is erased


@pytest.mark.slow
def test_an_mpu_that_forbids_code_in_ram_is_switched_off_and_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with qemu_board(tmp_path, "mps2-an385", defines=["MPU"]) as board:
        monkeypatch.setenv("PATH", servers.simulated_pyocd(tmp_path, board))
        bench = Bench(board, ProbeSetup(timeout=60), known_image(tmp_path, board.profile))
        bench.success()
        bench.failures()


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("openocd"), reason="OpenOCD is not installed")
def test_openocd_has_the_scripts_that_we_name() -> None:
    scripts = sorted({script for each in OPENOCD_SCRIPTS.values() for script in each})
    commands = "; ".join([*(f"find {script}" for script in scripts), "shutdown"])
    done = subprocess.run(["openocd", "-c", commands], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
