"""The parts of a run through a probe that need no board."""

from __future__ import annotations

import random
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest

from scripts import probe_stubs
from tinymlaas.cli.probe_options import confirm_board_use, probe_connection
from tinymlaas.contract.errors import UsageError
from tinymlaas.module.verify.probe import counter_wraps, placement, servers, timing
from tinymlaas.module.verify.probe.connection import (
    ProbeSetup,
    check_target,
    connect,
    parse_host_and_port,
)
from tinymlaas.module.verify.probe.errors import BoardUnavailable, WrongBoard
from tinymlaas.module.verify.probe.flash import list_flash_sectors
from tinymlaas.targets import catalog

F4 = catalog.get("stm32f4-discovery").capability_class()


def test_the_shipped_stubs_are_those_of_their_sources() -> None:
    assert probe_stubs.TARGET.read_text() == probe_stubs.generated()


def test_counter_wraps_are_found_from_three_periods_despite_jitter() -> None:
    chance = random.Random(0)
    for cycles in (*(n << 24 for n in range(1, 4)), *chance.sample(range(1 << 33), 300)):
        runs = [cycles, *(cycles + chance.randint(-9000, 9000) for _ in range(2))]
        counts = [
            run % period for run, period in zip(runs, counter_wraps.SYSTICK_PERIODS, strict=True)
        ]
        assert counter_wraps.total_cycles_from_periods(counts) == cycles


def test_runs_of_unrelated_lengths_are_seldom_taken_for_wraps() -> None:
    chance = random.Random(0)
    found = [
        counter_wraps.total_cycles_from_periods(
            list(map(chance.randrange, counter_wraps.SYSTICK_PERIODS))
        )
        for _ in range(200)
    ]
    assert found.count(None) >= 196


@pytest.mark.parametrize("seconds", [19.0, 20.0, 22.0])
def test_32_bit_counter_wraps_are_found_by_the_clock(seconds: float) -> None:
    cycles = 20 * 480_000_000
    assert counter_wraps.total_cycles(cycles % (1 << 32), 1 << 32, seconds, 480e6) == cycles


@pytest.mark.parametrize("hertz", [32_768, 4_000_000, 168_000_000, 1_000_000_000])
def test_the_clock_is_measured_without_the_servers_delay(hertz: int) -> None:
    class Core:
        def busy_wait(self, cycles: int) -> tuple[int, float]:
            return cycles, cycles / hertz + 0.2

    assert timing.measure_clock(Core()) == pytest.approx(hertz, rel=0.005)


def test_only_the_boards_own_flash_is_taken_from_a_memory_map() -> None:
    """The map of an STM32F4 as OpenOCD's gdb_server.c writes it, with the bank `otp` last."""

    def bank(start: int, length: int, sector: int) -> str:
        return (
            f'<memory type="flash" start="{start:#010x}" length="{length:#x}">\n'
            f'<property name="blocksize">{sector:#x}</property>\n</memory>\n'
        )

    banks = ((0x800_0000, 0x10000, 0x4000), (0x801_0000, 0x10000, 0x10000))
    banks += ((0x802_0000, 0xE0000, 0x20000), (0x1FFF_7800, 0x200, 0x20))
    text = '<memory-map>\n<memory type="ram" start="0x00000000" length="0x08000000"/>\n'
    found = list_flash_sectors(text + "".join(bank(*each) for each in banks) + "</memory-map>", F4)
    assert [len(each) >> 10 for each in found] == [16] * 4 + [64] + [128] * 7
    assert (found[0].start, found[-1].stop) == (0x800_0000, 0x810_0000)


def test_ram_that_something_else_writes_to_is_not_borrowed() -> None:
    class Memory:
        reads = 0

        def read(self, address: int, size: int) -> bytes:
            self.reads += 1
            return bytes([self.reads if address > 0x2000_0000 else 0]) * size

    places = placement.ram_ranges(F4, 4096, placement.FreeRam(), "")
    assert places[0].stop == 0x2002_0000
    assert placement.find_idle_ram_range(Memory().read, places)[0].start == 0x2000_0000
    with pytest.raises(BoardUnavailable, match=r"DMA .* --ram-address"):
        placement.find_idle_ram_range(Memory().read, places[:1])
    with pytest.raises(WrongBoard, match="not within the board's RAM"):
        placement.ram_ranges(F4, 4096, placement.FreeRam(0x4002_3C00), "")


@pytest.mark.parametrize(
    ("text", "meant"),
    [
        ("3333", ("localhost", 3333)),
        (":2331", ("localhost", 2331)),
        ("[::1]:3333", ("::1", 3333)),
        ("tcp://bench-7.lab:1234", ("bench-7.lab", 1234)),
    ],
)
def test_server_address_uses_gdb_syntax(text: str, meant: tuple[str, int]) -> None:
    assert parse_host_and_port(text) == meant


@pytest.mark.parametrize(
    ("given", "said"),
    [
        ({"gdb": "localhost"}, "HOST:PORT"),
        ({"gdb": "localhost:70000"}, "HOST:PORT"),
        ({"gdb": "3333", "probe": True}, "cannot be combined"),
        ({"flash": True}, "--flash needs --probe or --gdb"),
        ({"probe": True, "ram_address": "top"}, "takes a number"),
        ({"probe": True, "flash_range": "0:1"}, "--flash-range needs --flash"),
        ({"probe": True, "flash": True, "flash_range": "0x2000:0x1000"}, "START:END"),
        ({"firmware": Path(__file__)}, "--firmware needs --probe or --gdb"),
        ({"probe": True, "firmware": Path(__file__)}, "neither an ELF file nor"),
    ],
)
def test_invalid_probe_options_are_explained(given: dict, said: str) -> None:
    unset = dict.fromkeys(("gdb", "probe", "probe_id", "probe_target", "flash", "ram_address"))
    with pytest.raises(UsageError, match=said):
        probe_connection(**(unset | given), timeout=1)


@pytest.mark.parametrize(("terminal", "said"), [(False, "add --yes"), (True, "not touched")])
def test_probe_run_needs_the_users_consent(
    terminal: bool, said: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Keyboard:
        isatty, readline = staticmethod(lambda: terminal), staticmethod(lambda: "\n")

    monkeypatch.setattr("sys.stdin", Keyboard)
    with pytest.raises(UsageError, match=said):
        confirm_board_use("It will be paused.", yes=False)


@pytest.mark.parametrize(
    ("name", "way"),
    [("arduino-uno", "--serial"), ("xiao-esp32c3", "--serial"), ("raspberry-pi-4", "--ssh")],
)
def test_board_unsupported_by_probes_gets_an_alternative(name: str, way: str) -> None:
    board = catalog.get(name)
    with pytest.raises(WrongBoard, match=way):
        check_target(board.capability_class(), board)


@pytest.mark.full_setup
def test_debug_server_tables_name_existing_boards_and_targets() -> None:
    from pyocd.target.builtin import BUILTIN_TARGETS

    boards = catalog.all_boards()
    assert set(servers.PYOCD_TARGETS) <= {board.mcu for board in boards}
    assert set(servers.PYOCD_TARGETS.values()) <= set(BUILTIN_TARGETS)
    assert set(servers.OPENOCD_SCRIPTS) <= {board.name for board in boards}


@pytest.mark.full_setup
def test_pyocd_skips_the_unlocking_sequence_of_a_pack() -> None:
    from pyocd.target.pack.pack_target import PackDebugSequenceDelegate
    from pyocd.utility.cmdline import convert_session_options

    given = [each[2:] for each in servers.pyocd_arguments(None, None) if each.startswith("-O")]
    delegate = SimpleNamespace(_session=SimpleNamespace(options=convert_session_options(given)))
    is_disabled = PackDebugSequenceDelegate._is_sequence_manually_disabled
    assert is_disabled(delegate, "DebugDeviceUnlock", "cm33")
    assert not is_disabled(delegate, "DebugPortSetup", "cm33")


def test_serial_number_cannot_inject_an_openocd_command() -> None:
    with pytest.raises(UsageError, match="serial number"):
        servers.openocd_arguments(["board.cfg"], "1; shutdown", flash=False)


@contextmanager
def stranger(says: bytes) -> Iterator[str]:
    with socket.create_server(("127.0.0.1", 0)) as server:

        def talk() -> None:
            with server.accept()[0] as client:
                client.sendall(says)
                while client.recv(4096):
                    pass

        thread = threading.Thread(target=talk)
        thread.start()
        yield f"127.0.0.1:{server.getsockname()[1]}"
        thread.join()


@pytest.mark.parametrize("says", [b"", b"Open On-Chip Debugger\r\n> "])
def test_port_without_a_gdb_server_is_reported(says: bytes) -> None:
    with stranger(says) as address:
        session = connect(ProbeSetup(address, timeout=0.2), F4)
        with pytest.raises(BoardUnavailable, match="does not answer as a GDB server"), session:
            pass


def test_missing_debug_server_is_named() -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        session = connect(ProbeSetup(f"127.0.0.1:{unused.getsockname()[1]}"), F4)
        with pytest.raises(BoardUnavailable, match=r"no debug server .* --probe"), session:
            pass
