"""Turns a program into a sequence of GPU kernels. Tensors are known by their numbers."""

from __future__ import annotations

import numpy as np

from tinymlaas.compiler.layers.normalisation import LayerNormF32Layer
from tinymlaas.compiler.layers.step_check import check_steps
from tinymlaas.compiler.layers.steps import Program
from tinymlaas.compiler.memory.debug_copies import TensorDebugCopy
from tinymlaas.compiler.passes.layer_norm import fuse_layer_norms
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.workers.compilers.gpu.fusion import find_reshaped, group_steps
from tinymlaas.workers.compilers.gpu.groups import Group
from tinymlaas.workers.compilers.gpu.kernels.epilogue import Epilogue
from tinymlaas.workers.compilers.gpu.kernels.movement import write_packing
from tinymlaas.workers.compilers.gpu.kernels.recurrent import split_off_input_products
from tinymlaas.workers.compilers.gpu.kernels.table import WRITERS
from tinymlaas.workers.compilers.gpu.kernels.teams import write_each_element
from tinymlaas.workers.compilers.gpu.language.expressions import WORD_BYTES
from tinymlaas.workers.compilers.gpu.language.kernel import MAX_BLOCKS, ConstantBuffer, GpuKernel
from tinymlaas.workers.compilers.gpu.language.tensors import MEMORY, GpuTensor, constant
from tinymlaas.workers.compilers.gpu.memory import MemoryPlan, allows_vectors
from tinymlaas.workers.compilers.gpu.support import check_supported

_MAX_BYTES = 128 << 20  # what every WebGPU device allows (its specification, "Limits")


class LaunchPlan:
    """A model's GPU `kernels` in their order, with their `memory` and `constants`.

    `debug_copies` are the copies of inner tensors, with which a debug module is compared layer by
    layer.
    """

    def __init__(self, program: Program, *, with_debug_copies: bool = False) -> None:
        """Write all kernels.

        Raises:
            UnsupportedModel: a layer has no kernel, or the model is too large.
            Failure: the program would compute wrong results.
        """
        check_steps(program)
        original_steps = program.steps
        check_supported(program, find_reshaped(program))
        if not with_debug_copies:
            program = fuse_layer_norms(program, lambda x: isinstance(x, LayerNormF32Layer))
        program = split_off_input_products(program)
        holders = find_reshaped(program)
        groups = group_steps(program, holders)
        outputs = [holders[number] for number in program.outputs]
        # A debug module shows each result that stands for a tensor of the model.
        debug_tensors = [
            (position, number)
            for position, step in enumerate(original_steps if with_debug_copies else ())
            for number in step.outputs
            if program.values[number].source and not program.values[number].persistent
        ]
        self._values = program.values
        self.memory = MemoryPlan(program, groups, outputs, {holders[n] for _, n in debug_tensors})
        _check_buffer_size("tensors", WORD_BYTES * self.memory.words)
        self.constants = ConstantBuffer(self.memory.first_state)
        self.kernels: list[GpuKernel] = []
        self.debug_copies: list[TensorDebugCopy] = []
        last_writers = {number: group for group in groups for number in group.outputs}
        for group in (None, *groups):
            if group is not None:
                self._add_group_kernel(group)
            for position, number in debug_tensors:
                if last_writers.get(holders[number]) is group:
                    self._add_debug_copy(position, number, holders[number])
        self.debug_copies.sort(key=lambda copy: copy.step)
        for number, start in zip(outputs, self.memory.output_starts, strict=True):
            if self.memory.starts.get(number) != start:
                self._add_packing_kernel(number, start)

    def _add_kernel(self, kind: str) -> GpuKernel:
        self.kernels.append(GpuKernel(f"k{len(self.kernels)}_{kind}", self.constants))
        return self.kernels[-1]

    def _find_tensor(self, k: GpuKernel, number: int) -> GpuTensor:
        if (data := self._values[number].data) is not None:
            return constant(k, data)
        return GpuTensor(
            k, MEMORY, self.memory.starts[number], self.memory.find_stored_type(number)
        )

    def _add_group_kernel(self, group: Group) -> None:
        leader = group.leader
        k = self._add_kernel(WRITERS[type(leader.layer)].name if leader else "elementwise")
        stored_outputs = [number for number in group.outputs if number in self.memory.starts]
        tensors = {n: self._find_tensor(k, n) for n in (*sorted(group.inputs), *stored_outputs)}
        epilogue = Epilogue(
            kernel=k,
            group=group,
            values=self._values,
            tensors=tensors,
            allows_vectors=allows_vectors(group),
        )
        if leader is None:
            write_each_element(k, epilogue, lambda _: None)
        else:
            inputs = [tensors[number] for number in leader.inputs]
            WRITERS[type(leader.layer)].write(k, leader.layer, epilogue, *inputs)
        if k.blocks > MAX_BLOCKS:
            raise UnsupportedModel(
                f"{group.steps[0].origin}: it is too large for a GPU kernel. Use a smaller model"
            )
        _check_buffer_size("constants", len(self.constants.data))

    def _add_debug_copy(self, position: int, number: int, holder: int) -> None:
        value = self._values[number]
        assert value.source is not None  # noqa: S101 - for the type checker
        start = self.memory.append(value.nbytes)
        self.debug_copies.append(
            TensorDebugCopy(position, number, WORD_BYTES * start, value.source)
        )
        self._add_packing_kernel(holder, start)

    def _add_packing_kernel(self, number: int, start: int) -> None:
        k = self._add_kernel("output")
        value = self._values[number]
        words = GpuTensor(k, MEMORY, start, np.dtype(np.int32))
        write_packing(k, self._find_tensor(k, number), words, value.shape, value.dtype.itemsize)


def _check_buffer_size(contents: str, size: int) -> None:
    if size > _MAX_BYTES:
        raise UnsupportedModel(
            f"its {contents} take {size:,} B on a GPU; the limit is {_MAX_BYTES:,}. "
            "Use a smaller model"
        )
