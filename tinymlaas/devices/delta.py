"""Encodes a new image as a delta: its differences from the image that a device runs, or compressed.

The device reads them with `agent/delta.c`. The encoder is LZMA's range coder (7-zip's lzma
specification), without its first byte.
"""

from __future__ import annotations

import struct

CONTENT_FORMAT = 65042
"""The CoAP content format of a delta, from the range for experimental use."""

_TOP = 1 << 24  # when the range falls below this, a byte is written
_SHIFT = 5  # a probability moves 1/32 of the way towards each bit that is coded
_HALF = 1024  # a probability of one half


class _RangeEncoder:
    """An adaptive binary range encoder; each context holds the probability of a 0, in 2048ths."""

    def __init__(self, contexts: int) -> None:
        self.written = bytearray()
        self.chances = [_HALF] * contexts
        self._low = 0
        self._range = 0xFFFFFFFF
        # A carry may still change the last bytes, so they are not written yet. `_held` is the first
        # of them, all others are 0xFF, and `_pending` counts them all.
        self._held = 0
        self._pending = 1

    def encode_bit(self, context: int, bit: int) -> None:
        chance = self.chances[context]
        # Split the range by the probability, which has 11 bits. A 0 takes the lower part.
        bound = (self._range >> 11) * chance
        if bit:
            self._low += bound
            self._range -= bound
            self.chances[context] -= chance >> _SHIFT
        else:
            self._range = bound
            self.chances[context] += (2 * _HALF - chance) >> _SHIFT
        if self._range < _TOP:
            self._range <<= 8
            self._shift_out_byte()

    def encode_raw_bit(self, bit: int) -> None:
        bound = self._range >> 1
        if bit:
            self._low += bound
            self._range -= bound
        else:
            self._range = bound
        if self._range < _TOP:
            self._range <<= 8
            self._shift_out_byte()

    def _shift_out_byte(self) -> None:
        """Move the top byte out of `_low`, and write the bytes that no carry can change now."""
        if self._low < 0xFF000000 or self._low > 0xFFFFFFFF:
            carry = self._low >> 32
            for _ in range(self._pending):
                self.written.append((self._held + carry) & 0xFF)
                self._held = 0xFF
            self._pending = 0
            self._held = self._low >> 24 & 0xFF
        self._pending += 1
        self._low = (self._low & 0x00FFFFFF) << 8

    def finish(self) -> bytes:
        # Flush the held byte and the four bytes of `_low`.
        for _ in range(5):
            self._shift_out_byte()
        return bytes(self.written[1:])  # the first byte is always 0


def encode(old: bytes, new: bytes, version: int) -> bytes:
    """Return the delta from the image `old`, which has that `version`, to `new`."""
    # Contexts 0 to 7 code whether a byte differs, given whether the last three did. Context 8 codes
    # whether the difference is 1 or -1, and context 9 its sign. Any other difference takes eight
    # raw bits.
    coder = _RangeEncoder(10)
    history = 0
    for offset, byte in enumerate(new):
        difference = byte - (old[offset] if offset < len(old) else 0) & 0xFF
        differs = int(difference != 0)
        coder.encode_bit(history & 7, differs)
        history = history << 1 | differs
        if not differs:
            continue
        small = difference in (1, 0xFF)
        coder.encode_bit(8, int(small))
        if small:
            coder.encode_bit(9, int(difference == 0xFF))
        else:
            for shift in range(7, -1, -1):
                coder.encode_raw_bit(difference >> shift & 1)
    return struct.pack("<II", version, len(new)) + coder.finish()


def compress(image: bytes) -> bytes:
    """Compress a module image, for an agent that is built with ``TINYMLAAS_COMPRESSED_IMAGES``.

    The result is a delta whose base version is 0.
    """
    coder = _RangeEncoder(256)
    for byte in image:
        # The context of each bit is the higher bits of its byte, behind a leading 1.
        marked = byte | 256
        for shift in range(7, -1, -1):
            coder.encode_bit(marked >> shift + 1, marked >> shift & 1)
    return struct.pack("<II", 0, len(image)) + coder.finish()
