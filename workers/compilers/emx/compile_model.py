"""Compiles an ONNX model with emx-onnx-cgen, and gives its C an arena in place of a heap."""

from __future__ import annotations

from importlib.metadata import distribution
from math import prod
from pathlib import Path
from typing import Any

import numpy as np
import onnx

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.module.compiler import ArenaPlan, Compiled, CompileTask
from tinymlaas.models.onnx.large_biases import avoid_bias_overflow
from tinymlaas.workers.compilers.plugin_program import Arena, report_vendor_crash

_ALIGNMENT = 16
_MAX_STACK_TENSOR_BYTES = 1024  # emx's default; it calls malloc for larger tensors
# Operators with subgraphs, randomness or data-dependent shapes.
_LEFT_OUT = frozenset(
    [
        "Bernoulli",
        "Compress",
        "If",
        "Loop",
        "NonZero",
        "RandomUniform",
        "RandomUniformLike",
        "Scan",
        "Unique",
    ]
)
# Wraps emx's code and replaces its `malloc` by a bump allocator in the arena. `state` is the offset
# of the allocator's struct; `start` and `size` describe its heap. `t0` is the model's first input.
_SOURCE = """\
/* Runs the code of emx-onnx-cgen in an arena. */
#include <stdint.h>
#include <stdlib.h>

struct heap {{
    size_t used;
    int32_t exhausted;
}};

/* emx allocates all tensors as an inference begins. The arena begins with the first input. */
static inline void *take(const void *first_input, size_t size)
{{
    uint8_t *arena = (uint8_t *)(uintptr_t)first_input;
    struct heap *heap = (struct heap *)(void *)(arena + {state});
    const size_t offset = heap->used;
    heap->used += (size + {alignment} - 1) / {alignment} * {alignment};
    heap->exhausted = heap->used > {size};
    return heap->exhausted ? NULL : arena + {start} + offset;
}}
#define malloc(size) take(t0, size)
#define free(pointer) ((void)(pointer))

#include "{name}.h"

int32_t {name}_run(uint8_t *arena);
int32_t {name}_run(uint8_t *arena)
{{
    struct heap *heap = (struct heap *)(void *)(arena + {state});
    *heap = (struct heap){{0, 0}};
    {name}({arguments});
    return heap->exhausted;
}}
"""


def patch_older_onnx() -> None:
    """Define two ONNX 1.20 tensor types that emx needs at import, if onnx is older."""
    for name, number in (("UINT2", 25), ("INT2", 26)):
        if not hasattr(onnx.TensorProto, name):
            setattr(onnx.TensorProto, name, number)


def _rewrite_tree_ensembles(data: bytes, task: CompileTask) -> Any:
    """Parse an ONNX model, rewriting any tree ensembles into standard ONNX operators."""
    if task.summary.trees is None:
        return onnx.load_model_from_string(data)
    from tinymlaas.models.graph.from_onnx.decompositions.trees import REWRITES
    from tinymlaas.models.onnx.graph_walk import Rewriter

    rewriter = Rewriter(data, REWRITES)
    return rewriter.submodel(rewriter.inputs, rewriter.outputs)


def compile_model(task: CompileTask, model: Path, out: Path) -> Compiled:
    """Compile an ONNX model to C with emx-onnx-cgen, and write the files into `out`.

    Raises:
        UnsupportedModel: emx refuses the model.
    """
    patch_older_onnx()
    from emx_onnx_cgen.compiler import Compiler, CompilerOptions
    from emx_onnx_cgen.errors import CompilerError

    if not task.summary.inputs:
        raise UnsupportedModel("it has no input. Give a model that has one")
    name = f"{task.name}_emx"
    package = distribution("emx-onnx-cgen")
    proto = _strip_names_and_docs(
        _rewrite_tree_ensembles(avoid_bias_overflow(model.read_bytes()), task), task
    )
    _copy_aliased_outputs(proto.graph)
    options = CompilerOptions(
        model_name=name,
        large_weight_threshold=0,  # else they go into a file
        large_temp_threshold_bytes=_MAX_STACK_TENSOR_BYTES,
        restrict_arrays=False,  # `take` reaches the whole arena through an input
    )
    with report_vendor_crash("emx"):
        try:
            tensors = Compiler(options).shape_inference_report(proto)["tensors"]
            header = Compiler(options).compile(proto)
        except CompilerError as error:
            raise UnsupportedModel(
                f"emx cannot compile it: {error}. Try another --compiler"
            ) from None
    (out / f"{name}.h").write_text(header, newline="\n")
    # The arena holds the inputs, the outputs, the allocator's struct, and then its heap. The heap
    # has room for every intermediate tensor that is too large for the stack.
    arena = Arena(_ALIGNMENT)
    inputs = arena.place(task.summary.inputs)
    outputs = arena.place(task.summary.outputs)
    heap_state_offset = arena.alloc(_ALIGNMENT)
    heap_start = arena.size
    for size in (_tensor_bytes(t["inferred"]) for t in tensors.values() if t["kind"] == "internal"):
        arena.alloc(size if size > _MAX_STACK_TENSOR_BYTES else 0)
    arguments = ", ".join(f"(void *)(arena + {tensor.offset})" for tensor in (*inputs, *outputs))
    heap_layout = {
        "state": heap_state_offset,
        "start": heap_start,
        "size": arena.size - heap_start,
        "alignment": _ALIGNMENT,
    }
    (out / "model.c").write_text(
        _SOURCE.format(name=name, arguments=arguments, **heap_layout), newline="\n"
    )
    (out / "LICENSE.emx").write_text(package.read_text("licenses/LICENSE") or "", newline="\n")
    return Compiled(
        compiler="emx",
        version=package.version,
        entry=f"{name}_run",
        inputs=inputs,
        outputs=outputs,
        arena=ArenaPlan(size=arena.size, alignment=_ALIGNMENT),
        sources=("model.c",),
        weight_bytes=task.summary.weight_bytes,
        options=task.options,
    )


def _tensor_bytes(inferred: dict[str, Any] | None) -> int:
    """Return a tensor's size, given the type and shape that emx has `inferred` for it."""
    if inferred is None:  # computed while compiling
        return 0
    if not all(isinstance(size, int) for size in inferred["dims"]):
        raise UnsupportedModel(
            "emx cannot find the shape of one of its tensors. Try another --compiler"
        )
    dtype = {"float": "float32"}.get(inferred["dtype"], inferred["dtype"])
    return int(prod(inferred["dims"]) * np.dtype(dtype).itemsize)


def _copy_aliased_outputs(graph: onnx.GraphProto) -> None:
    """Give each output that is an input, a constant or another output a node of its own.

    emx names a parameter after each input and output, and writes only the results of nodes.
    """
    used_names = {value.name for value in (*graph.input, *graph.initializer)}
    for position, output in enumerate(graph.output):
        if output.name in used_names:
            copy_name = f"copy{position}"
            graph.node.append(onnx.helper.make_node("Identity", [output.name], [copy_name]))
            output.name = copy_name
        used_names.add(output.name)


def _strip_names_and_docs(model: onnx.ModelProto, task: CompileTask) -> onnx.ModelProto:
    """Return an ONNX model with numbered tensor names, inputs first, and no descriptions.

    emx copies names and descriptions into identifiers and comments.
    """
    numbers = {spec.name: f"t{number}" for number, spec in enumerate(task.summary.inputs)}

    def numbered(name: str) -> str:
        # An empty name marks an omitted optional input, and must stay empty.
        return name and numbers.setdefault(name, f"t{len(numbers)}")

    graph = model.graph
    for value in (*graph.input, *graph.output, *graph.initializer, *graph.value_info):
        value.name = numbered(value.name)
        value.doc_string = ""
    for node in graph.node:
        node.name = node.doc_string = ""
        node.input[:], node.output[:] = map(numbered, node.input), map(numbered, node.output)
    graph.name = "model"
    graph.doc_string = ""
    standard = [opset for opset in model.opset_import if opset.domain in ("", "ai.onnx")]
    return onnx.helper.make_model(graph, opset_imports=standard, ir_version=model.ir_version)
