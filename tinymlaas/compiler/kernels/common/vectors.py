"""The vector instructions of each core, and the tiles that fit its registers."""

from __future__ import annotations

from dataclasses import dataclass

from tinymlaas.contract.device import Core
from tinymlaas.targets.cores import record_of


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


_LANES = {"avx2": 8, "neon": 4, "rvv": 1, "simd128": 4}


def vectors_of(core: Core) -> Vectors | None:
    """Return the vectors of `core`; None if there are no kernels for any."""
    record = record_of(core)
    return Vectors(record.vectors, _LANES[record.vectors], record.tiles) if record.vectors else None
