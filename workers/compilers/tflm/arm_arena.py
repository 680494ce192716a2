"""Computes an upper bound on the extra arena that TFLM needs with CMSIS-NN's kernels.

The requests are those of the ``Prepare`` functions in TFLM's ``kernels/cmsis_nn/`` (90b983c to
0afb624). If the arena is too small after all, the module fails to start when it is verified.
"""

from __future__ import annotations

from tinymlaas.compiler.kernels.common.cmsis_call import dims_structs, tile_of
from tinymlaas.compiler.kernels.common.code import braces
from tinymlaas.contract.device import CapabilityClass, Mve
from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph import Operator, from_tflite
from tinymlaas.workers.compilers.source_trees.arm_buffers import (
    ScratchBuffer,
    compute_sizes,
    pad_for_helium,
    size_function_suffix,
)
from tinymlaas.workers.compilers.source_trees.arm_tree import CmsisNnTree

INTEGERS = (DType.INT8, DType.INT16)
_ALIGNMENT = 16
_BUFFER_OVERHEAD_BYTES = 64  # bytes for the records and the alignment of an operator's buffers
_LSTM_PARAMS_BYTES = 512  # a cmsis_nn_lstm_params, and the alignment of eight arrays of sums
_LSTM = "UNIDIRECTIONAL_SEQUENCE_LSTM"
_SIZE_ARGUMENTS = "(&params, &input, &filter, &output)"


def extra_arena_bytes(model: bytes, target: CapabilityClass, tree: CmsisNnTree) -> int:
    """Return the extra TFLM arena bytes for CMSIS-NN: persistent data plus the largest scratch.

    Raises:
        ToolchainError: the tree's size functions do not compile or run here.
    """
    total_persistent = 0
    buffers = []
    for graph in from_tflite.read(model).iter_with_subgraphs():
        for operator in graph.operators:
            if operator.outputs and operator.outputs[0].element_type in INTEGERS:
                persistent = _persistent_bytes(operator, target)
                scratch = _plan_scratch(operator, target, tree)
                if persistent or scratch:
                    total_persistent += persistent + _BUFFER_OVERHEAD_BYTES
                buffers += [scratch] if scratch else []
    return (
        -(-(total_persistent + max(compute_sizes(buffers, tree), default=0)) // _ALIGNMENT)
        * _ALIGNMENT
    )


def _persistent_bytes(operator: Operator, target: CapabilityClass) -> int:
    """Return the persistent arena bytes in which a CMSIS-NN operator keeps its weight sums."""
    if operator.name not in (_LSTM, "FULLY_CONNECTED", "SVDF"):
        return 0
    # The rows of the weights. An LSTM's input 2 holds the forget gate's input weights.
    rows = operator.inputs[2 if operator.name == _LSTM else 1].shape[0]
    is_int16 = operator.outputs[0].element_type is DType.INT16
    if operator.name == _LSTM:
        # Four gates have two arrays of sums each. A sum is an int64 for int16, and else an int32.
        return _LSTM_PARAMS_BYTES + 8 * rows * (8 if is_int16 else 4)
    # Only the int8 kernels for Helium keep sums, one int32 for each row.
    return 4 * rows if target.mve is not Mve.NONE and not is_int16 else 0


def _plan_scratch(
    operator: Operator, target: CapabilityClass, tree: CmsisNnTree
) -> ScratchBuffer | None:
    """Return the scratch buffer that an operator's CMSIS-NN kernel requests, if any."""
    output = operator.outputs[0]
    suffix = size_function_suffix(target)
    bits = 16 if output.element_type is DType.INT16 else 8
    # The output's channels, or 1 for a scalar.
    depth = (1, *output.shape)[-1]
    match operator.name, bits:
        case "CONV_2D", _:
            size = f"arm_convolve_wrapper_s{bits}_get_buffer_size{suffix}{_SIZE_ARGUMENTS}"
            return ScratchBuffer(size, _convolution_structs(operator, "conv"))
        case "DEPTHWISE_CONV_2D", 8:
            bits = 4 if operator.inputs[1].type_name == "INT4" else 8
            size = f"arm_depthwise_conv_wrapper_s{bits}_get_buffer_size{suffix}{_SIZE_ARGUMENTS}"
            return ScratchBuffer(size, _convolution_structs(operator, "dw_conv"))
        case "TRANSPOSE_CONV", 8 if tree.defines("arm_transpose_conv_s8"):
            return ScratchBuffer(
                _transposed_size(tree), _convolution_structs(operator, "transpose_conv")
            )
        case "AVERAGE_POOL_2D" | "BATCH_MATMUL", _:  # a sum for each channel
            return ScratchBuffer(str(4 * depth))
        case "FULLY_CONNECTED", 8:  # sums; or a multiplier and a shift, if it is a convolution
            return ScratchBuffer(str(8 * depth if len(output.shape) > 2 else 0))
    return None


def _transposed_size(tree: CmsisNnTree) -> str:
    """Return the C expression for all scratch bytes of a transposed convolution."""
    name = "arm_transpose_conv_s8_get"
    if not tree.defines(f"{name}_reverse_conv_buffer_size"):
        return f"{name}_buffer_size(&input, &filter, &output)"
    flipped_filter_size = f"{name}_reverse_conv_buffer_size(&params, &input, &filter)"
    return f"{pad_for_helium(f'{name}_buffer_size{_SIZE_ARGUMENTS}')} + {flipped_filter_size}"


def _convolution_structs(operator: Operator, kind: str) -> list[str]:
    """Return the parameters and shapes of a convolution, as far as buffers depend on them."""
    # TRANSPOSE_CONV has its data as input 2, after the output's shape and the weights.
    data = operator.inputs[2 if kind == "transpose_conv" else 0]
    input_shape, weights, output_shape = (
        x.shape for x in (data, operator.inputs[1], operator.outputs[0])
    )
    stride = [operator.option(f"stride_{axis}") for axis in "hw"]
    dilation = [operator.option(f"dilation_{axis}_factor") for axis in "hw"]
    axes = zip(input_shape[1:3], weights[1:3], output_shape[1:3], stride, dilation, strict=True)
    # The padding before an axis is half of what the windows span beyond the input.
    padding = [max(0, (out - 1) * s + (taps - 1) * d + 1 - n) // 2 for n, taps, out, s, d in axes]
    steps = {"stride": stride, "padding": padding, "dilation": dilation}
    fields = [f".{name} = {tile_of(tuple(pair))}" for name, pair in steps.items()]
    if kind == "dw_conv":
        fields.append(f".ch_mult = {output_shape[3] // input_shape[3]}")
    return [
        f"static const cmsis_nn_{kind}_params params = {braces(*fields)};",
        *dims_structs(input=input_shape, filter=weights, output=output_shape),
    ]
