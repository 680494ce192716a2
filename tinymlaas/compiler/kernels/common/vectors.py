"""The vector instructions of each core, and the tiles that fit its registers."""

from __future__ import annotations

import platform
from dataclasses import dataclass

from tinymlaas.contract.device import Core


@dataclass(frozen=True)
class Vectors:
    """``instruction_sets/nn_<name>.h``, with `lanes` of 32 bits (1 if C has no type for them).

    `tiles` are the pixels and channels whose sums may stay in registers.
    """

    name: str
    lanes: int
    tiles: tuple[tuple[int, int], ...]

    @property
    def library(self) -> tuple[str, ...]:
        """The headers that its kernels need."""
        return f"nn_{self.name}.h", "nn_vector.h"

    def tile(self, pixels: int, channels: int) -> tuple[int, int]:
        """Return the tile with which a layer takes the fewest multiplications and loads."""

        def cost(tile: tuple[int, int]) -> float:
            rows, vectors = tile[0], tile[1] / self.lanes
            return -pixels // rows * (-channels // tile[1]) * (rows * vectors + rows + vectors)

        return min(self.tiles, key=cost)


_SIXTEEN_REGISTERS = ((4, 8), (1, 16))
_OF_CORE = {
    Core.X86_64: Vectors("avx2", 8, ((6, 16), (8, 8), (1, 32))),
    Core.AARCH64: Vectors("neon", 4, ((4, 16), (8, 8), (1, 32))),
    Core.ARMV7: Vectors("neon", 4, _SIXTEEN_REGISTERS),
    Core.RV64GCV: Vectors("rvv", 1, ((4, 16), (1, 16))),
    Core.WASM32: Vectors("simd128", 4, _SIXTEEN_REGISTERS),
}
_HOSTS = {"x86_64": Core.X86_64, "aarch64": Core.AARCH64}


def vectors_of(core: Core) -> Vectors | None:
    """Return the vectors of `core`; None if there are no kernels for any."""
    return _OF_CORE.get(_HOSTS.get(platform.machine(), core) if core is Core.HOST else core)
