"""A model's limits depend on the kind of its board, and a refusal says which boards allow more."""

from __future__ import annotations

import pytest

from tests.support.scheduler.facts import summary_of
from tinymlaas.contract.codes import Code, fields_of
from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.models.board_limits import find_board_limits
from tinymlaas.contract.text import format_bytes, format_count
from tinymlaas.targets import catalog

MIB = 1 << 20
LARGE_BOARDS = {
    *("banana-pi-f3", "beaglebone-black", "gpu", "host", "imx8m-mini-evk", "raspberry-pi-3"),
    *("raspberry-pi-4", "raspberry-pi-5", "raspberry-pi-zero-2", "visionfive-2", "x86-64"),
}


def refusal(board: str, file_bytes: int = 1, **work: int) -> str | None:
    limits = find_board_limits(catalog.get(board))
    try:
        limits.check_file(file_bytes)
        limits.check_work(summary_of(**work))
    except Rejection as error:
        (reason,) = error.reasons
        return reason
    return None


def test_only_linux_boards_the_host_and_gpus_take_large_models() -> None:
    names = [board.name for board in catalog.all_boards()]
    assert {"wasm", "icebreaker", "canmv-k230"} < set(names)
    assert {name for name in names if refusal(name, macs=6 * 10**9) is None} == LARGE_BOARDS


@pytest.mark.parametrize(
    ("board", "code", "name", "limit", "shown"),
    [
        ("rpi-pico", Code.NEEDS_LARGE_BOARD, "file_bytes", 64 * MIB, "64{} MiB"),
        ("rpi-pico", Code.NEEDS_LARGE_BOARD, "estimated_ram_bytes", 64 * MIB, "64{} MiB"),
        ("rpi-pico", Code.NEEDS_LARGE_BOARD, "macs", 5 * 10**9, "5{} billion"),
        ("host", Code.MODEL_TOO_LARGE, "file_bytes", 256 * MIB, "256{} MiB"),
        ("host", Code.MODEL_TOO_LARGE, "estimated_ram_bytes", 512 * MIB, "512{} MiB"),
        ("host", Code.MODEL_TOO_LARGE, "macs", 50 * 10**9, "50{} billion"),
    ],
)
def test_a_model_is_refused_just_past_each_limit(board, code, name, limit, shown) -> None:
    assert refusal(board, **{name: limit}) is None
    reason = refusal(board, **{name: limit + 1})
    assert code.matches(reason)
    assert fields_of(reason)["limit"] == shown.format("")
    assert shown.format(".1") in fields_of(reason)["size"]


def test_the_boards_that_a_refusal_names_take_the_model() -> None:
    reason = refusal("rpi-pico", macs=50 * 10**9)
    words = set(reason.replace(",", " ").split())
    named = words & {board.name for board in catalog.all_boards()}
    assert named == {"host", "gpu", "raspberry-pi-5"}
    assert named <= LARGE_BOARDS


def test_no_board_is_advised_if_another_limit_stops_it() -> None:
    reason = refusal("rpi-pico", estimated_ram_bytes=100 * MIB, macs=60 * 10**9)
    assert Code.MODEL_TOO_LARGE.matches(reason)


def test_amounts_are_written_in_readable_units() -> None:
    sizes = (1000, 1024, 102_146_227, 1 << 40)
    assert [*map(format_bytes, sizes)] == ["1,000 bytes", "1 KiB", "97.5 MiB", "1,024 GiB"]
    counts = (999_999, 2_500_000, 10_750_000_000)
    assert [*map(format_count, counts)] == ["999,999", "2.5 million", "10.8 billion"]
