"""Prints a GPU kernel as CUDA and as WGSL.

The CUDA text also compiles as C, which has no threads. So each stretch between barriers is marked
EACH_THREAD, which C turns into a loop, and a name that outlives its stretch is marked OWN, which C
turns into an element of an array. ``runners/functions.h.j2`` defines these macros.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import groupby

from tinymlaas.workers.compilers.gpu.language.expressions import BOOL, FLOAT, INT, VECTOR
from tinymlaas.workers.compilers.gpu.language.kernel import (
    Barrier,
    Branch,
    Definition,
    GpuKernel,
    Loop,
    Statement,
)
from tinymlaas.workers.compilers.gpu.language.tensors import MEMORY

_C_TYPES = {INT: "int", FLOAT: "float", BOOL: "int", VECTOR: VECTOR}
_LOCAL_NAME = re.compile(r"\b[tv]\d+\b")


def _indent(lines: Iterable[str]) -> Iterator[str]:
    return (f"  {line}" for line in lines)


def _enclose(head: str, body: Iterable[str]) -> Iterator[str]:
    yield f"{head} {{"
    yield from _indent(body)
    yield "}"


def _drop_unused(statements: Sequence[Statement], used_names: set[str]) -> list[Statement]:
    """Return `statements` without definitions that nothing reads, of which compilers warn.

    `used_names` are those that later statements use; this adds those that `statements` use.
    """
    needed_statements: list[Statement] = []
    for statement in reversed(statements):
        match statement:
            case Definition(name=name) if name not in used_names:
                continue
            case Loop(body=body) | Branch(body=body):
                needed_statements.append(replace(statement, body=_drop_unused(body, used_names)))
            case _:
                needed_statements.append(statement)
        match statement:
            case Definition(value=text) | Branch(condition=text) | str(text):
                used_names.update(_LOCAL_NAME.findall(text))
    return needed_statements[::-1]


def print_wgsl(kernel: GpuKernel) -> str:
    """Return `kernel` as an entry point of a WGSL shader."""
    arrays = [
        f"var<workgroup> {kernel.name}_{array.name}: array<{array.type}, {array.size}>;"
        for array in kernel.shared_arrays
    ]
    head = (
        f"@compute @workgroup_size({kernel.threads})\nfn {kernel.name}("
        "@builtin(workgroup_id) group: vec3<u32>, @builtin(local_invocation_index) member: u32)"
    )
    body = ["let block = i32(group.x);", "let thread = i32(member);"]
    body += _print_wgsl_statements(_drop_unused(kernel.statements, set()))
    function = re.sub(r"\b(?=s\d+\[)", f"{kernel.name}_", "\n".join(_enclose(head, body)))
    return "\n".join([*arrays, function, ""])


def _print_wgsl_statements(statements: Sequence[Statement]) -> Iterator[str]:
    for statement in statements:
        match statement:
            case Definition(name=name, value=value):
                keyword = "var" if statement.is_mutable else "let"
                yield f"{keyword} {name}: {statement.type} = {value};"
            case Barrier():
                yield "workgroupBarrier();"
            case Loop(counter=counter, extent=extent):
                head = f"for (var {counter} = 0; {counter} < {extent}; {counter}++)"
                yield from _enclose(head, _print_wgsl_statements(statement.body))
            case Branch(condition=condition):
                yield from _enclose(f"if {condition}", _print_wgsl_statements(statement.body))
            case _:
                yield f"{statement};"


def print_cuda(kernel: GpuKernel) -> str:
    """Return `kernel` as a function of CUDA that also compiles as C."""
    statements = _add_wait(_drop_unused(kernel.statements, set()))
    stretches = list(_list_stretches(statements))
    uses = Counter(
        name
        for stretch in stretches
        for name in set(_LOCAL_NAME.findall("\n".join(_print_c_statements(stretch, ()))))
    )
    carried_types = {
        statement.name: statement.type
        for stretch in stretches
        for statement in stretch
        if isinstance(statement, Definition) and uses[statement.name] > 1
    }
    body = [f"THREADS({kernel.threads});"]
    body += (f"SHARED {_C_TYPES[x.type]} {x.name}[{x.size}];" for x in kernel.shared_arrays)
    body += (f"{_C_TYPES[type_]} CARRIED({name});" for name, type_ in carried_types.items())

    def print_stretch(stretch: Sequence[Statement]) -> Iterator[str]:
        for line in _print_c_statements(stretch, carried_types):
            yield _LOCAL_NAME.sub(lambda x: f"OWN({x[0]})" if x[0] in carried_types else x[0], line)

    body += _print_stretches(statements, print_stretch)
    return "\n".join([*_enclose(f"KERNEL({kernel.name}, {kernel.threads})", body), ""])


def _add_wait(statements: Sequence[Statement]) -> list[Statement]:
    """Make a kernel wait for the earlier ones as late as it can: before it first uses memory."""
    first_access = next(
        position
        for position, statement in enumerate(statements)
        if any(MEMORY in line for line in _print_wgsl_statements([statement]))
    )
    return [*statements[:first_access], "AWAIT_EARLIER_KERNELS", *statements[first_access:]]


def _holds_barrier(statement: Statement) -> bool:
    if isinstance(statement, Loop):
        return any(map(_holds_barrier, statement.body))
    return isinstance(statement, Barrier)


def _list_stretches(statements: Sequence[Statement]) -> Iterator[list[Statement]]:
    """Yield the rows of statements that hold no barrier."""
    for holds_barrier, neighbours in groupby(statements, _holds_barrier):
        if not holds_barrier:
            yield list(neighbours)
            continue
        for statement in neighbours:
            if isinstance(statement, Loop):
                yield from _list_stretches(statement.body)


def _print_stretches(
    statements: Sequence[Statement], print_stretch: Callable[[Sequence[Statement]], Iterable[str]]
) -> Iterator[str]:
    for holds_barrier, neighbours in groupby(statements, _holds_barrier):
        if not holds_barrier:
            yield from _enclose("EACH_THREAD", print_stretch(list(neighbours)))
            continue
        for statement in neighbours:
            if isinstance(statement, Loop):
                body = _print_stretches(statement.body, print_stretch)
                yield from _enclose(_print_c_loop_head(statement), body)
            else:
                yield "BARRIER;"


def _print_c_loop_head(loop: Loop) -> str:
    counter = loop.counter
    return f"UNROLL({loop.unroll}) for (int {counter} = 0; {counter} < {loop.extent}; {counter}++)"


def _print_c_statements(
    statements: Sequence[Statement], declared_names: Collection[str]
) -> Iterator[str]:
    for statement in statements:
        match statement:
            case Definition(name=name, value=value) if name in declared_names:
                yield f"{name} = {value};"
            case Definition(name=name, value=value):
                qualifier = "" if statement.is_mutable else "const "
                yield f"{qualifier}{_C_TYPES[statement.type]} {name} = {value};"
            case Loop(body=body):
                head = _print_c_loop_head(statement)
                yield from _enclose(head, _print_c_statements(body, declared_names))
            case Branch(condition=condition, body=body):
                yield from _enclose(f"if ({condition})", _print_c_statements(body, declared_names))
            case _:
                yield f"{statement};"
