"""Writes large constant arrays as string literals, which C compilers read much faster than numbers.

The form is standard C11, so the same text serves every compiler: a union of the bytes and the
values. The bytes are cut into short strings, because C promises only 4,095 characters in a string
or a line, and MSVC and IAR have limits of their own.
"""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

from tinymlaas.compiler.kernels.common.code import Constant

_MIN_LARGE_ARRAY_BYTES = 16 << 10  # smaller arrays are read quickly anyway, so they stay readable
_ROW_BYTES = 1000  # an escape has up to four characters, so a row fits a line
# Every byte is an escape, so no digit can follow and lengthen one, and no trigraph can arise.
# Each is padded with zeros to a word, which NumPy looks up faster than a string.
_ESCAPES = np.array([rb"\%o" % byte for byte in range(256)], "S4").view(np.uint32)

PREAMBLE = """\
/* Large arrays are given as little-endian bytes, in strings that have no room for a final zero. */
#if (defined(__BYTE_ORDER__) && __BYTE_ORDER__ != __ORDER_LITTLE_ENDIAN__) || \\
    defined(__ARM_BIG_ENDIAN)
#error "these constants are for a little-endian processor"
#endif
#if defined(__clang__)
#if __has_warning("-Wunterminated-string-initialization")
#pragma clang diagnostic ignored "-Wunterminated-string-initialization"
#endif
#elif defined(__GNUC__) && __GNUC__ >= 15
#pragma GCC diagnostic ignored "-Wunterminated-string-initialization"
#elif defined(_MSC_VER)
#pragma warning(disable : 4295)
#endif
"""


def is_large(array: Constant) -> bool:
    """Return whether a constant array is emitted as C string literals, not as numbers.

    Arrays in an AVR's flash never are.
    """
    return array.data.nbytes >= _MIN_LARGE_ARRAY_BYTES and not array.far


def define_large(array: Constant) -> str:
    """Return the C definition of `array` as a union that is initialised with string literals.

    A macro lets C code use its name like that of an ordinary array. `PREAMBLE` must precede it.
    """
    data = np.ascontiguousarray(array.data, array.data.dtype.newbyteorder("<")).reshape(-1)
    content = data.view(np.uint8)
    *starts, last = range(0, data.nbytes, _ROW_BYTES)
    lines = (
        f"static const {_alignment_specifier(array)}union {{",
        f"  struct {{ unsigned char rows[{len(starts)}][{_ROW_BYTES}], "
        f"last[{data.nbytes - last}]; }} bytes;",
        f"  {array.ctype} values[{data.size}];",
        f"}} {array.name} = {{{{{{",
        *(f'"{_escape_as_c_string(content[start : start + _ROW_BYTES])}",' for start in starts),
        "},",
        f'"{_escape_as_c_string(content[last:])}"}}}};',
        f"#define {array.name} ({array.name}.values)\n",
    )
    return "\n".join(lines)


def _alignment_specifier(array: Constant) -> str:
    """Return the C that aligns `array`; nothing if its elements' own alignment is enough."""
    if array.lined:  # it begins at a cache line, whose size the kernel's header puts in this macro
        return "NN_LINED "
    alignment = array.alignment
    if array.paired:  # its kernel loads two words at once, which should lie in one line of flash
        alignment = max(alignment, 8)
    return f"_Alignas({alignment}) " if array.data.itemsize < alignment else ""


def _escape_as_c_string(content: NDArray[np.uint8]) -> str:
    return _ESCAPES.take(content).tobytes().translate(None, b"\0").decode()
