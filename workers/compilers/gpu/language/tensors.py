"""Reads and writes the tensors of a GPU kernel, which lie in its two arrays of words."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.workers.compilers.gpu.language.expressions import (
    FLOAT,
    INT,
    MAX_INT32,
    MIN_INT32,
    VECTOR,
    VECTOR_BYTES,
    VECTOR_WORDS,
    WORD_BYTES,
    Condition,
    Expr,
    Index,
    as_expr,
    call,
    select,
    to_float,
)
from tinymlaas.workers.compilers.gpu.language.kernel import GpuKernel

MEMORY = "memory"
CONSTANTS = "constants"


def count_words(size_in_bytes: int) -> int:
    """Return the words that so many bytes take. Every tensor is made of whole vectors."""
    return -(-size_in_bytes // VECTOR_BYTES) * VECTOR_WORDS


def are_aligned_neighbours(indices: Sequence[Expr]) -> bool:
    """Return whether `indices` are known to be four in a row, from a multiple of four."""
    first = indices[0]
    is_aligned = first.multiple % VECTOR_WORDS == 0 and first.addend % VECTOR_WORDS == 0
    neighbours = [str(first + lane) for lane in range(VECTOR_WORDS)]
    return is_aligned and list(map(str, indices)) == neighbours


@dataclass(frozen=True, eq=False)
class GpuTensor:
    """A tensor from word `start` of `array`. Elements under 32 bits are packed into words.

    A kernel must not read what another of its threads writes.
    """

    kernel: GpuKernel
    array: str
    start: int
    dtype: np.dtype[Any]

    @property
    def is_packed(self) -> bool:
        """Whether a word holds four elements."""
        return self.dtype.itemsize == 1

    def __getitem__(self, index: Index) -> Expr:
        return self.read(index)

    def read(self, index: Index, guard: Condition = None, otherwise: int = 0) -> Expr:
        """Return an element as an int32 or a float32; an int64 saturates.

        If the condition `guard` does not hold, the index may be any, and the result is `otherwise`.
        """
        k = self.kernel
        index = k.let(index)
        bits = 8 * self.dtype.itemsize
        if bits == 64:
            low, high = (self.read_word(index * 2 + half, guard) for half in (0, 1))
            return k.let(
                select(high.equals(low >> 31), low, select(high < 0, MIN_INT32, MAX_INT32))
            )
        if bits == 32:
            word = self.read_word(index, guard, otherwise)
            return call("as_float", word, result_type=FLOAT) if self.dtype.kind == "f" else word
        word = self.read_word(index // (32 // bits), guard)
        lowest_bit = index % (32 // bits) * bits
        if self.dtype.kind == "i":  # moving the element to the top and back extends its sign
            element = (word << -1 * lowest_bit + (32 - bits)) >> 32 - bits
        else:
            element = (word >> lowest_bit) & (1 << bits) - 1
        return k.let(select(guard, element, otherwise) if otherwise else element)

    def read_int64_as_float(self, index: Expr) -> Expr:
        """Return an element of an int64 tensor as a float, however large it is."""
        low, high = (self.read_word(index * 2 + half) for half in (0, 1))
        # As a signed number, the lower word is too small by 2^32 if its top bit is set.
        return (to_float(high) - to_float(low >> 31)) * float(1 << 32) + to_float(low)

    def read_word(self, index: Expr, guard: Condition = None, otherwise: int = 0) -> Expr:
        """Return a word of the tensor, from a load of four if the index is known to allow that."""
        k = self.kernel
        position = k.let(index) + self.start
        if position.is_number and position.addend < 0:  # WGSL refuses it even behind a guard
            return as_expr(otherwise)
        if position.multiple % VECTOR_WORDS or position.is_number:
            return k.let(select(guard, Expr(f"{self.array}[{position}]", INT), otherwise))
        first, lane = position.align(VECTOR_WORDS)
        vector = call(f"load_{self.array}", first, result_type=VECTOR)
        vector = k.let(select(guard, vector, call("splat", otherwise, result_type=VECTOR)))
        return Expr(f"{vector}.{'xyzw'[lane]}", INT)

    def write(self, indices: Sequence[Expr], values: Sequence[Expr]) -> None:
        """Store elements. Those of a packed tensor must be `are_aligned_neighbours`."""
        k = self.kernel
        words = [call("as_int", x, result_type=INT) if x.type == FLOAT else x for x in values]
        if self.is_packed:
            assert are_aligned_neighbours(indices)  # noqa: S101 - or two threads share a word
            k.add(f"{MEMORY}[{indices[0] // WORD_BYTES + self.start}] = {pack_elements(words)}")
        elif are_aligned_neighbours(indices):
            k.add(str(call(f"store_{MEMORY}", indices[0] + self.start, *words)))
        else:
            for index, word in zip(indices, words, strict=True):
                k.add(f"{MEMORY}[{index + self.start}] = {word}")


def pack_elements(elements: Sequence[Expr]) -> Expr:
    """Return the word that holds these one, two or four integers, the first in its lowest bits."""
    if len(elements) == 1:
        return elements[0]
    bits = 32 // len(elements)
    mask = (1 << bits) - 1
    word = elements[0] & mask
    for position, element in enumerate(elements[1:], 1):
        word |= (element & mask) << position * bits
    return word


def constant(k: GpuKernel, array: Array) -> GpuTensor:
    """Store `array` among the module's constants, and return it as a tensor."""
    return GpuTensor(k, CONSTANTS, k.constants.add(array), array.dtype)
