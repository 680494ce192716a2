"""Describes the matrix product at the core of convolutions, dense layers and recurrent layers.

A *tile* is the rows and columns of the result whose sums stay in registers. The weights are packed
in *panels*, each of which has the columns of one tile for all taps.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import prod

from tinymlaas.compiler.kernels.common.code import Snippet
from tinymlaas.compiler.kernels.common.vectors import SimdSet
from tinymlaas.compiler.kernels.simd_float.functions import render_function
from tinymlaas.compiler.layers.float32 import UNBOUNDED, Bounds

Loop = tuple[int, int]  # a count, and a stride in floats

_MIN_BUSY_SUMS = 8  # two multipliers with a latency of four cycles wait if there are fewer sums
# The cost of a load, in multiply-adds. Weights often come from the second-level cache.
_INPUT_COST = 0.3
_WEIGHTS_COST = 0.6
_MAX_TILE_VECTORS = 8
_MAX_ROW_POINTERS = 8  # that fit the integer registers


@dataclass(frozen=True)
class Tile:
    """The `rows` and `columns` of a tile. The columns fill whole vectors."""

    rows: int
    columns: int


@dataclass(frozen=True)
class Product:
    """The parameters of ``product.c.j2``.

    Attributes:
        tile: The size of a tile.
        rows: One or two nested loops over the rows of the input.
        taps: The nested loops over the terms of a sum, within a row of the input.
        columns: The columns of the result.
        result_step: The floats from one row of the result to the next.
        has_bias: Whether a number for each column is added to the sums.
        has_residual: Whether a matrix that is laid out like the result is added too.
        bounds: The smallest and the largest result.
        prefetch_bytes: How much of the next panel is fetched into the cache with each tap.
    """

    tile: Tile
    rows: tuple[Loop, ...]
    taps: tuple[Loop, ...]
    columns: int
    result_step: int
    has_bias: bool = False
    has_residual: bool = False
    bounds: Bounds = UNBOUNDED
    prefetch_bytes: int = 0

    @property
    def depth(self) -> int:
        """The number of terms in each sum."""
        return prod(count for count, _ in self.taps)

    @property
    def has_even_rows(self) -> bool:
        """Whether the input's rows are equally far apart within every tile."""
        return len(self.rows) == 1 or self.rows[1][0] % self.tile.rows == 0

    def render(self, vectors: SimdSet) -> Snippet:
        """Return the C function."""
        stem = f"product_{self.tile.rows}x{self.tile.columns}"
        return render_function("simd_float/product.c.j2", stem, vectors, product=self)


def choose_tile(vectors: SimdSet, rows: int, columns: int, *, line: int = 0) -> Tile:
    """Return the fastest tile for a result of `rows` by `columns`.

    If the input's rows are the pixels of an image, `line` is the width of that image.
    """
    tiles = list_tiles(vectors, rows, line=line)
    return min(tiles, key=lambda tile: estimate_tap_cost(vectors, tile, rows, columns))


def list_tiles(vectors: SimdSet, rows: int, *, line: int = 0) -> list[Tile]:
    """Return the tiles of up to `rows` rows whose sums and weights fit the registers."""
    max_sums = vectors.max_sums
    return [
        Tile(tile_rows, count * vectors.lanes)
        for tile_rows in range(1, min(rows, max_sums) + 1)
        if tile_rows <= _MAX_ROW_POINTERS or line % tile_rows == 0
        for count in range(1, min(max_sums // tile_rows, _MAX_TILE_VECTORS) + 1)
        if tile_rows == 1 or (tile_rows + 1) * count <= vectors.registers
    ]


def estimate_tap_cost(vectors: SimdSet, tile: Tile, rows: int, columns: int) -> float:
    """Estimate the time for one term of all sums, in multiply-adds of vectors."""

    def estimate_tile(width: int) -> float:
        count = -(-width // vectors.lanes)
        loads = _INPUT_COST * tile.rows + _WEIGHTS_COST * count
        return max(tile.rows * count, _MIN_BUSY_SUMS) + loads

    panels, rest = divmod(columns, tile.columns)
    line_cost = panels * estimate_tile(tile.columns) + (estimate_tile(rest) if rest else 0)
    return -(-rows // tile.rows) * line_cost
