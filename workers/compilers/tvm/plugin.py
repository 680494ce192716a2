"""The compiler plugin interface for ``tvm``: describe, supports, compile."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from tinymlaas.compiler.switches import compile_task_options
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.module.abilities import Abilities
from tinymlaas.contract.module.compiler import (
    Compiled,
    CompilerDescription,
    CompileTask,
    Estimate,
    SitsOut,
    Support,
)
from tinymlaas.contract.tensors import DType
from tinymlaas.module.toolchain.cross_compilers import why_cannot_link
from tinymlaas.targets.cores import non_custom_cores
from tinymlaas.workers.compilers.tvm import estimate_from_summary, release
from tinymlaas.workers.compilers.tvm.supported_operators import list_supported, unsupported_reasons

NAME = "tvm"
# The name of this compiler's one kernel library: TVM's kernels without any of ours. It avoids the
# default name "generated", since modules labelled tvm/generated are from our own compiler.
KERNELS = "alone"

# The C compiler's flag for each value of the option "objective", the default first.
_OPTIMISE = {"latency": "-O2", "flash": "-Os"}
_OBJECT_FILE = "model.o"
# The models for which this compiler is left out when compilers are compared automatically.
_SITS_OUT = (
    SitsOut(
        why="it is slower than native on float models of 100,000 MACs or more",
        dtypes=(DType.FLOAT32,),
        least_macs=100_000,
    ),
    SitsOut(why="it has no kernel for trees", trees=True),
    SitsOut(
        why="it is slower than native on int8 models",
        dtypes=(DType.INT8,),
        objectives=("latency",),
    ),
    # In int8 it has the least flash for MLPerf Tiny's kws, but not for the larger ic and vww.
    SitsOut(
        why="it is slower and larger than native on models of 5 million MACs or more",
        least_macs=5_000_000,
    ),
)
PRELOADED_MODULES = ("tinymlaas.compiler.warm", "tinymlaas.models.onnx.warm")
"""The modules to preload for sandboxed compile jobs."""


def describe() -> CompilerDescription:
    """Describe the tvm compiler's version, operators and options, without importing TVM."""
    return CompilerDescription(
        name=NAME,
        version=release.installed_version(),
        cores=non_custom_cores(),
        operators=list_supported(),
        kernels=(KERNELS,),
        options={
            "objective": tuple(_OPTIMISE),
            "fma": ("auto", "on", "off"),
            "separate-io": ("on", "off"),
        },
        # One variant without options: a build takes seconds, so only the job's objective is tried.
        variants=({},),
        sits_out=_SITS_OUT,
        estimates=True,
        abilities=Abilities(
            features=True, streams=True, state=True, converted_int8=True, emulates_integers=True
        ),
    )


def supports(task: CompileTask) -> Support:
    """Return the reasons, if any, why TVM cannot compile the model; does not import TVM."""
    return Support(reasons=tuple(dict.fromkeys(unsupported_reasons(task))))


def _needs_llvm_object(task: CompileTask) -> bool:
    """Return whether the core has no C compiler here, so that TVM's own LLVM must serve."""
    return why_cannot_link(task.target.core) is not None


def estimate(task: CompileTask) -> Estimate:
    """Return the flash and RAM that the module of `task` will need, without importing TVM."""
    return estimate_from_summary.sizes(task)


def compile(task: CompileTask, model: bytes, out: Path) -> Compiled:
    """Compile the model with TVM, and write its C sources or object file into `out`.

    Raises:
        UnsupportedModel: the model cannot be compiled.
    """
    from tinymlaas.compiler.placed import no_streaming_note
    from tinymlaas.workers.compilers.tvm.generate import generate

    if reasons := supports(task).reasons:
        raise UnsupportedModel(*reasons)
    options = compile_task_options(task)
    as_object = _needs_llvm_object(task)
    if as_object and (task.summary.stream is not None or task.summary.front_end is not None):
        raise UnsupportedModel(
            "--features, --stream and --state need a C compiler for this core, "
            "and none is installed. Run 'tinymlaas doctor' to see how to install one"
        )
    module = generate(model, task.format, task.target, task.name, options, task.summary)
    built = module.built
    answer = built.to_record(task, NAME, release.installed_version())
    notes = (*answer.notes, *_float_note(module.emulated), *no_streaming_note(task.summary, NAME))
    answer = answer.model_copy(update={"notes": notes, "emulated": bool(module.emulated)})
    if as_object:
        (out / _OBJECT_FILE).write_bytes(module.emit_object())
        return answer.model_copy(update={"sources": (), "layers": (), "objects": (_OBJECT_FILE,)})
    built.write(out)
    flags = (_OPTIMISE["flash" if built.optimises_for_size else "latency"], *built.cflags)
    return answer.model_copy(update={"cflags": flags})


def _float_note(operators: Sequence[str]) -> tuple[str, ...]:
    """Return the note for a module that computes these quantised `operators` in float."""
    if not operators:
        return ()
    return (f"TVM computes {', '.join(operators)} in float, and may round otherwise",)
