"""The commands that results advise for the agent work as they are printed, for the right chip."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

import pytest

from tests.integration.scheduler.services import dense
from tests.support.cli.runner import Cli, Ran
from tinymlaas.client.fleet.covered_journal import warn_of_covered_journal
from tinymlaas.contract.errors import UsageError
from tinymlaas.devices import flash_layout
from tinymlaas.module.archive import read_archive
from tinymlaas.module.updatable import count_min_image_bytes
from tinymlaas.targets import catalog

PICO_FLASH = range(0x1000_0000, 0x1020_0000)  # RP2040 datasheet, 2.2; the Pico has 2 MiB
NO_UPDATE = "no update can be installed"
slow = pytest.mark.slow


def compile_updatable(cli: Cli, board: str, inputs: int = 16, classes: int = 4) -> Ran:
    model = dense(cli.home, classes, inputs)
    options = ("--name", "net", "--compiler", "native", "--first", "--updatable", "-o", "my out")
    compiled = cli("compile", model, "--board", board, *options)
    assert compiled.status == 0, compiled.err
    return compiled


def run_advice(cli: Cli, text: str) -> Ran:
    (command,) = re.findall(r"tinymlaas (agent .*)", text)
    ran = cli(*shlex.split(command, comments=True))
    assert ran.status == 0, ran.err
    return ran


def read_port_number(folder: Path, name: str) -> int:
    (number,) = re.findall(rf"#define {name} .*?(0x[0-9a-f]+)", (folder / "port.c").read_text())
    return int(number, 16)


def is_laid_out_for_pico(folder: Path) -> bool:
    (origin,) = re.findall(r"ORIGIN = (\w+)", (folder / "tinymlaas_flash.ld").read_text())
    addresses = (read_port_number(folder, "SLOT_0"), read_port_number(folder, "JOURNAL"))
    return all(address in PICO_FLASH for address in (*addresses, int(origin, 16)))


def test_advised_agent_has_the_flash_of_the_modules_board(cli: Cli) -> None:
    compiled = compile_updatable(cli, "rpi-pico")
    written = run_advice(cli, compiled.out)
    assert is_laid_out_for_pico(cli.home / "agent")
    assert NO_UPDATE not in compiled.err + written.err

    without_board = cli("agent", "other", "--for", "my out/net-rpi-pico.zip")
    assert "assumed the board rpi-pico" in without_board.err
    assert is_laid_out_for_pico(cli.home / "other")


@slow
def test_advised_agent_has_the_flash_of_a_users_own_profile(cli: Cli) -> None:
    profile = catalog.find("rpi-pico").to_toml().replace('"rpi-pico"', '"pump"')
    (cli.home / "pump.toml").write_text(profile.replace('"2 MiB"', '"1 MiB"'))
    run_advice(cli, compile_updatable(cli, "pump.toml").out)
    assert read_port_number(cli.home / "agent", "SLOT_0") == PICO_FLASH.start + (512 << 10)


@slow
def test_advised_agent_for_an_esp32_is_a_component(cli: Cli) -> None:
    run_advice(cli, compile_updatable(cli, "xiao-esp32c3").out)
    assert (cli.home / "components" / "tinymlaas" / "library.properties").exists()


@slow
def test_weights_that_fit_no_slot_are_reported_by_compile_and_agent(cli: Cli) -> None:
    compiled = compile_updatable(cli, "microbit", inputs=512, classes=40)
    written = run_advice(cli, compiled.out)
    module = cli.home / "my out" / "net-microbit.zip"
    assert cli("image", module, "--version", "5", "-o", "5.tmi").status == 0

    min_bytes = count_min_image_bytes(read_archive(module.read_bytes()))
    slot_bytes = read_port_number(cli.home / "agent", "SLOT_BYTES")
    assert slot_bytes < min_bytes == (cli.home / "5.tmi").stat().st_size
    for messages in (compiled.err, written.out + written.err):
        assert NO_UPDATE in messages
        assert f"{min_bytes:,}" in messages


def test_advice_on_a_covered_journal_puts_it_behind_the_firmware(cli: Cli) -> None:
    (warning,) = warn_of_covered_journal(bytes(range(256)) * 1024, ["nucleo-f446re"])
    run_advice(cli, warning)
    regions = (cli.home / "agent" / "tinymlaas_flash.ld").read_text()
    ((origin, length),) = re.findall(r"ORIGIN = (\w+), LENGTH = (\w+)", regions)
    assert int(origin, 16) + int(length, 16) <= read_port_number(cli.home / "agent", "JOURNAL")


def test_agent_without_a_board_says_that_its_addresses_are_examples(cli: Cli) -> None:
    ran = cli("agent", "agent", "--bin-safe")
    assert "only examples, and --bin-safe has no effect" in " ".join(ran.err.split())


def test_boards_that_a_module_cannot_tell_apart_have_the_same_layout() -> None:
    layouts = {}
    for name in catalog.builtin_board_names():
        board = catalog.get(name)
        try:
            layout = flash_layout.layout_for_board(board), board.flash.ecc
        except UsageError:
            layout = None
        assert layouts.setdefault(board.capability_class(), layout) == layout, name
