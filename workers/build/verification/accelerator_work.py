"""Adds an NPU's work, as its compiler reports it, to the traced work of the core."""

from __future__ import annotations

from tinymlaas.contract.module.compiler import AcceleratorWork
from tinymlaas.contract.module.timing import LayerWork, ModuleWork, Work


def add_accelerator_cycles(
    traced: ModuleWork | None, reported: AcceleratorWork | None
) -> ModuleWork | None:
    """Add the NPU's cycles, as one more layer, to the traced work of the CPU that waits for it."""
    if traced is None or reported is None:
        return traced
    layer = LayerWork(
        operator="NPU",
        name="",
        macs=reported.macs,
        flash_bytes=reported.flash_bytes,
        ram_bytes=reported.ram_bytes,
        work=Work(cycles=0, accelerator_cycles=reported.cycles),
    )
    total = traced.total.model_copy(
        update={"accelerator_cycles": reported.cycles, "accelerator_jobs": reported.jobs}
    )
    return traced.model_copy(update={"total": total, "layers": (layer, *traced.layers)})
