"""Writes the GPU kernel of a matrix product, which convolutions and dense layers are too.

Each thread holds a tile of sums in registers, and loads its operands through the cache. Where the
result is too small to keep a GPU busy, several threads take parts of the same sums, and add them
up through a shared array. `tiles` chooses the sizes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import gcd

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.workers.compilers.gpu.kernels.epilogue import Epilogue
from tinymlaas.workers.compilers.gpu.kernels.tiles import ProductShape, Tiling, choose_tiling
from tinymlaas.workers.compilers.gpu.language.expressions import (
    VECTOR_WORDS,
    Condition,
    Expr,
    all_of,
    is_below,
    keep_below,
)
from tinymlaas.workers.compilers.gpu.language.kernel import BLOCK, THREAD, GpuKernel
from tinymlaas.workers.compilers.gpu.language.tensors import constant

Reader = Callable[[Expr, Expr, Expr, Expr, Condition], Expr]
"""Takes a batch, a row or column, a tap, a word, and a condition; returns that word of an operand.

If the condition does not hold, it returns a word that adds nothing.
"""
Finisher = Callable[[Expr], Expr]
"""Turns a sum into an element of the result."""

_UNROLLED_SHARERS = 32


@dataclass(frozen=True, kw_only=True)
class Product:
    """A matrix product.

    Attributes:
        shape: Its sizes.
        left: Reads the operand that has the rows.
        right: Reads the other one; or its constant words, as [batches, columns, taps, depth].
        zero: The empty sum, which also gives the type of sums.
        multiply_add: Adds the product of its first two arguments to the third.
        locate: Returns the index of the element at a batch, row and column.
        load_finisher: Loads what that element needs besides its sum, such as its bias.
    """

    shape: ProductShape
    left: Reader
    right: Reader | Array
    zero: int | float
    multiply_add: Callable[[Expr, Expr, Expr], Expr]
    locate: Callable[[Expr, Expr, Expr], Expr]
    load_finisher: Callable[[Expr, Expr, Expr], Finisher]


@dataclass(frozen=True)
class _Line:
    """A row or column. One beyond the result repeats an earlier one, and is not stored."""

    index: Expr
    exists: Condition


@dataclass(frozen=True)
class _Store:
    """The neighbouring elements that a thread stores at once."""

    indices: list[Expr]
    finishers: list[Finisher]
    guard: Condition


def write_product(k: GpuKernel, product: Product, epilogue: Epilogue) -> None:
    """Write the kernel of `product`."""
    _ProductWriter(k, product, epilogue, choose_tiling(product.shape)).write()


def arrange_weights(weights: Array, tiling: Tiling) -> Array:
    """Order words [batches, columns, taps, depth] so that neighbouring threads read neighbours."""
    shape = tiling.shape
    columns = tiling.column_blocks * tiling.block_columns
    depth = tiling.chunk_turns * tiling.chunk_threads * shape.chunk_words
    padding = ((0, 0), (0, columns - shape.columns), (0, 0), (0, depth - shape.depth))
    axes = {
        "block": shape.batches * tiling.column_blocks,
        "column_thread": tiling.column_threads,
        "column": tiling.columns,
        "tap_turn": tiling.tap_turns,
        "tap_thread": tiling.tap_threads,
        "chunk_turn": tiling.chunk_turns,
        "chunk_thread": tiling.chunk_threads,
        "word": shape.chunk_words,
    }
    order = "block tap_turn chunk_turn tap_thread chunk_thread column_thread column word"
    by_turn = np.pad(weights, padding).reshape(*axes.values())
    by_turn = by_turn.transpose([list(axes).index(name) for name in order.split()])
    # Each of a thread's loads in a turn lies beside the same load of the other threads.
    loads, load_words = _count_weight_loads(tiling)
    threads = tiling.sharers * tiling.column_threads
    return by_turn.reshape(-1, threads, loads, load_words).swapaxes(1, 2)


def _count_weight_loads(tiling: Tiling) -> tuple[int, int]:
    """Return how many loads of weights a thread makes in a turn, and the words of each."""
    words = tiling.columns * tiling.shape.chunk_words
    load_words = 1 if words % VECTOR_WORDS else VECTOR_WORDS
    return words // load_words, load_words


class _ProductWriter:
    def __init__(self, k: GpuKernel, product: Product, epilogue: Epilogue, tiling: Tiling) -> None:
        self._kernel = k
        self._product = product
        self._epilogue = epilogue
        self._tiling = tiling
        k.blocks = tiling.blocks
        k.threads = tiling.threads
        self._batch, self._column_block, self._row_block = k.unravel_index(
            BLOCK, (product.shape.batches, tiling.column_blocks, tiling.row_blocks)
        )
        self._row_thread, self._sharer, self._column_thread = k.unravel_index(
            THREAD, (tiling.row_threads, tiling.sharers, tiling.column_threads)
        )

    def write(self) -> None:
        tiling = self._tiling
        rows = self._list_rows(self._row_thread, tiling.rows)
        columns = self._list_columns(self._column_thread, tiling.columns)
        if tiling.sharers > 1:
            self._write_shared_sums(rows, columns)
            return
        lanes = self._count_lanes(wants_vectors=True)
        starts = range(0, tiling.columns, lanes)
        stores = [
            [self._prepare_store(row, columns[start : start + lanes]) for start in starts]
            for row in rows
        ]
        for row_stores, row_sums in zip(stores, self._accumulate(rows, columns), strict=True):
            for store, start in zip(row_stores, starts, strict=True):
                self._finish(store, row_sums[start : start + lanes])

    def _count_lanes(self, *, wants_vectors: bool) -> int:
        can_have_vectors = (
            self._epilogue.allows_vectors and self._tiling.columns % VECTOR_WORDS == 0
        )
        has_vectors = self._epilogue.needs_vectors or (wants_vectors and can_have_vectors)
        return VECTOR_WORDS if has_vectors else 1

    def _list_rows(self, part: Expr, count: int) -> list[_Line]:
        tiling = self._tiling
        first = self._row_block * tiling.block_rows + part * count
        end = tiling.row_blocks * tiling.block_rows
        return self._list_lines(first, count, tiling.shape.rows, end)

    def _list_columns(self, part: Expr, count: int) -> list[_Line]:
        tiling = self._tiling
        first = self._column_block * tiling.block_columns + part * count
        end = tiling.column_blocks * tiling.block_columns
        return self._list_lines(first, count, tiling.shape.columns, end)

    def _list_lines(self, first: Expr, count: int, size: int, end: int) -> list[_Line]:
        """Return `count` lines from `first` on, which lie below `end`; only `size` lines exist."""
        k = self._kernel
        first = k.let(first)
        if end == size:
            return [_Line(first + step, None) for step in range(count)]
        unit = gcd(count, size)  # so many lines exist together, and stay known as neighbours
        lines = []
        for start in range(0, count, unit):
            index = k.let(keep_below((first + start) // unit, size // unit, end)) * unit
            lines += [_Line(index + step, first + start < size) for step in range(unit)]
        return lines

    def _prepare_store(
        self, row: _Line, columns: Sequence[_Line], guard: Condition = None
    ) -> _Store:
        """Load what finishing needs, so that these loads overlap with those of the sums."""
        product = self._product
        places = [(self._batch, row.index, column.index) for column in columns]
        indices = [self._kernel.let(product.locate(*place)) for place in places]
        finishers = [product.load_finisher(*place) for place in places]
        for index in indices:
            self._epilogue.prefetch(index)
        return _Store(indices, finishers, all_of(guard, row.exists, columns[0].exists))

    def _finish(self, store: _Store, sums: Sequence[Expr]) -> None:
        elements = [finish(total) for finish, total in zip(store.finishers, sums, strict=True)]
        self._epilogue.write(store.indices, elements, store.guard)

    def _accumulate(self, rows: Sequence[_Line], columns: Sequence[_Line]) -> list[list[Expr]]:
        """Add up this thread's terms; return its sums by row and column."""
        k = self._kernel
        product = self._product
        tiling = self._tiling
        shape = tiling.shape
        tap_thread, chunk_thread = k.unravel_index(
            self._sharer, (tiling.tap_threads, tiling.chunk_threads)
        )
        sums = [[k.declare(product.zero) for _ in columns] for _ in rows]
        unrolled_taps = max(tiling.unrolled_turns // tiling.chunk_turns, 1)
        with (
            k.loop(tiling.tap_turns, unrolled_taps) as tap_turn,
            k.loop(tiling.chunk_turns, tiling.unrolled_turns) as chunk_turn,
        ):
            tap = k.let(tap_turn * tiling.tap_threads + tap_thread)
            chunk = k.let(chunk_turn * tiling.chunk_threads + chunk_thread)
            guard = is_below(chunk, shape.chunks, tiling.chunk_turns * tiling.chunk_threads)
            words = [chunk * shape.chunk_words + word for word in range(shape.chunk_words)]

            def read_lines(read: Reader, lines: Sequence[_Line]) -> list[list[Expr]]:
                return [
                    [k.let(read(self._batch, line.index, tap, word, guard)) for word in words]
                    for line in lines
                ]

            if callable(product.right):
                right_words = read_lines(product.right, columns)
            else:
                turn = tap_turn * tiling.chunk_turns + chunk_turn
                right_words = self._read_weights(product.right, turn)
            left_words = read_lines(product.left, rows)
            for word in range(shape.chunk_words):
                for row_sums, left in zip(sums, left_words, strict=True):
                    for total, right in zip(row_sums, right_words, strict=True):
                        k.assign(total, product.multiply_add(left[word], right[word], total))
        return sums

    def _read_weights(self, weights: Array, turn: Expr) -> list[list[Expr]]:
        """Return this thread's words for a turn, by column, from what `arrange_weights` gives."""
        k = self._kernel
        tiling = self._tiling
        tensor = constant(k, arrange_weights(weights, tiling))
        loads, load_words = _count_weight_loads(tiling)
        threads = tiling.sharers * tiling.column_threads
        block = self._batch * tiling.column_blocks + self._column_block
        first_load = (block * (tiling.tap_turns * tiling.chunk_turns) + turn) * loads
        thread = self._sharer * tiling.column_threads + self._column_thread
        words = [
            k.let(tensor[((first_load + load) * threads + thread) * load_words + word])
            for load in range(loads)
            for word in range(load_words)
        ]
        chunk_words = tiling.shape.chunk_words
        return [words[start : start + chunk_words] for start in range(0, len(words), chunk_words)]

    def _write_shared_sums(self, rows: Sequence[_Line], columns: Sequence[_Line]) -> None:
        """Have the threads put their parts of the sums into a shared array, and finish them."""
        k = self._kernel
        tiling = self._tiling
        outputs = tiling.block_rows * tiling.block_columns
        lanes = self._count_lanes(wants_vectors=outputs >= VECTOR_WORDS * tiling.threads)
        items = outputs // lanes
        stores = []
        for first_item in range(0, items, tiling.threads):
            end = first_item + tiling.threads
            item = k.let(keep_below(THREAD + first_item, items, end))
            row, part = k.unravel_index(item, (tiling.block_rows, tiling.block_columns // lanes))
            has_item = is_below(THREAD + first_item, items, end)
            (line,) = self._list_rows(row, 1)
            store = self._prepare_store(line, self._list_columns(part, lanes), has_item)
            stores.append((item * lanes, has_item, store))

        sums = self._accumulate(rows, columns)
        parts = k.share(sums[0][0].type, tiling.sharers * outputs)

        def locate_part(sharer: Expr, output: Expr) -> Expr:
            # Rotating each sharer's row spreads neighbouring threads over the memory's banks.
            return sharer * outputs + (output + sharer) % outputs

        first_row = self._row_thread * tiling.rows
        corner = k.let(first_row * tiling.block_columns + self._column_thread * tiling.columns)
        for row_number, row_sums in enumerate(sums):
            for column_number, total in enumerate(row_sums):
                output = corner + row_number * tiling.block_columns + column_number
                parts[locate_part(self._sharer, output)] = total
        k.barrier()
        for first_output, has_item, store in stores:
            with k.branch(has_item):
                totals = [k.declare(self._product.zero) for _ in range(lanes)]
                with k.loop(tiling.sharers, _UNROLLED_SHARERS) as sharer:
                    for lane, total in enumerate(totals):
                        k.assign(total, total + parts[locate_part(sharer, first_output + lane)])
                self._finish(store, totals)
