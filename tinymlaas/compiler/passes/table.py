"""Lists the optimisation passes in the order in which they run, with the option that
disables each.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial

from tinymlaas.compiler.layers.float32 import ConvF32Layer
from tinymlaas.compiler.layers.loop import LoopLayer
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.compiler.passes.axis_order import cancel_transposes
from tinymlaas.compiler.passes.clamps import move_clamps
from tinymlaas.compiler.passes.dead_channels import drop_dead_channels
from tinymlaas.compiler.passes.fusion import (
    drop_unread,
    fuse_activations,
    fuse_activations_keeping_tables,
    fuse_float_clamps_and_adds,
    scalar_ops_to_lookup_tables,
)
from tinymlaas.compiler.passes.idle_operands import drop_idle_operands
from tinymlaas.compiler.passes.padding import fuse_padding
from tinymlaas.compiler.passes.special_cases import simplify_convolutions
from tinymlaas.compiler.passes.tables_of_chains import tabulate_chains
from tinymlaas.compiler.passes.tables_of_floats import tabulate_floats
from tinymlaas.compiler.passes.transposes import fold_transposes
from tinymlaas.compiler.passes.tree_labels import fuse_tree_labels, regularise_trees
from tinymlaas.compiler.switches import Switches

PASSES: tuple[tuple[str, Callable[[Program], Program]], ...] = (
    ("special-cases", fuse_tree_labels),
    ("constant-folding", scalar_ops_to_lookup_tables),
    ("constant-folding", fold_transposes),
    ("constant-folding", partial(fold_transposes, kind=ConvF32Layer)),
    ("reshape-removal", cancel_transposes),
    ("pad-fusion", fuse_padding),
    ("activation-fusion", tabulate_floats),
    ("activation-fusion", drop_idle_operands),
    ("activation-fusion", tabulate_chains),
    ("activation-fusion", fuse_activations),
    ("activation-fusion", fuse_float_clamps_and_adds),
    ("activation-fusion", move_clamps),
    ("special-cases", simplify_convolutions),
    ("dead-channels", drop_dead_channels),
)
# These remove int8 tensors, or parts of them, so a `stepwise` build, which shows every rounded
# result, skips them. No pass changes an integer result.
_HIDING = (
    tabulate_floats,
    drop_idle_operands,
    tabulate_chains,
    fold_transposes,
    cancel_transposes,
    fuse_padding,
    fuse_activations,
    drop_dead_channels,
)
# Which steps these passes leave depends on trained values. An updatable module must have the same
# steps for any weights, so it runs these replacements.
# (An updatable module is one that can take retrained weights without new code.)
_BY_VALUE: dict[object, Callable[[Program], Program]] = {
    scalar_ops_to_lookup_tables: partial(scalar_ops_to_lookup_tables, by_value=False),
    fuse_padding: partial(fuse_padding, by_value=False),
    tabulate_chains: partial(tabulate_chains, by_value=False),
    fuse_activations: fuse_activations_keeping_tables,
    drop_dead_channels: lambda program: program,
}
# Updatable modules of earlier releases have the steps that these would remove, and a retrained
# model must give the same steps.
_NOT_IF_UPDATABLE = (cancel_transposes, drop_idle_operands)


def optimise(program: Program, switches: Switches) -> Program:
    """Return `program` after all optimisation passes that `switches` enables."""
    program = drop_unread(program)
    program = regularise_trees(program) if switches.updatable else program
    for option, apply in PASSES:
        if switches.updatable and apply in _NOT_IF_UPDATABLE:
            continue
        if switches.is_on(option) and not (switches.stepwise and apply in _HIDING):
            # Kernels are fastest with groups of four channels, so a few dead ones may stay.
            keeps_whole_words = apply is drop_dead_channels and switches.for_speed
            if switches.updatable and apply in _BY_VALUE:
                program = _BY_VALUE[apply](program)
            else:
                program = (
                    drop_dead_channels(program, words=True) if keeps_whole_words else apply(program)
                )
    if switches.updatable:
        program = program.rewrite_steps(partial(_optimise_loop_body, switches))
    return program


def _optimise_loop_body(switches: Switches, step: Step) -> Step | None:
    if not isinstance(step.layer, LoopLayer):
        return None
    body = optimise(step.layer.body, switches).with_outputs_copied()
    return replace(step, layer=replace(step.layer, body=body))
