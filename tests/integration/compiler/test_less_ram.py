"""Strips of rows and weights in RAM, linked and run on simulated cores."""

from __future__ import annotations

import pytest

from tests.integration.compiler.cores import shared, slow_but
from tests.integration.compiler.measuring import measure
from tests.support.compiler.memory.tall_networks import Network
from tests.support.pairwise import choose_count
from tinymlaas.workers.compilers.native import plugin as native

M4 = "nucleo-l4r5zi"
BOARDS = (
    "rpi-pico",
    M4,
    "mps3-an547",
    "esp32-c3-devkitm-1",
    "arduino-mega2560",
    "msp-exp430fr5994",
)
# Networks 5 and 10 are too large for their boards even so. The first six seeds have each board.
_SEEDS = (0, 1, 2, 3, 4, 11, *range(6, 10), *range(12, 18))


@pytest.mark.parametrize("seed", slow_but(0, _SEEDS[: choose_count(len(BOARDS), long=len(_SEEDS))]))
def test_row_strips_run_on_every_kind_of_core(seed, cache):
    data = Network(200 + seed).model.to_bytes()
    found = measure(native, data, BOARDS[seed % len(BOARDS)], cache, objective="ram")
    assert found.error == 0
    assert found.ram - found.arena <= 512, "a limit on RAM leaves that much for the stack"


@pytest.mark.slow
@pytest.mark.shared
@pytest.mark.parametrize(("model", "most"), [("ic_int8", 21_000), ("vww_int8", 30_000)])
def test_mlperf_tiny_in_the_least_ram(model, most, cache):
    usual = measure(native, shared(model), M4, cache)
    least = measure(native, shared(model), M4, cache, objective="ram")
    assert least.error == 0
    assert least.ram <= most < usual.ram
    assert least.instructions < 1.1 * usual.instructions
