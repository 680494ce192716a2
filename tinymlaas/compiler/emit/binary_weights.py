"""Writes a large module's constants as a binary file, which the assembler copies into the object.

As text they would take three times the space, and most of the C compiler's time. The file holds a
C struct with a member for each array. The header of the weights declares that struct, and names the
file by its own path, so a build may run in any folder.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

import numpy as np

from tinymlaas.compiler.kernels.common.code import Constant
from tinymlaas.contract.compiler_names import BINARY_WEIGHTS_SUFFIX, weights_path_macro
from tinymlaas.contract.digest import sha256

# A module that could fit a microcontroller stays standard C, which every compiler takes.
MIN_FILE_BYTES = 2 << 20
_MIN_ARRAY_BYTES = 1 << 10  # the C compiler may fold the values of smaller arrays into the code
_LINE_BYTES = 64  # each array begins at a multiple of this in the file

# Make and the caches of C compilers do not see the file, but its digest changes this text with it.
# The assembler reads escapes as C does, so it gets the path as C spells it, quoted once more.
# The symbol is global, since link-time optimisation may part the assembly from the code.
_DEFINITION = """\
/* The larger arrays are in {file}, which must stay beside this header.
   Its SHA-256 is {digest}.
   If -ffile-prefix-map or -fmacro-prefix-map changes __FILE__, define {macro} as its path. */
#define NN_QUOTE(string) #string
#define NN_QUOTE_MACRO(macro) NN_QUOTE(macro)
#if !defined(__GNUC__) && !defined(__clang__)
#error "the weights of a large module need the assembler of gcc or clang"
#elif __BYTE_ORDER__ != __ORDER_LITTLE_ENDIAN__
#error "these constants are for a little-endian processor"
#endif
__asm__(
#if defined(__APPLE__)
    ".pushsection __TEXT,__const\\n"
    ".private_extern {symbol}\\n"
#elif defined(__ELF__)
    ".pushsection .rodata.{symbol},\\"a\\"\\n"
    ".hidden {symbol}\\n"
    ".type {symbol},%object\\n"
    ".size {symbol},{size}\\n"
#else
    ".section .rdata,\\"dr\\"\\n"
#endif
    ".globl {symbol}\\n"
#if defined(__x86_64__) && !defined(NN_NO_VECTORS)
    ".balign {line_bytes}\\n" /* so that no vector lies in two lines of the cache */
#else
    ".balign 16\\n" /* an image for a device promises no more */
#endif
    "{symbol}:\\n"
#if defined({macro})
    ".incbin " NN_QUOTE_MACRO({macro}) "\\n"
#else /* .irp takes the quotes off, so that the name can go on */
    ".irp header," NN_QUOTE_MACRO(__FILE__) "\\n"
    ".incbin \\"\\\\header\\\\().bin\\"\\n"
    ".endr\\n"
#endif
#if defined(__clang__) /* its .if cannot measure; .org fails for a shorter, then a longer file */
    ".org . + (. - {symbol} - {size}) /* {wrong_size} */\\n"
    ".org {symbol} + {size} /* {wrong_size} */\\n"
#else
    ".if . - {symbol} - {size}\\n"
    ".error \\"{wrong_size}\\"\\n"
    ".endif\\n"
#endif
#if defined(__APPLE__) || defined(__ELF__)
    ".popsection");
#else
    ".text");
#endif
extern const struct {symbol}_layout {{
{members}
}} {symbol} __asm__("{symbol}")
#if defined(__APPLE__) || defined(__ELF__)
    __attribute__((visibility("hidden")))
#endif
    ;
"""


@dataclass(frozen=True)
class BinaryWeights:
    """The `content` of a file of weights, and the C `definition` of the arrays in it."""

    content: bytes
    definition: str
    array_names: frozenset[str]


def pack_binary_weights(name: str, constants: Iterable[Constant]) -> BinaryWeights | None:
    """Return the file with the larger `constants` of the module `name`; None if it is small."""
    arrays = [array for array in dict.fromkeys(constants) if array.data.nbytes >= _MIN_ARRAY_BYTES]
    if sum(array.data.nbytes for array in arrays) < MIN_FILE_BYTES:
        return None
    pieces: list[bytes | memoryview] = []
    members = []
    for array in arrays:
        data = np.ascontiguousarray(array.data, array.data.dtype.newbyteorder("<"))
        pieces.append(data.reshape(-1).view(np.uint8).data)
        members.append(f"  _Alignas(16) {array.ctype} {array.name}[{data.size}];")
        if padding_bytes := -data.nbytes % _LINE_BYTES:
            pieces.append(bytes(padding_bytes))
            members.append(f"  char {array.name}_padding[{padding_bytes}];")
    content = b"".join(pieces)
    definition = embed_file(name, name + BINARY_WEIGHTS_SUFFIX, content, members)
    symbol = _name_symbol(name)
    macros = "".join(f"#define {array.name} ({symbol}.{array.name})\n" for array in arrays)
    return BinaryWeights(content, definition + macros, frozenset(array.name for array in arrays))


def _name_symbol(name: str) -> str:
    return f"{name}_weights_data"


def embed_file(name: str, file: str, content: bytes, members: Iterable[str]) -> str:
    """Return C that defines ``NAME_weights_data``, a struct of `members` with a file's `content`.

    The `file` must be called as the header that has this text, with ``.bin`` added.
    """
    return _DEFINITION.format(
        file=file,
        wrong_size=f"{file} does not belong to this module",
        digest=sha256(content),
        macro=weights_path_macro(name),
        symbol=_name_symbol(name),
        size=len(content),
        line_bytes=_LINE_BYTES,
        members="\n".join(members),
    )
