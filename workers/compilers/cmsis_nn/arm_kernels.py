"""Chooses Arm's CMSIS-NN kernel for each layer, falling back to ours where there is none."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any

from tinymlaas.compiler import layers
from tinymlaas.compiler.kernels.choice.table import generic_kernel, specialised_kernels
from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.layers.matmul import MatMulLayer
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.workers.compilers.cmsis_nn.calls import (
    batch_matmul,
    convolution,
    convolution_s16,
    elementwise,
    movement,
    pooling,
    recurrent,
)
from tinymlaas.workers.compilers.cmsis_nn.calls.call import MAIN_HEADER, Call, CallSite, NoKernel
from tinymlaas.workers.compilers.cmsis_nn.source.users_library import UsersCmsisNn
from tinymlaas.workers.compilers.source_trees.arm_buffers import ScratchBuffer, compute_sizes
from tinymlaas.workers.compilers.source_trees.arm_tree import CmsisNnTree

# For each type of layer, the function that generates its CMSIS-NN call.
_CALLS: dict[type, Callable[[Any, CallSite], Call]] = {
    layers.AddLayer: elementwise.add,
    layers.ConvLayer: convolution.conv,
    layers.ConvS16Layer: convolution_s16.conv,
    layers.DenseLayer: convolution.dense,
    layers.DepthwiseLayer: convolution.depthwise,
    layers.DepthwiseS16Layer: convolution_s16.depthwise,
    layers.ElementwiseLayer: elementwise.binary,
    layers.LstmLayer: recurrent.lstm,
    layers.LutLayer: elementwise.relu_from_table,
    layers.MoveLayer: movement.pad_concat_or_transpose,
    layers.PoolLayer: pooling.pool,
    layers.PoolS16Layer: pooling.pool,
    layers.ReshapeLayer: movement.reshape,
    layers.SigmoidS16Layer: elementwise.sigmoid,
    layers.ReluS16Layer: elementwise.relu_s16,
    layers.SoftmaxLayer: pooling.softmax,
    layers.SoftmaxS16Layer: pooling.softmax_s16,
    layers.SvdfLayer: recurrent.svdf,
    layers.TransposeConvLayer: convolution.transpose_conv,
    MatMulLayer: batch_matmul.matmul,
}


@dataclass(frozen=True)
class Kernels:
    """The kernels of a model's layers.

    Attributes:
        codes: The C code of each layer.
        ours: For each layer without a CMSIS-NN kernel, the reason.
        reserved_buffers: Each buffer of the calls, with the bytes that it has.
    """

    codes: list[KernelCode]
    ours: dict[str, str]
    reserved_buffers: list[tuple[ScratchBuffer, int]]


def generate(
    model_layers: Sequence[layers.Layer],
    entry: str,
    context: KernelContext,
    tree: CmsisNnTree | UsersCmsisNn,
    header: str = MAIN_HEADER,
) -> Kernels:
    """Generate each layer's CMSIS-NN call, which includes `header`.

    `entry` is the module's run function, after which the layers' functions are named. `tree` is a
    CMSIS-NN source tree on this machine, or stands for the user's own copy of unknown release.

    Scratch sizes come from a tree's own size functions; for the user's copy they are bounds.

    Raises:
        ToolchainError: the size functions do not compile or run here.
    """
    sites = [
        CallSite(f"{entry}_l{number}", tree, context.target, header)
        for number in range(len(model_layers))
    ]
    calls = dict[int, Call]()
    codes = dict[int, KernelCode]()
    fallback_reasons = dict[str, str]()
    for number, (layer, site) in enumerate(zip(model_layers, sites, strict=True)):
        try:
            calls[number] = _CALLS.get(type(layer), _raise_no_kernel)(layer, site)
        except NoKernel as lack:
            codes[number] = _fallback(layer, site, context, lack)
            fallback_reasons[site.function] = str(lack)
    buffers = [
        ScratchBuffer(size, c.structs) for c in calls.values() for size in c.buffers.values()
    ]
    if isinstance(tree, CmsisNnTree):
        all_sizes = compute_sizes(buffers, tree)
    else:
        owners = (model_layers[number] for number, call in calls.items() for _ in call.buffers)
        all_sizes = [tree.bound_scratch_bytes(layer) for layer in owners]
    # Each call takes its own sizes from the iterator, in order.
    sizes = iter(all_sizes)
    for number, call in calls.items():
        codes[number] = call.to_kernel_code(sites[number], list(islice(sizes, len(call.buffers))))
    reserved_buffers = list(zip(buffers, all_sizes, strict=True))
    return Kernels(
        [codes[number] for number in range(len(model_layers))], fallback_reasons, reserved_buffers
    )


def _raise_no_kernel(layer: layers.Layer, site: CallSite) -> Call:
    raise NoKernel


def _fallback(
    layer: layers.Layer, site: CallSite, context: KernelContext, lack: NoKernel
) -> KernelCode:
    """Return one of our own kernels for a layer that CMSIS-NN cannot compute.

    Our generic kernels that have Arm's names cannot be linked beside Arm's, so they are not used.
    """
    code = generic_kernel(layer, site.function, context)
    if not any(name.startswith("arm_") for name in code.library):
        return code
    # A specialised kernel is generated for one layer. The first is taken, if there is one. It is
    # given no options, so that, like Arm's kernels, it is the same for speed and for size.
    for specialised_code in specialised_kernels(layer, site.function, KernelContext(site.target)):
        return specialised_code
    remedy = "name a newer release" if isinstance(site.tree, CmsisNnTree) else "name a source tree"
    raise UnsupportedModel(f"{lack}: {remedy}, or use --compiler native")


def fallback_notes(stand_ins: Iterable[tuple[str, str]]) -> tuple[str, ...]:
    """Return notes that say which layers use our kernels instead of CMSIS-NN's, and why.

    `stand_ins` has a pair for each such layer: the model's operator that it came from, and why.
    """
    grouped: dict[str, list[str]] = {}
    for origin, reason in stand_ins:
        grouped.setdefault(reason, []).append(origin)
    return tuple(
        f"tinymlaas's own kernels compute {', '.join(dict.fromkeys(origins))} ({shared_reason})"
        for shared_reason, origins in grouped.items()
    )
