"""Turns a program into a sequence of GPU kernel launches, and plans their memory.

The memory begins with the inputs and outputs as the caller has them. A runner copies those bytes
and launches the kernels; it needs to know nothing else. Behind them, each element of a tensor takes
a 32-bit word, so extra kernels unpack the inputs and pack the outputs. Tensors are known by their
`number` in the program, and `k` is the builder of one kernel.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from itertools import accumulate
from math import prod

import numpy as np

from tinymlaas.compiler import layers
from tinymlaas.compiler.kernels.common.code import Body, KernelCode
from tinymlaas.compiler.layers import float32 as float_layers
from tinymlaas.compiler.layers.step_check import check_steps
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.compiler.memory.arena import Layout
from tinymlaas.compiler.memory.debug_copies import TensorDebugCopy
from tinymlaas.compiler.memory.layout_check import check_layout
from tinymlaas.compiler.memory.planner import Buffer, plan
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.tensors import DType
from tinymlaas.workers.compilers.gpu import float_kernels, integer_kernels
from tinymlaas.workers.compilers.gpu.kernel import (
    BLOCK,
    ConstantBuffer,
    GpuKernel,
    GpuTensor,
    offset,
)

# For each type of layer, the function that generates its kernel.
_WRITERS: dict[type, Callable[..., None]] = {
    layers.AddLayer: integer_kernels.elementwise,
    layers.ConvLayer: integer_kernels.convolution,
    layers.DenseLayer: integer_kernels.dense,
    layers.DepthwiseLayer: integer_kernels.convolution,
    layers.DequantizeLayer: float_kernels.dequantize,
    layers.ElementwiseLayer: integer_kernels.elementwise,
    layers.LutLayer: integer_kernels.table,
    layers.PoolLayer: integer_kernels.pool,
    layers.QuantizeLayer: float_kernels.quantize,
    layers.ReduceLayer: integer_kernels.reduce,
    layers.RequantizeLayer: integer_kernels.requantize,
    layers.SoftmaxLayer: integer_kernels.softmax,
    float_layers.ActivationF32Layer: float_kernels.activation,
    float_layers.BinaryF32Layer: float_kernels.binary,
    float_layers.ConvF32Layer: float_kernels.convolution,
    float_layers.DepthwiseF32Layer: float_kernels.convolution,
    float_layers.PoolF32Layer: float_kernels.pool,
    float_layers.QuantizeRowsLayer: float_kernels.quantize_rows,
    float_layers.ReduceF32Layer: float_kernels.reduce,
    float_layers.SoftmaxF32Layer: float_kernels.softmax,
}
# The type of the word that holds an element. All other elements are held as int32.
_WORD_TYPES = {DType.FLOAT32: "float32", DType.UINT8: "uint32"}
# What every WebGPU device allows (its specification, "Limits").
_MAX_ELEMENTS = 65535 * BLOCK
_MAX_BYTES = 128 << 20


class LaunchPlan:
    """The GPU `kernels` of a model; `ends` are the word offsets of its inputs and outputs."""

    def __init__(self, program: Program, *, with_debug_copies: bool = False) -> None:
        """Generate all GPU kernels; `with_debug_copies` also keeps the inner tensors.

        Raises:
            UnsupportedModel: a layer has no kernel, or the model is too large.
            Failure: the program or its layout would compute wrong results.
        """
        _check_program_supported(program)
        check_steps(program)
        self.kernels: list[GpuKernel] = []
        # The copies of intermediate tensors, with which a debug module is compared layer by layer.
        self.kept: list[TensorDebugCopy] = []
        self.constants = ConstantBuffer()
        self._values = program.values
        sizes = [-(-program.values[n].nbytes // 4) for n in (*program.inputs, *program.outputs)]
        self.ends = [0, *accumulate(sizes)]
        # The word offset of each tensor by its number, and the size of the whole memory in words.
        self._places, self.words = _plan_memory(program, self.ends[-1])
        _check_buffer_size("tensors", 4 * self.words)
        _check_no_live_overlap(program, self._places, self.words)
        for number, start in zip(program.inputs, self.ends, strict=False):
            self._add_input_unpack_kernel(number, start)
        for index, step in enumerate(program.steps):
            self._add_step_kernels(step)
            _check_buffer_size("constants", len(self.constants.data))
            for number in step.outputs if with_debug_copies else ():
                self._record_intermediate(index, number)
        for number, start in zip(program.outputs, self.ends[len(program.inputs) :], strict=False):
            self._add_output_pack_kernel(number, start)

    def _new_kernel(self, kind: str) -> GpuKernel:
        self.kernels.append(GpuKernel(f"k{len(self.kernels)}_{kind}", self.constants))
        return self.kernels[-1]

    def _get_tensor(self, k: GpuKernel, number: int) -> GpuTensor:
        value = self._values[number]
        if value.data is not None:
            return k.constant(value.data)
        return k.tensor_at(self._places[number], _WORD_TYPES.get(value.dtype, "int32"))

    def _element_count(self, number: int) -> int:
        return prod(self._values[number].shape)

    def _add_step_kernels(self, step: Step) -> None:
        """Add the kernels that compute one step of the program."""
        layer = step.layer
        if isinstance(layer, layers.ReshapeLayer):
            # A reshape is one copy of `size` words from input 0, with the stride 1 on both sides.
            size = self._element_count(step.outputs[0])
            layer = layers.MoveLayer(size, 4, (layers.Region(0, (size,), (1,), (1,)),))
        if isinstance(layer, layers.MoveLayer):
            self._add_move_kernels(layer, step)
            return
        write = _WRITERS[type(layer)]
        k = self._new_kernel(write.__name__)
        write(k, layer, *(self._get_tensor(k, n) for n in (*step.inputs, *step.outputs)))

    def _add_move_kernels(self, layer: layers.MoveLayer, step: Step) -> None:
        """Add a kernel that fills the output, if the layer pads, and one for each copied region."""
        (target,) = step.outputs
        if layer.fill is not None:
            k = self._new_kernel("fill")
            fill = np.array([layer.fill], f"u{layer.itemsize}").view(self._values[target].dtype)
            self._get_tensor(k, target)[k.set_thread_count(layer.size)] = k.constant(fill)[0]
        for region in layer.regions:
            k = self._new_kernel("copy")
            coordinates = k.unravel_index(k.set_thread_count(prod(region.counts)), region.counts)
            x, y = self._get_tensor(k, step.inputs[region.source]), self._get_tensor(k, target)
            value = x[region.source_offset + offset(coordinates, region.source_strides)]
            y[region.target_offset + offset(coordinates, region.target_strides)] = value

    def _record_intermediate(self, step: int, number: int) -> None:
        """Copy a result of `step` to the memory's end, if it stands for a tensor of the model."""
        value = self._values[number]
        if value.source is not None:
            self.kept.append(TensorDebugCopy(step, number, 4 * self.words, value.source))
            self._add_output_pack_kernel(number, self.words)
            self.words += -(-value.nbytes // 4)

    def _add_input_unpack_kernel(self, number: int, start: int) -> None:
        k = self._new_kernel("input")
        item = k.set_thread_count(self._element_count(number))
        self._get_tensor(k, number)[item] = k.tensor_at(start, self._values[number].dtype)[item]

    def _add_output_pack_kernel(self, number: int, start: int) -> None:
        """Add a kernel that packs a tensor, with a word for each element, densely at `start`."""
        k = self._new_kernel("output")
        size = self._element_count(number)
        bits = 8 * self._values[number].dtype.itemsize
        item = k.set_thread_count(-(-size * bits // 32))
        word = k.declare(0)
        x = replace(self._get_tensor(k, number), dtype=np.dtype("int32"))
        with k.loop(32 // bits) as part:
            index = k.let(item * (32 // bits) + part)
            with k.if_block(index < size):
                word.value |= (
                    x[index] if bits == 32 else (x[index] & (1 << bits) - 1) << part * bits
                )
        k.tensor_at(start, "int32")[item] = word.value


def _check_program_supported(program: Program) -> None:
    """Raise UnsupportedModel, with all reasons, if a GPU cannot compute a layer or tensor."""
    supported_types = {*_WRITERS, layers.MoveLayer, layers.ReshapeLayer}
    reasons = [
        f"{s.origin}: no GPU kernel" for s in program.steps if type(s.layer) not in supported_types
    ]
    used = {n for step in program.steps for n in (*step.inputs, *step.outputs)}
    for value in (program.values[n] for n in sorted({*used, *program.inputs})):
        if value.persistent:
            reasons.append("a GPU module keeps no state between inferences")
        elif value.dtype in (DType.INT64, DType.FLOAT16):
            reasons.append(f"tensor {value.name!a}: GPU kernels have no {value.dtype}")
        elif prod(value.shape) > _MAX_ELEMENTS:
            reasons.append(f"tensor {value.name!a} has more than {_MAX_ELEMENTS:,} elements")
    if reasons:
        raise UnsupportedModel(*dict.fromkeys(reasons))


def _check_buffer_size(contents: str, size: int) -> None:
    if size > _MAX_BYTES:
        raise UnsupportedModel(
            f"its {contents} take {size:,} B on a GPU; the limit is {_MAX_BYTES:,}"
        )


def _check_no_live_overlap(program: Program, places: dict[int, int], words: int) -> None:
    """Verify that the GPU memory plan never overlaps tensors that are live together.

    Each element takes a word. The caller's input and output buffers are not part of the plan.
    """
    # Reuse the check of the CPU's arenas: with every tensor as int32, and kernels without scratch.
    wide = {number: replace(value, dtype=DType.INT32) for number, value in program.values.items()}
    layout = Layout({n: 4 * word for n, word in places.items()}, {}, 4 * words, frozenset(), {})
    codes = [KernelCode("", Body())] * len(program.steps)
    check_layout(replace(program, values=wide), codes, layout, overlap=True)


def _plan_memory(program: Program, start: int) -> tuple[dict[int, int], int]:
    """Plan GPU memory from word `start`; return each tensor's word offset, and the total words."""
    # The first and the last moment at which each tensor is used.
    lifetimes: dict[int, tuple[int, int]] = {}
    moments = [program.inputs, *((*s.inputs, *s.outputs) for s in program.steps), program.outputs]
    for moment, numbers in enumerate(moments):
        for number in numbers:
            if program.values[number].data is None:
                lifetimes[number] = lifetimes.get(number, (moment,))[0], moment
    memory_plan = plan(
        [Buffer(prod(program.values[n].shape), *life) for n, life in lifetimes.items()]
    )
    return {
        n: start + word_offset
        for n, word_offset in zip(lifetimes, memory_plan.offsets, strict=True)
    }, start + memory_plan.size
