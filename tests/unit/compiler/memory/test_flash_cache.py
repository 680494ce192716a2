"""Weights that outgrow the cache of a serial flash get long tiles, in RAM that is free."""

import pytest

from tests.unit.compiler.memory.scratch_builds import built
from tinymlaas.scheduler.rules.board_options import board_options
from tinymlaas.targets import catalog

_QUAD_BYTES = 4 * 2 * 9 * 32  # four windows of int16


def count_tile_pixels(side=12, ram=1 << 20, cache="4k", **options):
    module = built(side, ram, depth=32, **{"flash-cache": cache}, **options)
    return 4 * (module.module.codes[0].scratch_bytes // _QUAD_BYTES), module.arena_bytes


@pytest.mark.parametrize(
    ("board", "cache"),
    [
        ("rpi-pico2", "16k"),
        ("teensy41", "32k"),
        ("esp32-s3-devkitc-1", "32k"),
        ("ESP32-P4NRW32", "128k"),
        ("nucleo-h743zi", None),  # its flash is fast
        ("hifive1-revb", None),  # without a cache, each quad reads the weights anyway
    ],
)
def test_the_board_names_the_cache_of_a_slow_flash(board, cache):
    assert board_options(catalog.get(board), {}).get("flash-cache") == cache
    assert "flash-cache" not in board_options(catalog.get(board), {"flash-cache": "ample"})


def test_only_weights_beyond_the_cache_get_long_tiles():
    assert count_tile_pixels(cache="8k") == count_tile_pixels(cache="ample")
    assert count_tile_pixels(cache="ample")[0] <= 4
    assert count_tile_pixels()[0] == 72  # two tiles of equal length
    assert count_tile_pixels(weights="ram")[0] <= 4
    assert count_tile_pixels(objective="flash")[0] <= 4


def test_long_tiles_take_a_quarter_of_the_free_ram():
    _, least = count_tile_pixels(cache="ample")
    for limited in ({"ram": 64_000}, {"max-ram": "64000"}):
        pixels, arena = count_tile_pixels(**limited)
        assert pixels >= 16
        assert arena <= least + (64_000 - least) // 4
    assert count_tile_pixels(ram=least + 1100)[1] <= least
