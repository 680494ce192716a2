"""Chooses how the threads of a GPU share a matrix product, by a fixed estimate of its time."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from itertools import product
from math import fsum

from tinymlaas.workers.compilers.gpu.language.expressions import VECTOR_WORDS
from tinymlaas.workers.compilers.gpu.language.kernel import (
    MAX_BLOCKS,
    MAX_SHARED_WORDS,
    MAX_THREADS,
)

# The estimate is for NVIDIA's H100 and H200. Other GPUs get the same tiles.
_MULTIPROCESSORS = 132
_WARP_THREADS = 32
_WARP_SCHEDULERS = 4
_RESIDENT_WARPS = 24  # as many as have room for their registers, with tiles of a usual size
_LINE_WORDS = 32
_CYCLES = {
    "blocks": 100.0,
    "words in turn": 24.0,
    "loaded words": 0.76,
    "cache lines": 0.43,
    "fetched words": 0.03,
    "shared words": 2.4,
    "serial sums": 12.0,
    "outputs": 33.0,
}
"""The cycles for each unit of work, fitted to the times of 4,632 tilings on an H200.

Kinds of work overlap, so most cost less than they do alone.
"""


@dataclass(frozen=True, kw_only=True)
class ProductShape:
    """The sizes of `batches` matrix products, in each of which a sum has `taps` × `depth` terms.

    Attributes:
        batches: The number of products.
        rows: The rows of a result, which are a convolution's pixels.
        columns: Its columns, which are a convolution's channels.
        taps: The parts of a sum whose operands lie apart.
        depth: The words of each part.
        in_order: Whether one thread must add all terms of a sum, one by one.
        needs_vectors: Whether a thread must have a multiple of four columns.
    """

    batches: int
    rows: int
    columns: int
    taps: int
    depth: int
    in_order: bool = False
    needs_vectors: bool = False

    @property
    def chunk_words(self) -> int:
        """The words of a row that a thread takes at once."""
        if self.depth % VECTOR_WORDS == 0:
            return VECTOR_WORDS
        return self.depth if self.depth < 2 * VECTOR_WORDS else 1

    @property
    def chunks(self) -> int:
        """How many such chunks a tap has."""
        return self.depth // self.chunk_words


@dataclass(frozen=True, kw_only=True)
class Tiling:
    """How a block of threads computes a part of a product.

    Attributes:
        shape: The product.
        rows: The rows whose sums a thread holds in registers.
        columns: The same for columns.
        row_threads: The threads of a block that have different rows.
        column_threads: The same for columns.
        tap_threads: The threads that share a sum by taking different taps.
        chunk_threads: Those that share it by taking different chunks of a tap.
    """

    shape: ProductShape
    rows: int
    columns: int
    row_threads: int
    column_threads: int
    tap_threads: int
    chunk_threads: int

    @property
    def sharers(self) -> int:
        """How many threads share each sum."""
        return self.tap_threads * self.chunk_threads

    @property
    def threads(self) -> int:
        """The threads of a block."""
        return self.row_threads * self.column_threads * self.sharers

    @property
    def block_rows(self) -> int:
        """The rows that a block computes."""
        return self.rows * self.row_threads

    @property
    def block_columns(self) -> int:
        """The columns that a block computes."""
        return self.columns * self.column_threads

    @property
    def row_blocks(self) -> int:
        """The blocks that have different rows."""
        return -(-self.shape.rows // self.block_rows)

    @property
    def column_blocks(self) -> int:
        """The blocks that have different columns."""
        return -(-self.shape.columns // self.block_columns)

    @property
    def blocks(self) -> int:
        """The blocks of the kernel."""
        return self.shape.batches * self.row_blocks * self.column_blocks

    @property
    def tap_turns(self) -> int:
        """The taps that a thread takes."""
        return -(-self.shape.taps // self.tap_threads)

    @property
    def chunk_turns(self) -> int:
        """The chunks that a thread takes of each tap."""
        return -(-self.shape.chunks // self.chunk_threads)

    @property
    def products_per_turn(self) -> int:
        """The multiplications of a thread for each chunk."""
        return self.rows * self.columns * self.shape.chunk_words

    @property
    def unrolled_turns(self) -> int:
        """The turns whose code stands in a row, so that their loads overlap."""
        return max(1, min(16, 256 // self.products_per_turn))


def _list_sizes(limit: int, largest: int) -> list[int]:
    """Return the powers of two up to `largest`, as far as half of one is below `limit`."""
    return [1 << bits for bits in range(largest.bit_length()) if bits == 0 or 1 << bits - 1 < limit]


def _list_sharers(parts: int, largest: int) -> list[int]:
    """Return the numbers of threads among which `parts` can be divided with little left idle."""
    turns = (*range(1, 10), 12, 16, 24, 32, 64)
    counts = {-(-parts // count) for count in turns if parts % count == 0 or parts > 64}
    counts |= {size for size in _list_sizes(parts, largest) if size <= parts}
    return sorted(count for count in counts if count <= largest)


def list_tilings(shape: ProductShape) -> Iterator[Tiling]:
    """Yield the tilings of `shape` that every device can run."""
    max_sharers = 1 if shape.in_order else MAX_THREADS
    tap_counts = [count for count in range(1, max_sharers + 1) if shape.taps % count == 0]
    for rows, columns in product(_list_sizes(shape.rows, 8), _list_sizes(shape.columns, 8)):
        if shape.needs_vectors and columns % VECTOR_WORDS:
            continue
        for tap_threads, chunk_threads in product(
            tap_counts, _list_sharers(shape.chunks, max_sharers)
        ):
            sharers = tap_threads * chunk_threads
            max_threads = MAX_THREADS
            if sharers > 1:
                max_threads = min(max_threads, MAX_SHARED_WORDS // (rows * columns))
            for column_threads in _list_sizes(-(-shape.columns // columns), max_threads // sharers):
                room = max_threads // (sharers * column_threads)
                for row_threads in _list_sizes(-(-shape.rows // rows), room)[-3:]:
                    yield Tiling(
                        shape=shape,
                        rows=rows,
                        columns=columns,
                        row_threads=row_threads,
                        column_threads=column_threads,
                        tap_threads=tap_threads,
                        chunk_threads=chunk_threads,
                    )


def count_work(tiling: Tiling) -> dict[str, float]:
    """Return the work of the busiest multiprocessor, by the kinds that `_CYCLES` prices."""
    shape = tiling.shape
    blocks = -(-tiling.blocks // _MULTIPROCESSORS)
    warps = blocks * -(-tiling.threads // _WARP_THREADS)
    rounds = -(-warps // _WARP_SCHEDULERS)  # so many warps take turns to issue instructions
    waves = -(-warps // _RESIDENT_WARPS)
    turns = tiling.tap_turns * tiling.chunk_turns
    tile = tiling.rows * tiling.columns
    is_shared = tiling.sharers > 1
    finished_outputs = -(-tile // tiling.sharers)
    words = (tiling.rows + tiling.columns) * shape.chunk_words
    row_loads = tiling.rows * (1 if shape.chunk_words == VECTOR_WORDS else shape.chunk_words)
    # A load takes a cycle for each line of the cache that the threads of a warp touch.
    places = max(min(tiling.threads, _WARP_THREADS) // tiling.column_threads, 1)
    places_per_line = min(tiling.chunk_threads, -(-_LINE_WORDS // shape.chunk_words))
    # The taps of neighbouring pixels overlap, so a block fetches far fewer than all of them.
    fetched_lines = tiling.block_rows * shape.taps**0.5 + tiling.block_columns * shape.taps
    return {
        "blocks": blocks,
        "words in turn": turns * words,
        "loaded words": warps * turns * words,
        "cache lines": warps * turns * row_loads * -(-places // places_per_line),
        "fetched words": blocks * fetched_lines * shape.depth,
        "shared words": warps * tile * is_shared,
        "serial sums": waves * finished_outputs * tiling.sharers * is_shared,
        "outputs": rounds * finished_outputs,
    }


def estimate_cycles(tiling: Tiling) -> float:
    """Estimate the cycles of a kernel, without those that any launch takes."""
    return fsum(_CYCLES[kind] * amount for kind, amount in count_work(tiling).items())


@cache
def choose_tiling(shape: ProductShape) -> Tiling:
    """Return the tiling with the least estimate, among those that have few enough blocks."""
    return min(list_tilings(shape), key=lambda x: (x.blocks > MAX_BLOCKS, estimate_cycles(x)))
