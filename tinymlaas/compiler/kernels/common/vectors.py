"""The vector instructions of each core, and the tiles that fit its registers."""

from __future__ import annotations

from dataclasses import dataclass

from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.contract.device import Core
from tinymlaas.targets.cores import record_of

ANY_SCALE_HEADER = "nn_any_scale.h"
"""The header of the rescaling that suits every sum and scale; it follows those of a `SimdSet`."""


@dataclass(frozen=True)
class Tier:
    """One level of SIMD support within an architecture, such as AVX2 or AVX-512 VNNI.

    Attributes:
        name: The prefix of the C operations that multiply.
        base: The prefix of all other C operations.
        lanes: The 32-bit lanes of a vector.
        sums: How many vectors of accumulators fit the registers beside the weights.
        weights: How many vectors of weights are in registers at a time.
        load: The instructions that it takes to load a vector of weights.
        bytes: Whether the inputs stay bytes. Otherwise they are widened to int16.
        unrolled: Whether whole tiles are requantised without a loop.
        paired: Whether it multiplies the quads of weights in pairs, which are listed for each block
            of channels.
    """

    name: str
    base: str
    lanes: int
    sums: int
    weights: int
    load: int = 1
    bytes: bool = False
    unrolled: bool = False
    paired: bool = False

    @property
    def condition(self) -> str:
        """The C macro that tells whether the processor has this tier."""
        # ``WIDE_USABLE`` is the condition of floats, which need no VNNI.
        return "VNNI_USABLE" if self.name == "wide" else f"{self.name.upper()}_USABLE"


@dataclass(frozen=True)
class DotProductSet:
    """An architecture's int8 dot-product instructions, with the fastest of their `tiers` first.

    They are in ``instruction_sets/nn_<name>.h``. Inputs that stay bytes have `offset` added.
    The tier `paired` takes the place of the last one with vectors, if a layer's weights suit it.
    """

    name: str
    tiers: tuple[Tier, ...]
    offset: int = 0
    paired: Tier | None = None

    @property
    def header(self) -> str:
        """The name of the kernel library header that defines these dot-product operations."""
        return f"nn_{self.name}.h"


@dataclass(frozen=True)
class SimdSet:
    """A SIMD instruction set, defined in ``instruction_sets/nn_<name>.h``.

    A vector has `lanes` of 32 bits (1 if C has no type for it). `tiles` are the numbers of pixels
    and channels whose accumulators fit the registers.
    """

    name: str
    lanes: int
    tiles: tuple[tuple[int, int], ...]
    dots: DotProductSet | None = None

    @property
    def header(self) -> str:
        """The name of the kernel library header that defines this set's operations."""
        return f"nn_{self.name}.h"

    @property
    def library(self) -> tuple[str, ...]:
        """The kernel library headers that this SIMD instruction set's kernels need."""
        return self.header, "nn_vector.h"

    @property
    def integer_library(self) -> tuple[str, ...]:
        """The headers that int8 SIMD kernels need, including that of any
        dot-product instructions.
        """
        return (self.dots.header, "nn_vector.h") if self.dots else self.library

    @property
    def wide(self) -> bool:
        """Whether some processors of this architecture have 16-lane vectors (AVX-512)."""
        return self.dots is not None and _AVX512_VNNI in self.dots.tiers

    @property
    def widened(self) -> SimdSet | None:
        """The set with wider vectors that some processors of this architecture have too."""
        return _AVX512 if self.wide else None

    @property
    def max_sums(self) -> int:
        """How many vectors of float sums fit the registers."""
        return max(pixels * channels for pixels, channels in self.tiles) // self.lanes

    @property
    def registers(self) -> int:
        """How many vectors of sums and weights fit the registers together, beside one input."""
        return self.max_sums + max(3, self.max_sums // 4)

    def tile(self, pixels: int, channels: int) -> tuple[int, int]:
        """Return the tile with which a layer takes the fewest multiplications and loads."""

        def cost(tile: tuple[int, int]) -> float:
            rows = tile[0]
            vectors = tile[1] / self.lanes
            # Each division rounds up by negation, and the two minus signs cancel. So this is the
            # number of tiles, times a tile's multiplications and loads.
            return -pixels // rows * (-channels // tile[1]) * (rows * vectors + rows + vectors)

        return min(self.tiles, key=cost)


_LANES = {"avx2": 8, "neon": 4, "rvv": 1, "simd128": 4}
# The arguments are `name`, `base`, `lanes`, `sums` and `weights`.
_SCALAR = Tier("one", "one", 1, 1, 1)
_AVX512_VNNI = Tier("wide", "wide", 16, 24, 4, bytes=True, unrolled=True)
_AVX_VNNI = Tier("dot", "vec", 8, 12, 2, bytes=True)
_AVX2 = Tier("vec", "vec", 8, 6, 1, load=2, unrolled=True)
_AVX2_BYTES = Tier("byte", "vec", 8, 8, 2, bytes=True, unrolled=True, paired=True)
_SDOT = Tier("dot", "vec", 4, 24, 4, bytes=True)
_NEON = Tier("vec", "vec", 4, 16, 4, load=3)
_DOTS = {
    "vnni": DotProductSet(
        "vnni", (_AVX512_VNNI, _AVX_VNNI, _AVX2, _SCALAR), offset=128, paired=_AVX2_BYTES
    ),
    "sdot": DotProductSet("sdot", (_SDOT, _NEON, _SCALAR)),
}
_AVX512 = SimdSet("avx512", 16, ((6, 64),))


def simd_set_for_core(core: Core) -> SimdSet | None:
    """Return the SIMD instruction set of `core`, or None if no vector kernels exist for it."""
    record = record_of(core)
    if not record.vectors:
        return None
    return SimdSet(record.vectors, _LANES[record.vectors], record.tiles, _DOTS.get(record.dots))


def has_float_vectors(context: KernelContext) -> bool:
    """Return whether C has a type for the vectors of the target, as it has not for RISC-V's."""
    vectors = simd_set_for_core(context.target.core)
    return vectors is not None and vectors.lanes > 1


def simd_set_of(context: KernelContext) -> SimdSet:
    """Return the SIMD instruction set for which a kernel of the SIMD family is written."""
    vectors = simd_set_for_core(context.target.core)
    assert vectors is not None  # noqa: S101 - the table asks no SIMD kernel on other cores
    return vectors
