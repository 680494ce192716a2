"""Writes TVM's lowered loop functions as static C functions over raw pointers.

A workspace is a temporary buffer that a function gets as a parameter, from the scratch memory.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from tvm.tirx import Stmt, Var

from tinymlaas.compiler.kernels.common.code import parameter_names
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.layers import ExternalCallLayer
from tinymlaas.workers.compilers.tvm.c_expression import (
    CodegenError,
    ExprPrinter,
    buffer_bytes,
    c_type,
    helper_code,
    nbytes,
)
from tinymlaas.workers.compilers.tvm.loop_lowering import flatten
from tinymlaas.workers.compilers.tvm.memory_accesses import (
    BufferElement,
    CLine,
    drop_dead_stores,
    may_share_memory,
)

_MAX_ELEMENT_BYTES = 8  # the widest element; workspaces in scratch memory are aligned to it


@dataclass(frozen=True)
class LoopFunction:
    """A TVM loop function, and the layer that calls its C with the `used` parameters only."""

    func: Any
    used: tuple[bool, ...]
    layer: ExternalCallLayer


class FunctionWriter:
    """Translates one lowered TVM function to C; its parameters: inputs, outputs, workspaces.

    Raises:
        CodegenError: something in it has no C form here.
    """

    def __init__(self, func: Any, *, avr: bool) -> None:
        self._func = func
        self._taken: set[str] = set(_RESERVED_NAMES)  # the C names that are in use
        self._lines: list[CLine] = []
        # How often the current line runs; None inside a loop of unknown length.
        self._repetitions: int | None = 1
        self._roots: dict[str, str] = {}  # for each cast pointer, the buffer that it points to
        self._expr = ExprPrinter(avr=avr)
        # The parameters by their C names.
        self._buffers = {self._declare_parameter(buffer): buffer for buffer in func.params}
        self._emit_statements(func.body, 1)

    def to_kernel(self, function: str, inputs: int, outputs: int) -> LoopFunction:
        """Return the translated TVM function as a C kernel called `function`.

        `inputs` and `outputs` are the numbers of such parameters. Unused parameters are dropped.
        Pointer parameters are ``restrict`` unless they may overlap.
        """
        names = list(self._buffers)
        results = names[inputs : inputs + outputs]
        lines = drop_dead_stores(self._lines, names[: inputs + outputs])
        written = {line.target for line in lines}
        used = written.union(*(line.reads for line in lines))
        read_inputs = [name for name in names[:inputs] if name in used]
        # The inputs that may share memory with the first result, and then that result too.
        aliased = {
            n for x in read_inputs if self._can_alias(lines, x, results[0]) for n in (x, results[0])
        }
        sources, targets = parameter_names(len(read_inputs), outputs)
        pointers = dict(zip((*read_inputs, *results), (*sources, *targets), strict=True))
        parameters = []
        # For each parameter: its C type, the pointer that the caller passes, and an offset from it.
        arguments = []
        scratch = 0
        for name in filter(used.__contains__, names):
            qualifier = "" if name in written else "const "
            element_type = qualifier + c_type(self._buffers[name].ty.dtype)
            parameters.append(f"{element_type} *{'' if name in aliased else 'restrict '}{name}")
            if name in pointers:
                arguments.append((element_type, pointers[name], 0))
            else:
                arguments.append((element_type, "scratch", scratch))
                scratch += round_up(buffer_bytes(self._buffers[name]), _MAX_ELEMENT_BYTES)
        body = "".join(line.text for line in lines)
        text = f"static void {function}({', '.join(parameters) or 'void'}) {{\n{body}}}\n"
        layer = ExternalCallLayer(
            function,
            (*((name, helper_code(name)) for name in sorted(self._expr.helpers)), (function, text)),
            tuple(arguments),
            len(read_inputs),
            outputs,
            scratch,
            alignment=max(nbytes((), buffer.ty.dtype) for buffer in self._func.params),
            # The inputs that the result must not overwrite.
            preserved=tuple(
                position for position, name in enumerate(read_inputs) if name not in aliased
            ),
        )
        return LoopFunction(self._func, tuple(name in used for name in names), layer)

    def _can_alias(self, lines: Sequence[CLine], source: str, result: str) -> bool:
        """Return whether the parameter `result` may be computed in the memory of `source`."""
        source_buffer = self._buffers[source]
        result_buffer = self._buffers[result]
        same_size_and_type = _length(source_buffer) == _length(result_buffer) and str(
            source_buffer.ty.dtype
        ) == str(result_buffer.ty.dtype)
        return same_size_and_type and may_share_memory(
            lines, source, result, _length(source_buffer)
        )

    def _declare_parameter(self, var: Var) -> str:
        if type(var.ty).__name__ != "BufferType":
            raise CodegenError("needs a scalar parameter: shapes are not static")
        if isinstance(var.ty.elem_offset, Var):
            self._expr.names[var.ty.elem_offset] = "0"  # a parameter points at its first element
        return self._declare(var)[1]

    def _declare(self, var: Var) -> tuple[str, str]:
        """Return the C type of a variable or of a buffer's elements, and a new name for it."""
        base = re.sub(r"\W+", "_", var.name)[:40].strip("_") or "v"
        base = f"v{base}" if base[0].isdigit() else base
        name = base
        number = 1
        while name in self._taken:
            name = f"{base}_{number}"
            number = number + 1
        self._taken.add(name)
        self._expr.names[var] = name
        return self._expr.c_type(var.ty.dtype), name

    def _emit(self, depth: int, text: str, target: str = "", index: str = "") -> None:
        """Add a line of C at the indentation `depth`, with the loads printed since the last line.
        `target` is the buffer that it declares, or into which it stores at `index`.
        """
        root = self._roots.get(target, target)
        store = BufferElement(root, index) if index else None
        loads = frozenset(
            BufferElement(self._roots.get(name, name), load_index)
            for name, load_index in self._expr.loads
        )
        self._expr.loads.clear()
        self._lines.append(
            CLine(f"{'  ' * depth}{text}\n", root or None, store, loads, self._repetitions)
        )

    def _emit_statements(self, stmt: Stmt, depth: int) -> None:
        for s in flatten(stmt):
            self._emit_statement(s, depth)

    def _emit_statement(self, s: Any, depth: int) -> None:
        """Translate the TIR statement `s` to lines of C at the indentation `depth`."""
        expr = self._expr
        emit = partial(self._emit, depth)
        match kind := type(s).__name__:
            case "AllocBuffer":
                c, name = self._declare(s.buffer)
                emit(f"{c} {name}[{max(_length(s.buffer), 1)}];", name)
            case "DeclBuffer":
                self._declare_buffer_view(s, depth)
            case "AttrStmt":
                self._emit_statements(s.body, depth)
            case "Bind":
                value = expr(s.value)
                (c, name) = self._declare(s.var)
                emit(f"const {c} {name} = {value};")
            case "BufferStore":
                name, index = expr.buffer_and_index(s.buffer, s.indices)
                emit(f"{name}[{index}] = {expr(s.value)};", name, index)
            case "For":
                low = expr(s.min)
                high = expr(s.min + s.extent)
                (c, var) = self._declare(s.loop_var)
                emit(f"for ({c} {var} = {low}; {var} < {high}; ++{var}) {{")
                self._emit_loop_body(s.body, depth, getattr(s.extent, "value", None))
            case "While":
                emit(f"while ({expr(s.condition)}) {{")
                self._emit_loop_body(s.body, depth, None)
            case "IfThenElse":
                emit(f"if ({expr(s.condition)}) {{")
                self._emit_statements(s.then_case, depth + 1)
                if s.else_case is not None:
                    emit("} else {")
                    self._emit_statements(s.else_case, depth + 1)
                emit("}")
            case "Evaluate" if type(s.value).__name__ != "IntImm":
                emit(f"{expr(s.value)};")
            case "Evaluate" | "AssertStmt":
                pass  # with static shapes TVM's assertions always hold
            case _:
                raise CodegenError(f"needs a TIR {kind} statement, which cannot be translated to C")

    def _declare_buffer_view(self, s: Any, depth: int) -> None:
        """Give a view of a buffer the same C name, or a cast pointer if the type differs."""
        source = s.data.args[0]
        view = s.buffer
        if str(getattr(s.data.op, "name", "")) != "tirx.buffer_data":
            raise CodegenError("needs a buffer at a computed address")
        self._expr.names[view] = origin = self._expr.c_name(source)
        if str(source.ty.dtype) != str(view.ty.dtype):
            c, name = self._declare(view)
            self._roots[name] = self._roots.get(origin, origin)
            self._emit(depth, f"{c} *{name} = ({c} *){origin};", name)

    def _emit_loop_body(self, body: Stmt, depth: int, times: int | None) -> None:
        """Add the `body` and closing brace of a loop that runs `times` times, None if unknown."""
        outer = self._repetitions
        self._repetitions = None if outer is None or times is None else outer * int(times)
        self._emit_statements(body, depth + 1)
        self._repetitions = outer
        self._emit(depth, "}")


def _length(buffer: Var) -> int:
    """Return the number of elements; `nbytes` of the empty shape is the size of one."""
    return buffer_bytes(buffer) // nbytes((), buffer.ty.dtype)


# Names that loop variables must not have: C keywords, functions of math.h, and our own helpers.
_RESERVED_WORDS = """
    auto break case char const continue default do double else enum extern float for goto
    if inline int long register restrict return short signed sizeof static struct switch
    typedef union unsigned void volatile while main exp log sin cos tan pow floor ceil
    round fabs gamma index y0 y1 yn j0 j1 jn erf
"""
_RESERVED_NAMES = frozenset(_RESERVED_WORDS.split())
