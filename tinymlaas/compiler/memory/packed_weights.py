"""Chooses the layers whose weights are Huffman-packed, and how many channels are unpacked at once.

A layer is unpacked whole where the arena has room for that at its step, and else in the largest
parts that fit. The arena may grow by as many bytes as this saves of flash, unless the objective is
RAM.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property

import numpy as np

from tinymlaas.compiler.kernels.choice.families import KernelFamily
from tinymlaas.compiler.kernels.choice.table import (
    fast_kernel,
    find_kernel,
    generic_kernel,
    specialised_kernels,
)
from tinymlaas.compiler.kernels.choice.worth import is_worth_fast_kernel
from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.packing import unpacking
from tinymlaas.compiler.kernels.packing.prefix_code import PrefixCode, build_optimal_code
from tinymlaas.compiler.kernels.packing.unpacking import (
    Divisible,
    UnpackingKernel,
    count_output_pixels,
    output_channels_per_group,
    slice_output_channels,
)
from tinymlaas.compiler.layers import Layer, TransposeConvLayer
from tinymlaas.compiler.layers.steps import Program
from tinymlaas.compiler.memory.arena import live_bytes, plan_arena
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.device import CapabilityClass, MemoryKind
from tinymlaas.models.weight_entropy import PACKABLE_BITS, entropy
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of, record_of

_CALL_BYTES = 48  # bytes of code for each layer


@dataclass(frozen=True)
class _PackParams:
    """The weight-packing parameters of a class of cores; `widest` is the longest Huffman code word.

    A part has a multiple of `block` channels. That of a convolution has at least `filters`, since
    the windows are gathered again for each part. `reader` and `loop` are bytes of code: once in a
    module, and for each layer in parts. Unpacked arrays are aligned to `alignment` bytes, and
    `stack` bytes of the board's RAM are kept free of the arena.
    """

    widest: int
    alignment: int
    block: int
    filters: int
    stack: int
    reader: int
    loop: int


# For cores with 16-bit pointers, and for all others.
_SMALL = _PackParams(widest=6, alignment=2, block=1, filters=4, stack=256, reader=950, loop=300)
_LARGE = _PackParams(widest=8, alignment=16, block=4, filters=8, stack=1024, reader=400, loop=130)


@dataclass(frozen=True, eq=False)
class _LayerPacking:
    """The options for Huffman-packing the weights of step `index`: decoded whole, or in parts."""

    program: Program
    codes: Sequence[KernelCode]
    index: int
    target: CapabilityClass
    switches: Switches

    @property
    def core(self) -> _PackParams:
        return _params(self.target)

    @cached_property
    def unpacked(self) -> UnpackingKernel:
        return UnpackingKernel(self.codes[self.index], self.core.alignment)

    @cached_property
    def code(self) -> PrefixCode:
        return build_optimal_code(self.unpacked.data, self.core.widest)

    @cached_property
    def saved_flash_bytes(self) -> int:
        """The bytes of flash that Huffman-packing the layer's constants saves."""
        data = self.unpacked.data
        return len(data) - self.code.packed_bytes(data) - _CALL_BYTES if len(data) else 0

    @cached_property
    def arena_needs(self) -> dict[int, int]:
        """The arena bytes needed at this step, by the number of channels decoded at once
        (0: all).
        """
        layer = self.program.steps[self.index].layer
        kernel = self.unpacked.kernel
        needs = {0: self._live_bytes(kernel) + self.unpacked.scratch_bytes(self.code)}
        # A `Divisible` layer can be computed in parts of its output channels.
        if isinstance(layer, Divisible) and self.saved_flash_bytes > self.core.loop:
            live = self._live_bytes(
                KernelCode(kernel.function, kernel.body)
            )  # a kernel that runs in parts does not work in place
            for count in self._candidate_slice_sizes(layer):
                part = self._slice_kernel(slice_output_channels(layer, 0, count), kernel.function)
                result_bytes = count_output_pixels(layer) * count
                needs[count] = live + UnpackingKernel(part, self.core.alignment).scratch_bytes(
                    self.code, result_bytes
                )
        return needs

    def _live_bytes(self, kernel: KernelCode) -> int:
        codes = [kernel if index == self.index else code for index, code in enumerate(self.codes)]
        return live_bytes(self.program, codes, self.switches)[self.index]

    def _candidate_slice_sizes(self, layer: Divisible) -> Iterator[int]:
        """Yield numbers of channels to decode at a time, each about half of the one before."""
        channels = output_channels_per_group(layer)
        block = self.core.block
        least = self.core.filters if count_output_pixels(layer) > 1 else block
        max_channels = -(-channels // 2)
        while max_channels >= least:
            # The multiples of `block` above half of `max_channels`, up to that rounded up.
            sizes = range(
                max(max_channels // 2 // block + 1, 1) * block, max_channels + block, block
            )
            # The channels that fill the last part are stored too.
            yield min(sizes, key=lambda size: (-channels % size, -size))
            max_channels //= 2

    def _slice_kernel(self, part: Divisible, function: str) -> KernelCode:
        """Return the kernel for a slice of a layer's channels, with no more scratch than
        the whole.
        """
        max_scratch = self.unpacked.kernel.scratch_bytes
        context = KernelContext(self.target, self.switches).with_free_scratch(max_scratch)
        if code := find_kernel(part, function, context, KernelFamily.SMALL_CORE):
            # It will read its constants from scratch, and not from an AVR's flash.
            return replace(code, constants=tuple(replace(c, far=False) for c in code.constants))
        # The fast kernel of a transposed convolution reads constants that cannot be moved.
        if KernelFamily.SPECIALISED.is_wanted(self.switches) and not isinstance(
            part, TransposeConvLayer
        ):
            whole_layer = self.program.steps[self.index].layer
            fast = self.switches.for_speed and is_worth_fast_kernel(whole_layer, context)
            if fast and (code := fast_kernel(part, function, context)):
                return code
            for code in specialised_kernels(part, function, context):
                if code.scratch_bytes <= max_scratch:
                    return code
        return generic_kernel(part, function, context)

    def best_within(self, bound: int) -> KernelCode:
        """Return the kernel that decodes as many channels at once as an arena of `bound` bytes
        allows.
        """
        layer = self.program.steps[self.index].layer
        kernel = self.unpacked.kernel
        is_avr = family_of(self.target.core) is CoreFamily.AVR
        count = next(count for count, need in self.arena_needs.items() if need <= bound)
        if not count or not isinstance(layer, Divisible):
            return unpacking.unpack_all_kernel(self.unpacked, self.code, in_far_flash=is_avr)
        in_slices = unpacking.unpack_in_slices_kernel(
            layer,
            kernel.function,
            count=count,
            write=self._slice_kernel,
            code=self.code,
            alignment=self.core.alignment,
            in_far_flash=is_avr,
        )
        return in_slices or kernel


def with_packed_weights(
    program: Program, codes: Sequence[KernelCode], target: CapabilityClass, switches: Switches
) -> Sequence[KernelCode]:
    """Return `codes` with kernels that unpack their weights, where that saves flash."""
    candidates = (
        index for index, step in enumerate(program.steps) if _has_low_entropy_weights(step.layer)
    )
    packings = (_LayerPacking(program, codes, index, target, switches) for index in candidates)
    # The smallest arena in which each layer can be unpacked.
    min_arena = {
        layer: min(layer.arena_needs.values()) for layer in packings if layer.saved_flash_bytes > 0
    }
    size = plan_arena(program, codes, switches).size
    # `room` is the most that the arena may grow to, by the job's limit and the board's RAM.
    regions = [r.length - _params(target).stack for r in target.memory if r.kind is MemoryKind.RAM]
    limit = switches.ram - _params(target).stack // 2 if switches.ram else 1 << 30
    room = size if switches.least_ram else max(size, min(limit, max(regions, default=limit)))

    def gain(bound: int) -> int:
        # The flash that packing saves in an arena of `bound` bytes, less the growth of the arena.
        within = [layer for layer, need in min_arena.items() if need <= bound]
        loops = sum(layer.core.loop for layer in within if layer.arena_needs[0] > bound)
        return sum(layer.saved_flash_bytes for layer in within) - loops - (bound - size)

    # Choose the arena size with the largest gain. That must pay for the decoder's code.
    needs = (need for layer in min_arena for need in (min_arena[layer], layer.arena_needs[0]))
    bound = max(sorted({size, *(need for need in needs if size < need <= room)}), key=gain)
    while gain(bound) > _params(target).reader:
        packed = {
            layer.index: layer.best_within(bound)
            for layer in min_arena
            if min_arena[layer] <= bound
        }
        # Before all others in the library, since a kernel for AVR asks whether it is there.
        new_codes = [
            replace(code, library=(unpacking.LIBRARY, *code.library))
            for code in (packed.get(index, code) for index, code in enumerate(codes))
        ]
        if plan_arena(program, new_codes, switches).size <= room:
            return new_codes
        # Free bytes do not always lie side by side. Try again without the neediest layer.
        del min_arena[
            max((layer for layer in min_arena if layer.index in packed), key=min_arena.__getitem__)
        ]
    return codes


def _params(target: CapabilityClass) -> _PackParams:
    return _SMALL if record_of(target.core).small else _LARGE


def _has_low_entropy_weights(layer: Layer) -> bool:
    """Return whether a layer, or one fused into it, has int8 weights of low enough entropy
    to pack.
    """
    weights = getattr(layer, "weights", None)
    if isinstance(weights, np.ndarray) and weights.dtype == np.int8:
        return entropy(weights) <= PACKABLE_BITS
    return any(map(_has_low_entropy_weights, getattr(layer, "layers", ())))
