"""Builds one GPU kernel, statement by statement.

Every kernel sees two arrays of words, `memory` and `constants`. It runs in `blocks` of `threads`,
and the threads of a block can share arrays.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from itertools import count
from typing import TypeAlias

from tinymlaas.models.arrays import Array
from tinymlaas.workers.compilers.gpu.language.expressions import (
    INT,
    VECTOR_BYTES,
    WORD_BYTES,
    Condition,
    Expr,
    Index,
    Operand,
    as_expr,
    spell,
)

# What every WebGPU device allows (its specification, "Limits").
MAX_THREADS = 256
MAX_SHARED_WORDS = 4096
MAX_BLOCKS = 65535

BLOCK = Expr("block", INT)
THREAD = Expr("thread", INT)
# Variables are called v1, v2 and so on, and shared arrays s1. Their content can change.
_MUTABLE_NAME = re.compile(r"\b[sv]\d+\b")


@dataclass(frozen=True)
class Definition:
    """Gives a value a `name`."""

    name: str
    type: str
    value: str
    is_mutable: bool


@dataclass(frozen=True)
class Barrier:
    """Waits for all threads of the block, and makes what they have shared visible."""


@dataclass(frozen=True)
class Loop:
    """Counts from 0 to below `extent`. CUDA's compiler writes `unroll` turns in a row."""

    counter: str
    extent: int
    unroll: int
    body: list[Statement]


@dataclass(frozen=True)
class Branch:
    """Runs its `body` if the `condition` holds. It must hold no barrier."""

    condition: str
    body: list[Statement]


Statement: TypeAlias = Definition | Barrier | Loop | Branch | str
"""A text is an assignment or a call."""


@dataclass
class _Scope:
    statements: list[Statement] = field(default_factory=list)
    names: dict[str, str] = field(default_factory=dict)  # by the text of their value


@dataclass(frozen=True, eq=False)
class SharedArray:
    """An array that the threads of a block share."""

    kernel: GpuKernel
    name: str
    type: str
    size: int

    def __getitem__(self, index: Index) -> Expr:
        return Expr(f"{self.name}[{spell(index)}]", self.type)

    def __setitem__(self, index: Index, value: Operand) -> None:
        self.kernel.assign(self[index], value)


class ConstantBuffer:
    """The constants of all kernels of a module; equal arrays are stored once."""

    def __init__(self, first_bytes: bytes = b"") -> None:
        self.data = bytearray(first_bytes or VECTOR_BYTES)  # no API takes an empty buffer
        self._starts: dict[bytes, int] = {}  # the first word of each array, by its bytes

    def add(self, array: Array) -> int:
        """Add `array`, unless it is there; return its first word."""
        content = array.tobytes()
        if content not in self._starts:
            self._starts[content] = len(self.data) // WORD_BYTES
            self.data += content + bytes(-len(content) % VECTOR_BYTES)
        return self._starts[content]


class GpuKernel:
    """Collects the statements of one kernel; `iterations` counts a thread's loop iterations."""

    def __init__(self, name: str, constants: ConstantBuffer) -> None:
        self.name = name
        self.constants = constants
        self.blocks = 1
        self.threads = 1
        self.iterations = 0
        self.shared_arrays: list[SharedArray] = []
        self._scopes = [_Scope()]  # of each open loop or branch, the outermost first
        self._numbers = count()

    @property
    def statements(self) -> list[Statement]:
        """The body of the finished kernel."""
        return self._scopes[0].statements

    def add(self, statement: Statement) -> None:
        """Add a statement to the innermost open loop or branch."""
        self._scopes[-1].statements.append(statement)

    def let(self, value: Operand) -> Expr:
        """Give `value` a name, so that it is computed here, and only once."""
        value = as_expr(value)
        is_stable = not _MUTABLE_NAME.search(value.base)
        if value.is_number or (is_stable and value.base.isidentifier()):
            return value
        for scope in self._scopes:
            if value.base in scope.names:
                return replace(value, base=scope.names[value.base])
        name = f"t{next(self._numbers)}"
        self.add(Definition(name, value.type, value.base, is_mutable=False))
        if is_stable:
            self._scopes[-1].names[value.base] = name
        return replace(value, base=name)

    def declare(self, first_value: Operand) -> Expr:
        """Return a new variable, which `assign` can change."""
        variable = Expr(f"v{next(self._numbers)}", as_expr(first_value).type)
        self.add(Definition(variable.base, variable.type, spell(first_value), is_mutable=True))
        return variable

    def assign(self, target: Expr, value: Operand) -> None:
        """Store `value` in a variable, or in an element of an array."""
        self.add(f"{target} = {spell(value)}")

    def share(self, element_type: str, size: int) -> SharedArray:
        """Return a new array that the threads of a block share."""
        self.shared_arrays.append(SharedArray(self, f"s{next(self._numbers)}", element_type, size))
        return self.shared_arrays[-1]

    def barrier(self) -> None:
        """Make each thread wait until all threads of its block have come this far."""
        self.add(Barrier())

    def unravel_index(self, index: Expr, shape: Sequence[int]) -> list[Expr]:
        """Return the coordinates of a row-major `index`, which must lie within `shape`."""
        coordinates = [as_expr(0)] * len(shape)
        long_axes = [axis for axis, size in enumerate(shape) if size > 1]
        index = self.let(index)
        for axis in reversed(long_axes):
            if axis == long_axes[0]:
                coordinates[axis] = index
            else:
                coordinates[axis] = self.let(index % shape[axis])
                index = self.let(index // shape[axis])
        return coordinates

    @contextmanager
    def loop(self, extent: int, unroll: int = 1) -> Iterator[Expr]:
        """Repeat the statements that are added within the context; yield their counter."""
        if extent == 1:
            yield as_expr(0)
            return
        counter = Expr(f"n{next(self._numbers)}", INT)
        self._scopes.append(_Scope())
        earlier_iterations = self.iterations
        self.iterations = 0
        yield counter
        # The test that ends a loop counts as an iteration too.
        self.iterations = earlier_iterations + (extent + 1) + extent * self.iterations
        body = self._scopes.pop().statements
        self.add(Loop(counter.base, extent, min(unroll, extent), body))

    @contextmanager
    def branch(self, condition: Condition) -> Iterator[None]:
        """Make the statements that are added within the context depend on `condition`."""
        if condition is None:
            yield
            return
        self._scopes.append(_Scope())
        yield
        body = self._scopes.pop().statements
        self.add(Branch(str(condition), body))
