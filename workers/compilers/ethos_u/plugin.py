"""The compiler plugin interface for ``ethos-u``: describe, supports, compile."""

from __future__ import annotations

from collections.abc import Iterator
from importlib import metadata
from pathlib import Path

from tinymlaas.compiler.placed import CACHE_LINE, no_streaming_note
from tinymlaas.compiler.supported import exact_tflite_operators, tflite_operators
from tinymlaas.compiler.switches import Switches, parse
from tinymlaas.contract.accelerators import ETHOS_U
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.abilities import Abilities
from tinymlaas.contract.module.compiler import (
    AcceleratorWork,
    ArenaPlan,
    Compiled,
    CompilerDescription,
    CompileTask,
    MovableWeights,
    OperatorSupport,
    Support,
)
from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph.convert import unroll_tflite_loops
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import cores_in_families
from tinymlaas.workers.compilers.ethos_u.compile_model import NPU_FILE, NpuModule, build
from tinymlaas.workers.compilers.ethos_u.memories import Memories

NAME = "ethos-u"
_VELA = "ethos-u-vela"
_INTEGERS = (DType.INT8, DType.UINT8, DType.INT16)
_ONLY_INTEGERS = (
    "an Ethos-U computes only integers, and this model has no quantised layer "
    "(--calibration makes an int8 model of a float one)"
)


def describe() -> CompilerDescription:
    """Describe the Ethos-U compiler; it supports every operator that has a CPU kernel of ours."""
    return CompilerDescription(
        name=NAME,
        version=metadata.version(_VELA),
        cores=cores_in_families(CoreFamily.CORTEX_M),
        accelerators=ETHOS_U,
        operators=tuple(support for dtype in DType for support in _supported_operators(dtype)),
        abilities=Abilities(
            features=True,
            streams=True,
            state=True,
            ram_limit=True,
            integers_only=True,
            converted_int8=True,
        ),
        options={
            "objective": ("latency", "ram"),
            "separate-io": ("on", "off"),
            "weights": ("flash", "ram"),
        },
    )


def _supported_operators(dtype: DType) -> Iterator[OperatorSupport]:
    exact = exact_tflite_operators(dtype)
    for names, is_exact in ((exact, True), (tflite_operators(dtype) - exact, False)):
        if names:
            yield OperatorSupport(
                format=ModelFormat.TFLITE,
                dtype=dtype,
                operators=tuple(sorted(names)),
                exact=is_exact,
            )


def supports(task: CompileTask) -> Support:
    """Return the reasons, if any, why the model of `task` cannot be compiled for an Ethos-U."""
    if task.target.accelerator not in ETHOS_U:
        return Support(reasons=("the board has no Ethos-U",))
    uses = task.summary.operators
    if not any(use.dtype in _INTEGERS for use in uses):
        return Support(reasons=(_ONLY_INTEGERS,))
    unknown = [use for use in uses if use.name not in tflite_operators(use.dtype)]
    return Support(reasons=tuple(use.unsupported for use in unknown))


def compile(task: CompileTask, model: bytes, out: Path) -> Compiled:
    """Compile the model for an Ethos-U NPU and its CPU, and write the sources into `out`.

    Raises:
        UnsupportedModel: see `compile_model.build`.
    """
    switches = parse(task.options)
    if not switches.least_ram and any(use.name == "WHILE" for use in task.summary.operators):
        model = unroll_tflite_loops(model)  # the NPU has no loops, so they would stay on the core
    module = build(
        model,
        task.name,
        task.target,
        least_ram=switches.least_ram,
        max_ram=switches.ram,
        overlap=switches.overlap,
        summary=task.summary,
        memories=Memories.from_options(task.options),
    )
    answer = module.built.to_record(task, NAME, metadata.version(_VELA))
    module.write(out)
    work = AcceleratorWork(
        cycles=module.optimised.cycles,
        macs=module.optimised.macs,
        flash_bytes=sum(map(len, module.constants.values())),
        ram_bytes=module.shared,
        jobs=len(module.optimised.npu_operators),
    )
    notes = (*no_streaming_note(task.summary, NAME), *_weights_note(module, switches))
    return answer.model_copy(
        update={
            "entry": f"{task.name}_run",
            "init": f"{task.name}_setup",
            "sources": (*answer.sources, NPU_FILE),
            "arena": ArenaPlan(size=answer.arena.size, alignment=CACHE_LINE),
            "weight_bytes": answer.weight_bytes + work.flash_bytes,
            "accelerator": work,
            "movable_weights": _describe_movable_weights(module),
            "notes": (*answer.notes, *notes),
        }
    )


def _describe_movable_weights(module: NpuModule) -> MovableWeights | None:
    if module.cycles_from_ram is None:
        return None
    size = len(module.optimised.weights)
    return MovableWeights(
        array_bytes=(size,), total_bytes=size, accelerator_cycles=module.cycles_from_ram
    )


def _weights_note(module: NpuModule, switches: Switches) -> tuple[str, ...]:
    """Return what the user must know after asking for weights in RAM."""
    if not switches.resident:
        return ()
    if module.weights_offset is None:
        size = len(module.optimised.weights)
        return (
            f"--option weights=ram has no effect: the NPU's {size:,} B of weights stay in flash, "
            "since they are copied only if all of them fit",
        )
    return (
        "the NPU reads its weights from the arena. Let the driver's region 0 reach that RAM "
        "(NPU_REGIONCFG_0), and keep the flash on for the NPU's commands",
    )
