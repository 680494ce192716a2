"""Builds one GPU kernel in TVM's loop language (TIR), statement by statement.

WGSL, WebGPU's shader language, has only 32-bit types. So every kernel sees two arrays of words,
`memory` and `constants`, and an element of a tensor between layers takes a word, whatever its type.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from itertools import count
from typing import Any, TypeAlias

import numpy as np
import tvm
from tvm import tirx

from tinymlaas.models.arrays import Array

Expr: TypeAlias = Any
BLOCK = 128  # threads: the most that every WebGPU device allows
_WORDS = 1 << 29  # the declared length of both arrays, which is more than any model uses
_DEVICE_KERNEL = 2  # TVM's calling convention


class ConstantBuffer:
    """The buffer of constants that all GPU kernels share; equal arrays are stored once."""

    def __init__(self) -> None:
        self.data = bytearray(4)  # no API takes an empty buffer
        self._places: dict[bytes, int] = {}  # the word offset of each array, by its bytes

    def add(self, array: Array) -> int:
        """Add `array` to the GPU's constant buffer, unless it is there; return its word offset."""
        content = array.tobytes()
        if content not in self._places:
            self._places[content] = len(self.data) // 4
            self.data += content + bytes(-len(content) % 4)
        return self._places[content]


@dataclass(frozen=True, eq=False)
class GpuTensor:
    """A tensor in a GPU buffer, from word `start`; elements under 32 bits are packed in words."""

    kernel: GpuKernel
    buffer: Any
    start: int
    dtype: np.dtype[Any]

    def __getitem__(self, index: Expr) -> Expr:
        """Return an expression that reads element `index`, as an int32 or a float32."""
        bits = 8 * self.dtype.itemsize
        if bits == 32:
            word = tirx.BufferLoad(self.buffer, [to_expression(self.start + index)])
            return tirx.reinterpret("float32", word) if self.dtype.kind == "f" else word
        word_index, part = self.kernel.unravel_index(index, (0, 32 // bits))
        word = tirx.BufferLoad(self.buffer, [self.start + word_index])
        sign = 1 << bits - 1 if self.dtype.kind == "i" else 0
        # Take the element out of its word. XOR and subtraction of the sign bit extend the sign.
        return ((word >> part * bits & (1 << bits) - 1) ^ sign) - sign

    def __setitem__(self, index: Expr, value: Expr) -> None:
        if self.dtype.kind == "f":
            value = tirx.reinterpret("int32", self.kernel.let(value))
        self.kernel.store(self.buffer, self.start + index, value)


@dataclass(eq=False)
class Variable:
    """A mutable thread-local scalar in a GPU kernel."""

    kernel: GpuKernel
    buffer: Any

    @property
    def value(self) -> Expr:
        """An expression that reads this GPU variable at the point where it is used."""
        return tirx.BufferLoad(self.buffer, [0])

    @value.setter
    def value(self, value: Expr) -> None:
        self.kernel.store(self.buffer, 0, value)


class GpuKernel:
    """Builds the statements of one GPU kernel; `iterations` counts a thread's loop iterations."""

    def __init__(self, name: str, constants: ConstantBuffer) -> None:
        self.name = name
        self.iterations = 0
        self._constants = constants
        self._buffers = [
            _make_buffer(_WORDS, "int32", buffer_name) for buffer_name in ("memory", "constants")
        ]
        self._thread = tirx.Var("item", "int32")  # a thread's index
        self._threads = 0  # how many threads have work
        self._scopes: list[list[Any]] = [[]]  # the statements of each open block, outermost first
        self._numbers = count()  # makes the names of variables unique

    @property
    def blocks(self) -> int:
        """The number of thread blocks, of `BLOCK` threads each, that this GPU kernel needs."""
        return -(-self._threads // BLOCK)

    def set_thread_count(self, number: int) -> Expr:
        """Set the GPU kernel's thread count; return the expression for a thread's index."""
        self._threads = number
        return self._thread

    def tensor_at(self, start: int, dtype: str) -> GpuTensor:
        """Return the tensor that begins at word `start` of the GPU's working memory."""
        return GpuTensor(self, self._buffers[0], start, np.dtype(dtype))

    def constant(self, array: Array) -> GpuTensor:
        """Store `array` in the GPU's constant buffer, and return it as a tensor."""
        return GpuTensor(self, self._buffers[1], self._constants.add(array), array.dtype)

    def float_constant(self, value: float) -> Expr:
        """Load an exact float from the GPU's constants, as TVM's WGSL literals are inexact."""
        return self.let(self.constant(np.array([value], np.float32))[0])

    def let(self, value: Expr) -> Expr:
        """Bind `value` to a new local name in the GPU kernel, so that it is computed only once."""
        value = to_expression(value)
        name = tirx.Var(f"t{next(self._numbers)}", value.ty)
        self._scopes[-1].append(tirx.Bind(name, value))
        return name

    def declare(self, first: Expr) -> Variable:
        """Declare a mutable local variable in the GPU kernel, initialised to `first`."""
        first = to_expression(first)
        variable = Variable(
            self, _make_buffer(1, first.ty.dtype, f"a{next(self._numbers)}", "local")
        )
        self._scopes[-1].append(tirx.AllocBuffer(variable.buffer))
        variable.value = first
        return variable

    def store(self, buffer: Any, index: Expr, value: Expr) -> None:
        """Add a statement to the GPU kernel that stores `value` at `index` of `buffer`."""
        self._scopes[-1].append(tirx.BufferStore(buffer, value, [to_expression(index)]))

    def unravel_index(self, index: Expr, shape: Sequence[int]) -> list[Expr]:
        """Return the coordinates of a row-major `index`; the first size does not matter."""
        coordinates = []
        index = self.let(index)
        for size in reversed(shape[1:]):
            coordinates.append(self.let(tirx.truncmod(index, size)))
            index = self.let(tirx.truncdiv(index, size))
        return [index, *reversed(coordinates)][: len(shape)]

    @contextmanager
    def loop(self, extent: int) -> Iterator[Expr]:
        """Wrap the GPU statements added within the context in a loop; yield its counter."""
        counter = tirx.Var(f"i{next(self._numbers)}", "int32")
        self._scopes.append([])
        before = self.iterations
        self.iterations = 0
        yield counter
        # Count the earlier loops, the tests of this loop's condition, and the loops inside it.
        self.iterations = before + (extent + 1) + extent * self.iterations  # one more ends it
        body = tirx.stmt_seq(*self._scopes.pop())
        self._scopes[-1].append(tirx.For(counter, 0, extent, tirx.ForKind.SERIAL, body))

    @contextmanager
    def nested_loops(self, extents: Sequence[int]) -> Iterator[list[Expr]]:
        """Open one nested GPU kernel loop for each of the `extents`; yield their counters."""
        with ExitStack() as stack:
            yield [stack.enter_context(self.loop(extent)) for extent in extents]

    @contextmanager
    def if_block(self, *conditions: Expr) -> Iterator[None]:
        """Make the GPU statements added within the context depend on all `conditions`."""
        self._scopes.append([])
        yield
        body = tirx.stmt_seq(*self._scopes.pop())
        self._scopes[-1].append(tirx.IfThenElse(tirx.all(*conditions), body, None))

    def to_prim_func(self) -> Any:
        """Return the finished GPU kernel as a TVM PrimFunc, ready for code generation."""
        # Whole blocks are launched, so threads beyond the count must do nothing.
        extents = {"blockIdx.x": self.blocks, "threadIdx.x": BLOCK}
        block, thread = axes = [tvm.te.thread_axis((0, n), tag) for tag, n in extents.items()]
        body = tirx.stmt_seq(
            tirx.Bind(self._thread, block.var * BLOCK + thread.var),
            tirx.IfThenElse(self._thread < self._threads, tirx.stmt_seq(*self._scopes[0]), None),
        )
        for axis, extent in zip(axes, extents.values(), strict=True):
            body = tirx.AttrStmt(axis, "thread_extent", extent, body)
        pointers = [tirx.Var(b.name, tirx.buffer_data_pointer_type(b)) for b in self._buffers]
        views = [tirx.DeclBuffer(b, data=p) for b, p in zip(self._buffers, pointers, strict=True)]
        return tirx.PrimFunc(pointers, tirx.stmt_seq(*views, body)).with_attr(
            {
                "global_symbol": self.name,
                "calling_conv": _DEVICE_KERNEL,
                "tirx.noalias": True,
                "tirx.kernel_launch_params": list(extents),
            }
        )


def _make_buffer(size: int, dtype: str, name: str, scope: str = "global") -> Any:
    return tirx.decl_buffer((size,), dtype, name, scope=scope, layout=None)


def to_expression(value: Expr) -> Expr:
    """Convert a Python int or float to a TVM constant; return other expressions unchanged."""
    if isinstance(value, int | float):
        return tirx.const(value, "int32" if isinstance(value, int) else "float32")
    return value


def offset(coordinates: Sequence[Expr], strides: Sequence[int]) -> Expr:
    """Return the flat index of the tensor element at `coordinates`, given the `strides`."""
    return sum(
        coordinate * int(stride) for coordinate, stride in zip(coordinates, strides, strict=True)
    )


def select(condition: Expr, if_true: Expr, other: Expr) -> Expr:
    """Return the TVM expression ``condition ? if_true : other``; both may be evaluated."""
    return tirx.Select(condition, to_expression(if_true), to_expression(other))


def clamp(value: Expr, low: int, high: int) -> Expr:
    """Return a TVM expression that clamps the integer `value` between `low` and `high`."""
    if low > -(1 << 31):  # WGSL has no literal for the least int32
        value = tirx.max(value, int(low))
    return tirx.min(value, int(high))
