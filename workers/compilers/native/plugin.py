"""The compiler plugin interface for ``native``, our own compiler: describe, supports, compile.

It has two kernel libraries. PORTABLE has only our kernels. With WITH_TVM, TVM generates those that
we lack. A variant is a set of options that is tried in competition with the others. A conditional
one is tried only for the cores, operators and types that it names.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager
from functools import cache
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING

from tinymlaas import __version__
from tinymlaas.compiler.lower.onnx_operators import (
    INTEGER_OPERATORS,
    USUALLY_DECOMPOSED,
    onnx_operators,
)
from tinymlaas.compiler.lower.table import COMMON_OPERATORS
from tinymlaas.compiler.supported import exact_tflite_operators, tflite_operators
from tinymlaas.compiler.switches import OPTIONS, SMALL_KERNELS, compile_task_options, parse
from tinymlaas.compiler.update_limits import WAY_ON, find_conflicts
from tinymlaas.contract.compiler_names import (
    MEMORIES,
    MULTIPLIER,
    NATIVE,
    PORTABLE,
    STEPS,
    UNALIGNED,
    WEIGHTS_BLOCK,
    WITH_TVM,
)
from tinymlaas.contract.device import Core
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.abilities import Abilities
from tinymlaas.contract.module.compiler import (
    Compiled,
    CompilerDescription,
    CompileTask,
    ConditionalVariant,
    Estimate,
    OperatorSupport,
    Support,
)
from tinymlaas.contract.tensors import DType
from tinymlaas.module.toolchain.cross_compilers import why_cannot_link
from tinymlaas.targets.cores import RECORDS, record_of
from tinymlaas.workers.compilers.tvm import estimate_from_summary, release, supported_operators

if TYPE_CHECKING:  # only jobs of the sandbox load the compiler itself
    from tinymlaas.compiler.built_module import BuiltModule

NAME = NATIVE
_NO_TVM = "TVM could supply the operators that we lack, but it is not installed (the extra 'tvm')"
_INTEGERS = (DType.INT8, DType.UINT8, DType.INT16)

# Layers share generic kernels, while a specialised kernel serves one layer. So generic kernels are
# slower, but smaller where there are many layers. Only specialised ones have an objective.
_GENERIC = ConditionalVariant(
    options={"objective": "latency", "specialise": "off"},
    cores=tuple(record.name for record in RECORDS),
    operators=(*COMMON_OPERATORS[DType.INT8], *INTEGER_OPERATORS[DType.INT8]),
    dtypes=_INTEGERS,
)
# The fast kernels of these int16 layers take kilobytes, above all for their tables. Where flash is
# short, this variant does without them, and still has fast convolutions.
_WITHOUT_BULKY = ConditionalVariant(
    options={"objective": "flash", SMALL_KERNELS: "off"},
    cores=tuple(record.name for record in RECORDS if not record.small and not record.is_hosted),
    operators=("LOGISTIC", "TANH", "MUL"),
    dtypes=(DType.INT16,),
)
# Winograd's convolution is tried for large models, on cores that may have the DSP extension and
# have no Helium. `record.dsp` lists the values that the core's `dsp` flag can take.
WINOGRAD = ConditionalVariant(
    options={"objective": "latency", "convolution": "winograd"},
    cores=tuple(record.name for record in RECORDS if True in record.dsp and not record.mve),
    extensions=("dsp",),
    operators=("CONV_2D", "Conv", "QLinearConv"),
    dtypes=(DType.INT8, DType.UINT8),
    least_macs=1_000_000,
)
# TVM fuses what our decompositions compute in several layers, so either may win. Without
# decompositions our kernels refuse the model, and the build falls back to TVM's (`spare_kernels`).
_UNDECOMPOSED = ConditionalVariant(
    options={"decompose": "off"},
    cores=tuple(record.name for record in RECORDS),
    operators=tuple(sorted(USUALLY_DECOMPOSED & supported_operators.ONNX)),
    dtypes=(DType.FLOAT32, DType.INT8, DType.UINT8),
)
PRELOADED_MODULES = (
    "tinymlaas.compiler.stream.analysis",
    "tinymlaas.compiler.warm",
    "tinymlaas.workers.compilers.native.compile_model",
)
"""The modules to preload for sandboxed compile jobs."""


def describe() -> CompilerDescription:
    """Describe the native compiler. Its operators include those for which it relies on TVM."""
    has_tvm = find_spec("tvm") is not None
    return CompilerDescription(
        name=NAME,
        version=__version__,
        cores=tuple(core for core in Core if not why_cannot_link(core)),
        operators=_supported_operators(),
        kernels=(PORTABLE, WITH_TVM),
        unavailable={} if has_tvm else {WITH_TVM: _NO_TVM},
        options={
            **OPTIONS,
            "fma": ("auto", "on", "off"),
            "integer-onnx": ("on", "off"),
            "decompose": ("on", "off"),
            SMALL_KERNELS: ("on", "off"),
            "weights": ("flash", "ram"),
            "library": ("own", "esp-nn"),
            MULTIPLIER: ("software", "hardware"),
            STEPS: ("none", "layers"),
            MEMORIES: ("one", "two"),
            UNALIGNED: ("on", "off"),
            WEIGHTS_BLOCK: ("none", "on"),  # a candidate's name shows every option that is "off"
        },
        variants=({"objective": "latency"}, {"objective": "flash"}),
        conditional_variants=(_GENERIC, _WITHOUT_BULKY, WINOGRAD, *[_UNDECOMPOSED] * has_tvm),
        estimates=True,
        taps=True,
        abilities=Abilities(
            features=True,
            streams=True,
            state=True,
            ram_limit=True,
            packed_weights=True,
            drops_weights=True,
            sizes_compression=True,
            spare_kernels={WITH_TVM: PORTABLE},
            quick=True,
            compares_variants=True,
            int8_weights=True,
        ),
    )


@cache
def _supported_operators() -> tuple[OperatorSupport, ...]:
    return tuple(
        support
        for fmt in ModelFormat
        for dtype in DType
        for support in _support_for(fmt, dtype)
        if support.operators
    )


def operators_without_tvm(fmt: ModelFormat, dtype: DType) -> set[str]:
    """Return the operators on `dtype` that our own kernels compute."""
    return onnx_operators(dtype) if fmt is ModelFormat.ONNX else tflite_operators(dtype)


def _support_for(fmt: ModelFormat, dtype: DType) -> Iterator[OperatorSupport]:
    """Yield the operators that match TFLite Micro bit for bit, then the other supported ones."""
    exact = exact_tflite_operators(dtype) if fmt is ModelFormat.TFLITE else set()
    inexact_operators = (
        operators_without_tvm(fmt, dtype) | supported_operators.names_for(fmt, dtype)
    ) - exact
    yield OperatorSupport(format=fmt, dtype=dtype, operators=tuple(sorted(exact)), exact=True)
    yield OperatorSupport(format=fmt, dtype=dtype, operators=tuple(sorted(inexact_operators)))


def supports(task: CompileTask) -> Support:
    """Return the reasons, if any, why the native compiler cannot compile the model of `task`."""
    supported_pairs = {
        (support.dtype, name)
        for support in _supported_operators()
        if support.format is task.format
        for name in support.operators
    }
    unknown = [
        use for use in task.summary.operators if (use.dtype, use.name) not in supported_pairs
    ]
    unknown.sort(key=lambda use: use.indices[0])
    reasons = [*supported_operators.check_tensor_types(task), *(use.unsupported for use in unknown)]
    if task.options.get("library") == "esp-nn" and not record_of(task.target.core).idf_target:
        reasons.append(
            "library=esp-nn is for Espressif's chips: choose one, or leave the option out"
        )
    if task.options.get(UNALIGNED) == "off" and task.target.core.hosted:
        reasons.append("unaligned=off is for microcontrollers: choose one, or leave the option out")
    reasons += find_conflicts(task.target, switches := parse(task.options))
    if switches.updatable and task.kernels == WITH_TVM:
        reasons.append(f"the kernels of TVM cannot take new weights: {WAY_ON}")
    if task.kernels not in (PORTABLE, WITH_TVM):
        reasons.append(
            f"there is no kernel library {task.kernels}: choose {PORTABLE} or {WITH_TVM}"
        )
    elif task.kernels == WITH_TVM and not find_spec("tvm"):
        reasons.append(_NO_TVM)
    return Support(reasons=tuple(reasons))


def needs_preload(task: CompileTask) -> bool:
    """Return whether compiling `task` will start TVM."""
    return task.kernels == WITH_TVM


def build_model(task: CompileTask, model: bytes) -> BuiltModule | None:
    """Run all passes, for `estimate_model` and `compile` together; None if TVM is needed.

    Raises:
        UnsupportedModel: the model cannot be compiled; see `compile_model.build`.
    """
    return None if task.kernels == WITH_TVM else _build_with_own_kernels(task, model)


def _build_with_own_kernels(task: CompileTask, model: bytes) -> BuiltModule:
    from tinymlaas.workers.compilers.native.compile_model import build

    return build(
        model,
        f"{task.name}_run",
        task.target,
        parse(compile_task_options(task)),
        fmt=task.format,
        with_debug_copies=task.tapped,
        summary=task.summary,
    )


def batch() -> AbstractContextManager[None]:
    """Return a context in which estimates of one model share what does not depend on the core."""
    from tinymlaas.workers.compilers.native.compile_model import reuse_programs

    return reuse_programs()


def estimate_model(task: CompileTask, model: bytes, built: BuiltModule | None = None) -> Estimate:
    """Return the flash and RAM that the module of `task` will need, without gcc and TVM.

    Unless it is `built` already, this runs all passes, since weights and arena depend on them.

    Raises:
        UnsupportedModel: the model cannot be compiled; see `compile_model.build`.
    """
    from tinymlaas.workers.compilers.native.compile_model import estimate_built

    if task.kernels == WITH_TVM:
        return estimate_from_summary.sizes(task)
    built = built or _build_with_own_kernels(task, model)
    return estimate_built(built, task.target)


def compile(
    task: CompileTask, model: bytes, out: Path, built: BuiltModule | None = None
) -> Compiled:
    """Compile the model to C with the native compiler, and write the sources into `out`.

    Raises:
        UnsupportedModel: the model cannot be compiled.
    """
    from tinymlaas.compiler.stream.analysis import macs_per_hop_note

    if reasons := supports(task).reasons:
        raise UnsupportedModel(*reasons)
    options = compile_task_options(task)
    version = ""
    if task.kernels == WITH_TVM:
        from tinymlaas.workers.compilers.native.with_tvm import generate

        built = generate(
            model,
            task.format,
            task.target,
            task.name,
            options,
            with_debug_copies=task.tapped,
            summary=task.summary,
        )
        version = release.installed_version()
    elif built is None:
        built = _build_with_own_kernels(task, model)
    flags = ("-Os", *built.cflags) if built.optimises_for_size else tuple(built.cflags)
    answer = built.to_record(task, NAME, __version__)
    built.write(out)
    notes = (*answer.notes, *macs_per_hop_note(task.summary))
    return answer.model_copy(update={"cflags": flags, "kernels_version": version, "notes": notes})
