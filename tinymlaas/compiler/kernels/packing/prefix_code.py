"""Packs bytes as ``nn_unpack.h`` reads them: frequent ones in a Huffman code, others as they are.

A kernel lays out its weights as it likes, with biases and scales between them. So nothing here
knows a layout: weights are the runs of frequent bytes.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

Bytes = NDArray[np.uint8]
Counts = NDArray[np.int64]

READ_AHEAD = 3  # bytes that the reader may load beyond the last that it needs
_MAX_RUN_PAIRS = 255  # a run is counted in pairs of bytes, and each count is one byte
_MIN_RUN_PAIRS = 3  # coded pairs that are worth the two counts before them
_NARROWEST = 4  # bits: the smallest limit on the length of code words that is tried


@dataclass(frozen=True, eq=False)
class PrefixCode:
    """A complete canonical Huffman code: the code length of each of the 256 bytes, 0 for none."""

    lengths: Counts

    @property
    def width(self) -> int:
        """The length in bits of the longest Huffman code word."""
        return int(self.lengths.max())

    @property
    def table_bytes(self) -> int:
        """The bytes of RAM that the Huffman decoder needs for its lookup table."""
        # Two bytes for each pattern of `width` bits.
        return 2 << self.width

    def _sorted_symbols(self) -> Counts:
        """Return the bytes that have a code word, by its length and then by their value."""
        coded_symbols = np.flatnonzero(self.lengths)
        return coded_symbols[np.argsort(self.lengths[coded_symbols], kind="stable")]

    def to_bytes(self) -> Bytes:
        """Serialise the Huffman code in the format that the C decoder reads."""
        values = self._sorted_symbols()
        pairs = np.stack([self.lengths[values], values], axis=1)
        return np.concatenate([[self.width], pairs.ravel()]).astype(np.uint8)

    def packed_bytes(self, data: Bytes) -> int:
        """Return the bytes that the Huffman-coded `data` takes, including the stored
        code itself.
        """
        bits = 8 * len(self.to_bytes())
        ends = np.concatenate([[0], np.cumsum(self.lengths[data])])
        for start, coded, plain in _split_into_runs(self.lengths > 0, data):
            # Each run begins with two counts of 8 bits.
            bits += 16 + int(ends[start + coded] - ends[start]) + 8 * plain
        return -(-bits // 8)

    def pack(self, data: Bytes) -> Bytes:
        """Huffman-encode `data`, which must have an even number of bytes."""
        # Each code word is kept in the highest bits of a byte. Its unused low bits are dropped at
        # the end.
        values = self._sorted_symbols()
        words = np.zeros(256, np.uint8)
        # In a canonical code, each word begins where the range of the one before ends.
        spans = 256 >> self.lengths[values]
        words[values] = np.cumsum(spans) - spans
        fields = []
        widths = []
        for start, coded, plain in _split_into_runs(self.lengths > 0, data):
            coded_bytes, plain_bytes = np.split(data[start : start + coded + plain], [coded])
            fields += [
                np.array([coded // 2, plain // 2], np.uint8),
                words[coded_bytes],
                plain_bytes,
            ]
            widths += [np.full(2, 8), self.lengths[coded_bytes], np.full(plain, 8)]
        bits = np.unpackbits(np.concatenate(fields)[:, None], axis=1)
        return np.packbits(bits[np.arange(8) < np.concatenate(widths)[:, None]])


def build_optimal_code(data: Bytes, widest: int) -> PrefixCode:
    """Return the code with words of up to `widest` bits that makes `data` smallest."""
    counts = np.bincount(data, minlength=256)
    frequent = np.argsort(-counts, kind="stable")
    codes = []
    for width in range(_NARROWEST, widest + 1):
        # A much rarer byte is cheaper outside the code: its word would lengthen the others'.
        frequent_count = int((counts >= max(len(data) >> width + 3, 3)).sum())
        has_word = np.isin(
            np.arange(256), frequent[: min(max(frequent_count, 2), (1 << width) - 1)]
        )
        # Count only the bytes in coded runs, since the others are stored as they are.
        runs = [data[start : start + coded] for start, coded, _ in _split_into_runs(has_word, data)]
        used = np.bincount(np.concatenate(runs), minlength=256)
        lengths = np.zeros(256, np.int64)
        lengths[has_word] = _limited_code_lengths(used[has_word].tolist(), width)
        codes.append(PrefixCode(lengths))
    return min(codes, key=lambda code: code.packed_bytes(data))


def _limited_code_lengths(counts: Sequence[int], max_bits: int) -> Counts:
    """Return optimal Huffman code lengths of at most `max_bits`, by the package-merge algorithm.

    The algorithm is that of Larmore and Hirschberg.
    """
    leaves = sorted((count, (symbol,)) for symbol, count in enumerate(counts))
    items: list[tuple[int, tuple[int, ...]]] = [*leaves]
    for _ in range(max_bits - 1):
        pairs = zip(items[::2], items[1::2], strict=False)
        packages = [(a[0] + b[0], a[1] + b[1]) for a, b in pairs]
        items = sorted([*leaves, *packages], key=lambda item: item[0])
    return np.bincount(
        [symbol for _, symbols in items[: 2 * len(counts) - 2] for symbol in symbols]
    )


def _split_into_runs(has_word: NDArray[np.bool_], data: Bytes) -> Iterator[tuple[int, int, int]]:
    """Split `data` into runs for packing: yield each start, Huffman-coded length and literal
    length.
    """
    # Positions count pairs of bytes from here on. `spans` are the long stretches of codable pairs.
    codable = has_word[data[::2]] & has_word[data[1::2]]
    edges = np.flatnonzero(np.diff(codable, prepend=False, append=False)).reshape(-1, 2)
    spans = [(int(a), int(b)) for a, b in edges[edges[:, 1] - edges[:, 0] >= _MIN_RUN_PAIRS]]
    starts = [*(start for start, _ in spans), len(codable)]
    # A stretch is coded up to `middle`, and literal up to `end`. Each count must fit a byte.
    for (position, middle), end in zip([(0, 0), *spans], starts, strict=True):
        while position < end:
            coded = min(max(middle - position, 0), _MAX_RUN_PAIRS)
            plain = min(end - position - coded, _MAX_RUN_PAIRS) if position + coded >= middle else 0
            yield 2 * position, 2 * coded, 2 * plain
            position += coded + plain  # noqa: PLW2901
