"""Compiles a program to one ELF object, for cores that have no C compiler here.

TVM's LLVM back end compiles the loop functions, and links in the entry and the constants as LLVM
assembly. It drops imported code that is not inlined, so a small entry function wraps that code.
"""

from __future__ import annotations

import struct
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path

import tvm
from tvm import tirx
from tvm.ir import PointerType, PrimType

from tinymlaas.compiler.emit.source import ModuleSource
from tinymlaas.compiler.kernels.common.code import parameter_names
from tinymlaas.compiler.layers import ExternalCallLayer
from tinymlaas.models.arrays import Array
from tinymlaas.workers.compilers.tvm.c_function import LoopFunction

MSP430 = {"kind": "llvm", "mtriple": "msp430-unknown-elf", "vector-width": 16}
# LLVM's memmove with a 16-bit length. Its arguments are target, source, length and "volatile".
_COPY = "llvm.memmove.p0.p0.i16"
_LLVM_TYPES = {"float32": "float", "float64": "double", "bool": "i8"}


def emit_object(
    module: ModuleSource,
    kernels: Mapping[str, LoopFunction],
    machine: Mapping[str, object] = MSP430,
) -> bytes:
    """Return an ELF object whose function ``int32_t entry(uint8_t *arena)`` runs `module`.

    `machine` is a TVM target. `kernels` are the functions that the layers call.
    """
    entry = module.entry
    target = tvm.target.Target(dict(machine))
    prefix = entry.removesuffix("run")
    funcs = {
        tvm.ir.GlobalVar(prefix + name): _use_pointers(kernel) for name, kernel in kernels.items()
    }
    assembly = "\n".join(_llvm_assembly(module, prefix))
    # The entry function imports that assembly, calls its `<entry>_inner`, and returns 0.
    arena = tirx.Var("arena", tvm.ir.PointerType(tvm.ir.PrimType("uint8")))
    inner = tirx.Evaluate(tirx.call_extern("int32", f"{entry}_inner", arena))
    call = tirx.SeqStmt([inner, tirx.stmt.Return(tirx.const(0, "int32"))])
    body = tirx.AttrStmt(
        tirx.const(0, "int32"), "pragma_import_llvm", tvm.ir.StringImm(assembly), call
    )
    funcs[tvm.ir.GlobalVar(entry)] = tirx.PrimFunc([arena], body, tvm.ir.PrimType("int32"))
    global_functions = {
        var: func.with_attr("global_symbol", var.name_hint).with_attr("target", target)
        for var, func in funcs.items()
    }
    # LLVM has intrinsics for functions that C calls by name, such as fabsf.
    lowered = tirx.transform.LowerIntrin()(tvm.IRModule(global_functions))
    llvm_module = tvm.get_global_func("target.build.llvm")(lowered, target)
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "model.o")
        llvm_module.write_to_file(str(path), "o")
        return path.read_bytes()


def _use_pointers(kernel: LoopFunction) -> tvm.tirx.PrimFunc:
    """Rewrite a TVM kernel to take raw pointers; unused parameters become droppable locals."""
    pointers = []
    views = []
    for buffer, used in zip(kernel.func.params, kernel.used, strict=True):
        if not used:
            views.append(tirx.AllocBuffer(buffer))
            continue
        pointer = tirx.Var(f"{buffer.name}_ptr", PointerType(PrimType(str(buffer.ty.dtype))))
        pointers.append(pointer)
        views.append(tirx.DeclBuffer(buffer, data=pointer))
    return tirx.PrimFunc(pointers, tirx.SeqStmt([*views, kernel.func.body]))


def _llvm_assembly(module: ModuleSource, prefix: str) -> Iterator[str]:
    """Yield LLVM assembly of the constants and of ``<entry>_inner``, which calls the kernels."""
    for constant in module.constants():
        yield f"@{constant.name} = internal constant {_llvm_array_literal(constant.data)}"
    layout = module.layout
    calls = []
    declared = {_COPY: "ptr, ptr, i16, i1"}
    offsets = set(layout.values.values())
    for index, step, _ in module.live_steps():
        # `%a<offset>` points into the arena, and `@<entry>_c<number>` is a constant.
        tensor_pointers = [
            f"ptr %a{layout.values[n]}" if n in layout.values else f"ptr @{module.entry}_c{n}"
            for n in (*step.inputs, *step.outputs)
        ]
        if not isinstance(step.layer, ExternalCallLayer):
            # A step that calls no kernel copies its input to its output.
            size = module.program.values[step.outputs[0]].nbytes
            calls.append(f"{_COPY}({tensor_pointers[1]}, {tensor_pointers[0]}, i16 {size}, i1 0)")
            continue
        inputs, outputs = parameter_names(len(step.inputs), len(step.outputs))
        pointers_by_name = dict(zip((*inputs, *outputs), tensor_pointers, strict=True))
        # An argument is a tensor of the step, or else lies at an offset in its scratch memory.
        start = layout.scratch.get(index, 0)
        offsets |= {start + offset for _, _, offset in step.layer.arguments}
        arguments = [
            pointers_by_name.get(name, f"ptr %a{start + offset}")
            for _, name, offset in step.layer.arguments
        ]
        declared[prefix + step.layer.function] = ", ".join(["ptr"] * len(arguments))
        calls.append(f"{prefix}{step.layer.function}({', '.join(arguments)})")
    yield from (f"declare void @{name}({types})" for name, types in declared.items())
    yield f"define i32 @{module.entry}_inner(ptr %arena) {{"
    yield from (
        f"  %a{offset} = getelementptr i8, ptr %arena, i16 {offset}" for offset in sorted(offsets)
    )
    yield from (f"  call void @{call}" for call in calls)
    yield "  ret i32 0\n}"


def _llvm_array_literal(data: Array) -> str:
    """Return a constant as an LLVM array, with floats as hexadecimal doubles."""
    values = data.tolist()
    kind = _LLVM_TYPES.get(str(data.dtype)) or f"i{8 * data.itemsize}"
    if data.dtype.kind == "f":
        items = (f"{kind} 0x{struct.pack('>d', value).hex().upper()}" for value in values)
    else:
        items = (f"{kind} {int(value)}" for value in values)
    return f"[{len(values)} x {kind}] [{', '.join(items)}]"
