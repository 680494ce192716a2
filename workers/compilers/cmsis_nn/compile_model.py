"""Compiles an integer model to calls of Arm's kernels."""

from __future__ import annotations

from dataclasses import dataclass

from tinymlaas.compiler.built_module import BuiltModule
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.pipeline import assemble, to_graph, to_program, unroll_while_loops
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.workers.compilers.cmsis_nn import arm_kernels
from tinymlaas.workers.compilers.cmsis_nn.calls import batch_matmul
from tinymlaas.workers.compilers.cmsis_nn.calls.call import MAIN_HEADER
from tinymlaas.workers.compilers.cmsis_nn.source.module_files import header_name
from tinymlaas.workers.compilers.cmsis_nn.source.users_library import UsersCmsisNn
from tinymlaas.workers.compilers.source_trees.arm_buffers import ScratchBuffer
from tinymlaas.workers.compilers.source_trees.arm_tree import CmsisNnTree


@dataclass(frozen=True)
class CmsisNnModule:
    """A module of CMSIS-NN calls.

    Attributes:
        built: Its C and its memory plan.
        notes: Which layers our own kernels compute, and why.
        reserved_buffers: Each scratch buffer of the calls, with the bytes that it has.
    """

    built: BuiltModule
    notes: tuple[str, ...]
    reserved_buffers: list[tuple[ScratchBuffer, int]]


def build(
    data: bytes,
    entry: str,
    target: CapabilityClass,
    switches: Switches,
    tree: CmsisNnTree | UsersCmsisNn,
    *,
    fmt: ModelFormat = ModelFormat.TFLITE,
    with_debug_copies: bool = False,
    summary: ModelSummary | None = None,
) -> CmsisNnModule:
    """Compile a model to calls of the CMSIS-NN in a `tree`, or of the user's own copy.

    `with_debug_copies` also keeps copies of the tensors between its layers, at the arena's end.
    With a `summary` of the model, the module also has what that describes around the network:
    feature extraction, a sliding window over streamed input, and state between inferences.
    `entry` names the module's run function, and `switches` are the compiler's options.

    Raises:
        InvalidModel: the file is damaged.
        UnsupportedModel: operators or options that are not supported, one reason each; or the
            module would have none of Arm's code.
    """
    lowerings = {batch_matmul.OPERATOR: batch_matmul.lower_matmul}
    graph = unroll_while_loops(to_graph(data, fmt, switches))
    program = to_program(graph, switches, summary, lowerings=lowerings)
    context = KernelContext(target, switches)
    header = MAIN_HEADER if isinstance(tree, CmsisNnTree) else header_name(entry)
    kernels = arm_kernels.generate(
        [step.layer for step in program.steps], entry, context, tree, header
    )
    built = assemble(
        program, entry, target, switches, kernels.codes, with_debug_copies=with_debug_copies
    )
    # The steps that the module really runs. A kernel's `external` names the Arm functions it calls.
    live_steps = built.module.live_steps()
    fallback_reasons = kernels.ours
    notes = arm_kernels.fallback_notes(
        (step.origin, fallback_reasons[kernel.function])
        for _, step, kernel in live_steps
        if kernel.function in fallback_reasons
    )
    if not any(code.external for _, _, code in live_steps):
        raise UnsupportedModel("CMSIS-NN would compute none of its layers: use --compiler native")
    return CmsisNnModule(built, notes, kernels.reserved_buffers)
