"""The compiler plugin interface for ``tvm``: describe, supports, compile."""

from __future__ import annotations

from pathlib import Path

from tinymlaas.compiler.switches import options_of, parse
from tinymlaas.contract.compiler import (
    Compiled,
    CompilerDescription,
    CompileTask,
    ConditionalVariant,
    Estimate,
    Support,
)
from tinymlaas.contract.device import Core
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.tensors import DType
from tinymlaas.targets.cores import RECORDS
from tinymlaas.toolchain.cross_compilers import cannot_link
from tinymlaas.workers.compilers.tvm import estimate_from_summary
from tinymlaas.workers.compilers.tvm.supported_operators import refusals, supported

NAME = "tvm"
VERSION = "0.27.0.post1"

# Values of the option "objective", the default first.
_OPTIMISE = {"latency": "-O2", "flash": "-Os"}
_OBJECT_FILE = "model.o"
_UNFUSED = ConditionalVariant(
    options={"objective": "latency", "fma": "off"},
    cores=tuple(each.name for each in RECORDS if each.slow_fma),
    extensions=("fpu",),
    operators=("CONV_2D", "FULLY_CONNECTED", "Conv", "Gemm", "MatMul"),
    dtypes=(DType.FLOAT32,),
    least_macs=200_000,
)


def imports() -> None:
    """Name the modules that only jobs need."""
    import tinymlaas.compiler.warm
    import tinymlaas.workers.compilers.tvm.generate  # noqa: F401


def describe() -> CompilerDescription:
    """Describe this compiler without importing TVM."""
    return CompilerDescription(
        name=NAME,
        version=VERSION,
        cores=tuple(Core),
        operators=supported(),
        options={
            "objective": tuple(_OPTIMISE),
            "integer-onnx": ("on", "off"),
            "fma": ("on", "off"),
            "separate-io": ("on", "off"),
        },
        conditional_variants=(_UNFUSED,),
        estimates=True,
        taps=True,
    )


def supports(task: CompileTask) -> Support:
    """Return why `task` cannot be compiled, as far as its summary shows, without importing TVM."""
    return Support(reasons=tuple(dict.fromkeys(refusals(task))))


def _as_object(task: CompileTask) -> bool:
    """Return whether the core has no C compiler here, so that TVM's own LLVM must serve."""
    return cannot_link(task.target.core) is not None


def needs_preload(task: CompileTask) -> bool:
    """Return whether compiling `task` will start TVM, as far as its summary shows."""
    from tinymlaas.compiler.lower import float32, table
    from tinymlaas.compiler.read.onnx.table import FOLDED, INTEGER_OPERATORS, READERS

    own = {*FOLDED, *READERS, *INTEGER_OPERATORS[DType.INT8], *table.LOWERINGS, *float32.LOWERINGS}
    return _as_object(task) or any(u.name not in own for u in task.summary.operators)


def estimate_model(task: CompileTask, model: bytes) -> Estimate:
    """Return the flash and RAM that the module of `task` will need, without importing TVM."""
    from tinymlaas.compiler import estimate as from_source
    from tinymlaas.compiler.build import assemble
    from tinymlaas.workers.compilers.tvm.generate import without_tvm

    program = without_tvm(model, task.format, task.options)
    if program is None or _as_object(task):
        return estimate_from_summary.sizes(task)
    built = assemble(program, f"{task.name}_run", task.target, parse(task.options))
    return from_source.sizes(built, task.target)


def compile(task: CompileTask, model: bytes, out: Path) -> Compiled:
    """Compile `task` into the folder `out`.

    Raises:
        UnsupportedModel: the model cannot be compiled.
    """
    from tinymlaas.workers.compilers.tvm.generate import generate, generate_object

    if reasons := supports(task).reasons:
        raise UnsupportedModel(*reasons)
    asked = (model, task.format, task.target, task.name, options_of(task))
    if _as_object(task):
        built, content = generate_object(*asked)
        files = {"sources": (), "layers": (), "objects": (_OBJECT_FILE,)}
        answer = built.compiled(task, NAME, VERSION).model_copy(update=files)
        (out / _OBJECT_FILE).write_bytes(content)
        return answer
    built = generate(*asked, tapped=task.tapped)
    flags = (_OPTIMISE["flash" if built.small_code else "latency"], *built.cflags)
    answer = built.compiled(task, NAME, VERSION).model_copy(update={"cflags": flags})
    built.write(out)
    return answer
