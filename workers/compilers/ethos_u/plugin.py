"""The compiler plugin interface for ``ethos-u``: describe, supports, compile."""

from __future__ import annotations

from importlib import metadata
from pathlib import Path

from tinymlaas.compiler.lower.table import BEYOND_TFLM, OPERATORS
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.accelerators import ETHOS_U
from tinymlaas.contract.compiler import (
    AcceleratorWork,
    ArenaPlan,
    Compiled,
    CompilerDescription,
    CompileTask,
    OperatorSupport,
    Support,
)
from tinymlaas.contract.model import ModelFormat
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import cores_of
from tinymlaas.workers.compilers.ethos_u.compile_model import CACHE_LINE, NPU_FILE, build

NAME = "ethos-u"
_VELA = "ethos-u-vela"


def describe() -> CompilerDescription:
    """Describe this compiler. It takes what our kernels take, since any may stay on the core."""
    return CompilerDescription(
        name=NAME,
        version=metadata.version(_VELA),
        cores=cores_of(CoreFamily.CORTEX_M),
        accelerators=ETHOS_U,
        operators=tuple(
            OperatorSupport(
                format=ModelFormat.TFLITE,
                dtype=dtype,
                operators=tuple(name for name in names if (name in BEYOND_TFLM) != exact),
                exact=exact,
            )
            for dtype, names in OPERATORS.items()
            for exact in (True, False)
        ),
        options={"objective": ("latency", "ram"), "separate-io": ("on", "off")},
    )


def supports(task: CompileTask) -> Support:
    """Return why `task` cannot be compiled, as far as its summary shows."""
    if task.target.accelerator not in ETHOS_U:
        return Support(reasons=("the board has no Ethos-U",))
    unknown = [u for u in task.summary.operators if u.name not in OPERATORS.get(u.dtype, ())]
    return Support(reasons=tuple(use.unsupported for use in unknown))


def compile(task: CompileTask, model: bytes, out: Path) -> Compiled:
    """Compile `task` into the folder `out`.

    Raises:
        UnsupportedModel: see `compile_model.build`.
    """
    asked = parse(task.options)
    module = build(model, task.name, task.target, least_ram=asked.least_ram, overlap=asked.overlap)
    answer = module.built.compiled(task, NAME, metadata.version(_VELA))
    module.write(out)
    work = AcceleratorWork(
        cycles=module.optimised.cycles,
        macs=module.optimised.macs,
        flash_bytes=sum(map(len, module.constants.values())),
        ram_bytes=module.shared,
    )
    return answer.model_copy(
        update={
            "entry": f"{task.name}_run",
            "sources": (*answer.sources, NPU_FILE),
            "arena": ArenaPlan(size=answer.arena.size, alignment=CACHE_LINE),
            "weight_bytes": answer.weight_bytes + work.flash_bytes,
            "accelerator": work,
        }
    )
