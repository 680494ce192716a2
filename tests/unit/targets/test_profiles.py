"""The boards shipped: sound, enough of them, and what the service stands on."""

from __future__ import annotations

from collections.abc import Iterable

import pytest

from tinymlaas.contract.device import Core, DeviceProfile, MemoryKind
from tinymlaas.contract.errors import InvalidBoard, UnknownBoard
from tinymlaas.module.verify import machines
from tinymlaas.module.verify.simulators import mspdebug
from tinymlaas.targets import catalog
from tinymlaas.targets.check import check_file
from tinymlaas.targets.cores import non_custom_cores, record_of
from tinymlaas.targets.xtensa import rv32_stand_in_target

SIMULATED = {"mps2-an385", "mps2-an386", "mps2-an500", "mps2-an505", "mps3-an547"}
ALL = catalog.all_boards()
REAL = [
    board
    for board in ALL
    if board.name not in SIMULATED | {"host", "x86-64", "wasm", "gpu"}
    and not board.capability_class().vendor_chip
]


def named(boards: Iterable[DeviceProfile]) -> list[object]:
    return [pytest.param(board, id=board.name) for board in boards]


@pytest.mark.parametrize("name", catalog.builtin_board_names())
def test_every_shipped_profile_is_valid(name: str) -> None:
    assert check_file(catalog.PROFILES / f"{name}.toml") == []


def test_profile_folder_holds_only_profiles() -> None:
    found = {path.name for path in catalog.PROFILES.iterdir()}
    assert found == {f"{name}.toml" for name in catalog.builtin_board_names()}


def test_there_are_real_boards_for_every_core() -> None:
    assert len(REAL) >= 22
    assert {board.core for board in REAL} == set(non_custom_cores()) - {
        Core.HOST,
        Core.X86_64,
        Core.WASM32,
    }
    assert {"nucleo-l4r5zi", "microbit"} <= {board.name for board in REAL}
    assert SIMULATED | {"host"} <= set(catalog.builtin_board_names())


@pytest.mark.parametrize("board", named(REAL))
def test_a_real_board_is_described_in_full(board: DeviceProfile) -> None:
    assert board.clock_hz
    assert board.peripherals
    assert "gpio" in board.peripherals
    capability = board.capability_class()
    for kind in MemoryKind:
        assert bool(capability.capacity(kind)) != board.core.hosted


@pytest.mark.parametrize("board", named(ALL))
def test_profile_lists_have_no_duplicates(board: DeviceProfile) -> None:
    for values in (board.peripherals, board.rtoses):
        assert len(set(values)) == len(values)


@pytest.mark.parametrize("board", named(ALL))
def test_the_simulator_is_the_one_a_module_would_run_on(board: DeviceProfile) -> None:
    nearest = next(iter(machines.machines_for(board.capability_class())), None)
    hosted = {core: record_of(core).runner or "host" for core in Core if core.hosted}
    expected = {**hosted, Core.MSP430: mspdebug.MACHINE}.get(board.core, nearest and nearest.name)
    assert board.simulator == expected


@pytest.mark.parametrize("core", non_custom_cores())
def test_profile_simulators_match_the_machines_that_run_modules(core: Core) -> None:
    boards = [board for board in ALL if board.core is core]
    run_on = {
        machine.name
        for board in boards
        for target in (board.capability_class(), rv32_stand_in_target(board.capability_class()))
        for machine in machines.machines_for(target)
    }
    assert (
        set(record_of(core).machine_names) - {"host", record_of(core).runner, mspdebug.MACHINE}
        == run_on
    )


def test_the_reference_board_has_the_facts_of_its_datasheet() -> None:
    board = catalog.get("nucleo-l4r5zi")
    assert (board.core, board.fpu, board.dsp, board.clock_hz) == (
        Core.CORTEX_M4,
        "single",
        True,
        120_000_000,
    )
    capability = board.capability_class()
    assert capability.capacity(MemoryKind.FLASH) == 2 << 20
    assert capability.capacity(MemoryKind.RAM) == 640 << 10


def test_host_board_has_no_memory_limit() -> None:
    assert catalog.get("host").capability_class().capacity(MemoryKind.RAM) is None


def test_an_unknown_name_suggests_the_nearest() -> None:
    with pytest.raises(UnknownBoard) as error:
        catalog.get("nucleo-l4r5xi")
    assert len(error.value.reasons) == 1
    assert "did you mean nucleo-l4r5zi" in error.value.reasons[0]
    assert "tinymlaas boards" in error.value.reasons[0]


def test_a_misspelt_title_suggests_its_board_first() -> None:
    with pytest.raises(UnknownBoard, match="did you mean rpi-pico or"):
        catalog.get("raspbery-pico")


def test_dissimilar_board_name_gets_no_suggestion() -> None:
    with pytest.raises(UnknownBoard) as error:
        catalog.get("xxxxxxxxxxxxxxx")
    assert "did you mean" not in str(error.value)


def test_spaces_around_a_name_are_ignored() -> None:
    assert catalog.get("HOST ").name == "host"


@pytest.mark.parametrize("name", ["../profiles/host", "host.toml/", ""])
def test_board_name_is_never_treated_as_a_path(name: str) -> None:
    with pytest.raises(UnknownBoard):
        catalog.get(name)


def test_user_profile_file_is_accepted_as_a_board(tmp_path) -> None:
    path = tmp_path / "mine.toml"
    path.write_text((catalog.PROFILES / "rpi-pico.toml").read_text())
    assert catalog.get(str(path)) == catalog.get("rpi-pico")


def test_a_missing_file_is_an_unknown_board(tmp_path) -> None:
    with pytest.raises(UnknownBoard, match="No such file"):
        catalog.get(str(tmp_path / "none.toml"))


def test_invalid_profile_file_is_refused_with_all_reasons(tmp_path) -> None:
    path = tmp_path / "mine.toml"
    text = (catalog.PROFILES / "rpi-pico.toml").read_text()
    path.write_text(text.replace("133_000_000", "0").replace("https://", "http://"))
    with pytest.raises(InvalidBoard) as error:
        catalog.get(str(path))
    assert len(error.value.reasons) == 2
    assert all(reason.startswith(f"{path}:") for reason in error.value.reasons)


def test_a_shipped_profile_is_read_once() -> None:
    assert catalog.get("rpi-pico") is catalog.get("rpi-pico")
    catalog.builtin_board_names().clear()
    assert "rpi-pico" in catalog.builtin_board_names()
