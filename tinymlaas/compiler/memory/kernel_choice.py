"""Chooses a kernel for each layer: a specialised one if its scratch fits, else a generic one.

Scratch enlarges the arena only at steps where many values are needed. There a kernel may use as
much as direct calls of CMSIS-NN would (an im2col buffer of two columns). At other steps
it may use all bytes that are free anyway.

For latency, large layers then get fast kernels, which may enlarge the arena a little.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.tables.fast import Allowance, fast_kernel, is_large
from tinymlaas.compiler.kernels.tables.specialised import specialise
from tinymlaas.compiler.layers import ConvLayer, Layer
from tinymlaas.compiler.layers.steps import Program
from tinymlaas.compiler.memory.arena import lay_out, occupancy
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.device import CapabilityClass, MemoryKind

_BUDGETS = (64, 128, 256, 512, 1024, 2048, 4096)
_GROWTH = 0.1  # of the arena, for scratch and the deeper stack together
_FAST_STACK = 128
_BESIDE_ARENA = 1024  # bytes of a board's RAM that are left for stack and data


@dataclass(frozen=True)
class Chooser:
    """Chooses kernels for a program whose steps have the generic kernels `plain`."""

    program: Program
    plain: Sequence[KernelCode]
    target: CapabilityClass
    switches: Switches

    def choose(self) -> list[KernelCode]:
        """Return the kernel of each step."""
        codes = self._compact()
        steps = self.program.steps
        large = [i for i, step in enumerate(steps) if is_large(step.layer, self.target)]
        if not large or self.switches.objective != "latency" or self.switches.least_ram:
            return codes
        size = lay_out(self.program, codes, self.switches).size
        live = occupancy(self.program, codes, self.switches)
        limit = self._grown(size)
        for room in dict.fromkeys((limit, size)):  # free bytes may not lie side by side
            fast = list(codes)
            for i in large:
                allowed = Allowance(size - live[i], room - live[i], self.switches.winograd)
                kernel = fast_kernel(steps[i].layer, self.target, codes[i].function, allowed)
                fast[i] = kernel or codes[i]
            if lay_out(self.program, fast, self.switches).size <= limit:
                return fast
        # A result that lies on its operand may make that outlive a better place.
        apart = {i: replace(fast[i], in_place=fast[i].in_place & codes[i].in_place) for i in large}
        return self._with_some(codes, list(apart.items()), limit)

    def _with_some(
        self, codes: list[KernelCode], fast: Sequence[tuple[int, KernelCode]], limit: int
    ) -> list[KernelCode]:
        """Return `codes` with those of the `fast` kernels that keep the arena within `limit`."""
        tried = list((dict(enumerate(codes)) | dict(fast)).values())
        if lay_out(self.program, tried, self.switches).size <= limit:
            return tried
        half = len(fast) // 2
        for part in (fast[:half], fast[half:]) if half else ():
            codes = self._with_some(codes, part, limit)
        return codes

    def _grown(self, size: int) -> int:
        """Return how large an arena of `size` bytes may become on this board."""
        wanted = int(size * (1 + _GROWTH)) - _FAST_STACK
        regions = [r.length - _BESIDE_ARENA for r in self.target.memory if r.kind is MemoryKind.RAM]
        return max(size, min(wanted, max(regions, default=wanted)))

    def _compact(self) -> list[KernelCode]:
        free = [next(self._special(index), code) for index, code in enumerate(self.plain)]
        bound = self._bound()
        if lay_out(self.program, free, self.switches).size <= bound:
            return free
        live = occupancy(self.program, free, self.switches)
        spare = [max(0, bound - used) for used in live]
        return [
            self._tight(index, spare[index]) if code.scratch_bytes > spare[index] else code
            for index, code in enumerate(free)
        ]

    def _tight(self, index: int, spare: int) -> KernelCode:
        """Return the fastest kernel within `spare` bytes, else within the least of `_BUDGETS`."""
        codes = list(self._special(index))
        fitting = (c for limit in (spare, *_BUDGETS) for c in codes if c.scratch_bytes <= limit)
        return next(fitting, self.plain[index])

    def _special(self, index: int) -> Iterator[KernelCode]:
        layer, small = self.program.steps[index].layer, self.switches.objective == "flash"
        return specialise(layer, self.target, self.plain[index].function, small=small)

    def _bound(self) -> int:
        """Return the size of the arena if all layers used CMSIS-NN with its own scratch."""
        live = occupancy(self.program, self.plain, self.switches)
        scratch = [columns_of(step.layer) for step in self.program.steps]
        size = lay_out(self.program, self.plain, self.switches).size
        return max([size, *(a + b for a, b in zip(live, scratch, strict=True))])


def columns_of(layer: Layer) -> int:
    """Return the bytes of CMSIS-NN's im2col buffer: two columns of int16 (none for 1×1)."""
    if not isinstance(layer, ConvLayer):
        return 0
    _, height, width, depth = layer.weights.shape
    return 0 if height == width == 1 else 2 * 2 * height * width * depth
