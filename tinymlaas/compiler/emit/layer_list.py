"""Lists a module's layers for its profile: their C functions, names, MACs and RAM."""

from __future__ import annotations

from tinymlaas.compiler.emit.slow_layers import explain_slow_layers
from tinymlaas.compiler.emit.source import ModuleSource
from tinymlaas.compiler.layers.macs import macs_of
from tinymlaas.compiler.layers.strips import StripsLayer
from tinymlaas.compiler.memory.arena import live_bytes
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.module.compiler import MAX_LAYER_NAME_CHARS, CompiledLayer


def layer_list(
    module: ModuleSource, switches: Switches, target: CapabilityClass | None = None
) -> tuple[CompiledLayer, ...]:
    """Return the layers that have code, in the order in which they run.

    If we chose their kernels for a `target`, those that have lost a fast one say why.
    """
    slow = explain_slow_layers(module, target, switches) if target else {}
    values = module.program.values
    # For each step, the bytes of the tensors that are alive while it runs.
    in_use = live_bytes(module.program, module.codes, switches)
    return tuple(
        CompiledLayer(
            function=function,
            operator=step.origin[:MAX_LAYER_NAME_CHARS],
            name=values[step.outputs[0]].name[:MAX_LAYER_NAME_CHARS] if step.outputs else "",
            macs=macs_of(step.layer),
            ram_bytes=in_use[index] + code.scratch_bytes,
            why_slow=slow.get(function, ""),
        )
        # A `StripsLayer` fuses several layers that run a few rows at a time. Each is listed itself,
        # with the RAM of the whole cascade.
        for index, outer_step, code in module.live_steps()
        for step, function in (
            zip(outer_step.layer.steps, outer_step.layer.functions, strict=True)
            if isinstance(outer_step.layer, StripsLayer)
            else [(outer_step, code.function)]
        )
    )
