"""The memory that an NPU sees: regions, lookup tables, and feature maps in tiles and bricks.

A *region* is a buffer that the driver passes, such as the weights or the arena. A feature map
consists of up to four rectangular *tiles*, each with its own base address. In the format NHCWB16
its channels are stored in *bricks* of 16. IFM and IFM2 are the input feature maps, and OFM is the
output one.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.module.verify.ethos_u.commands import BadStream, Operation, UnsupportedCommand

_TABLE_BYTES = 2048
_BRICK = 16  # channels that lie together in the format NHCWB16
# A U85 stores a feature map in tiles in memory, or chains it: it passes it to a later operation.
_TILED = 0
_CHAINED = 2
# The transposition of a U85's output, by bits 11 to 13 of OFM_PRECISION.
_AXES = {0: (0, 1, 2), 1: (1, 0, 2), 2: (0, 2, 1), 3: (1, 2, 0), 6: (2, 0, 1), 7: (2, 1, 0)}


def element_dtype(op: Operation, name: str) -> np.dtype[Any]:
    """Return the type of the elements of the feature map `name`: IFM, IFM2 or OFM."""
    register = f"{name}_PRECISION"
    # Two bits hold log2 of the size in bytes, and bit 0 says that the elements are signed.
    size = 1 << op.bits(register, 1 if name == "OFM" else 2, 2)
    return np.dtype(f"<{'ui'[op.bits(register, 0, 1)]}{size}")


def zero_point(op: Operation, name: str) -> int:
    """Return the zero point of a feature map."""
    return op.read_int(f"{name}_ZERO_POINT", 16, signed=element_dtype(op, name).kind == "i")


class Memory:
    """The emulated NPU's memory: the driver's regions, lookup tables and accumulators.

    Regions that are given as `bytes` are read-only.
    """

    def __init__(self, regions: Sequence[bytes | bytearray]) -> None:
        self._regions = [np.frombuffer(region, np.uint8) for region in regions]
        self._tables = np.full(_TABLE_BYTES, -1, np.int16)  # -1: never loaded
        self._chained: dict[int, Array] = {}  # chained feature maps, by their region register
        self.accumulators: Array | None = None  # a U85's latest sums, which it may go on from

    def region_view(self, region: int, start: int, length: int, *, write: bool = False) -> Array:
        """Return a bounds-checked view of `length` bytes in one of the NPU's memory regions.

        Raises:
            BadStream: they are not in the region, or it cannot be written.
        """
        size = len(self._regions[region]) if region < len(self._regions) else -1
        if start < 0 or start + length > size:
            raise BadStream(f"bytes {start} to {start + length} are not in region {region}")
        if write and not self._regions[region].flags.writeable:
            raise BadStream(f"it writes to region {region}, which is read-only")
        return self._regions[region][start : start + length]

    def run_dma(self, op: Operation) -> None:
        """Execute a DMA operation."""
        # Bits 0 to 2 of these registers are the region. Higher bits select other modes of transfer.
        if op.bits("DMA_SRC_REGION", 8) or op.bits("DMA_DST_REGION", 9):
            raise UnsupportedCommand("a DMA with strides or indices on the NPU")
        length = op.bits("DMA_LEN")
        destination = op.bits("DMA_DST")
        data = self.region_view(op.bits("DMA_SRC_REGION", 0, 3), op.bits("DMA_SRC"), length)
        # Bit 8 says that the destination is the NPU's own RAM, which holds the lookup tables.
        if not op.bits("DMA_DST_REGION", 8, 1):
            self.region_view(op.bits("DMA_DST_REGION", 0, 3), destination, length, write=True)[
                :
            ] = data
            return
        destination -= op.npu.lookup_table_address
        if not 0 <= destination <= _TABLE_BYTES - length:
            raise UnsupportedCommand("a DMA into the NPU's RAM beside its tables")
        self._tables[destination : destination + length] = data

    def read_table(self, start: int, count: int, dtype: np.dtype[Any]) -> Array:
        """Return `count` entries of a lookup table."""
        table_bytes = self._tables[start : start + count * dtype.itemsize]
        if len(table_bytes) < count * dtype.itemsize or table_bytes.min() < 0:
            raise BadStream("it uses a table that it has not loaded")
        return table_bytes.astype(np.uint8).view(dtype).astype(np.int64)

    def read(self, op: Operation, name: str, shape: Sequence[int]) -> Array:
        """Read the NPU's input feature map IFM or IFM2 as int64, minus its zero point."""
        if _is_chained(op, name):
            feature_map = self._chained.get(op.bits(f"{name}_REGION"))
            if feature_map is None or feature_map.shape != tuple(shape):
                raise BadStream(f"no operation has left its {name} in the chain of fused NPU steps")
        else:
            view, element_indices = self._locate(op, name, shape)
            feature_map = view[element_indices].astype(np.int64)
        return (
            feature_map - zero_point(op, name)
            if element_dtype(op, name).itemsize < 4
            else feature_map
        )

    def write(self, op: Operation, values: Array) -> None:
        """Store `values` as the output feature map of the NPU operation `op`."""
        if _is_chained(op, "OFM"):
            self._chained[op.bits("OFM_REGION")] = values
            return
        if op.npu.is_u85:
            mirrored = op.bits("OFM_PRECISION", 9, 2)
            order = op.bits("OFM_PRECISION", 11, 3)
            if mirrored or order not in _AXES:
                raise UnsupportedCommand("a reversed output feature map of the NPU")
            values = values.transpose(_AXES[order])
        view, element_indices = self._locate(op, "OFM", values.shape)
        view[element_indices] = values

    def _locate(self, op: Operation, name: str, shape: Sequence[int]) -> tuple[Array, Array]:
        """Return a typed view of NPU memory, and the index in it of each feature map element."""
        dtype = element_dtype(op, name)
        addresses = _element_addresses(op, name, shape, dtype.itemsize)
        if dtype.itemsize > 1 and (addresses % dtype.itemsize).any():
            raise BadStream(f"its {name} is not aligned in the NPU's memory")
        low, high = int(addresses.min()), int(addresses.max()) + dtype.itemsize
        view = self.region_view(op.bits(f"{name}_REGION"), low, high - low, write=name == "OFM")
        return view.view(dtype), (addresses - low) // dtype.itemsize


def _is_chained(op: Operation, name: str) -> bool:
    storage = op.bits(f"{name}_PRECISION", 14, 2) if op.npu.is_u85 else _TILED
    if storage not in (_TILED, _CHAINED):
        raise UnsupportedCommand(
            f"storage {storage} of an {name}, a memory layout of the NPU's feature maps"
        )
    return storage == _CHAINED


def _element_addresses(op: Operation, name: str, shape: Sequence[int], itemsize: int) -> Array:
    """Return the address of each element. Four tiles let a map wrap around in a rolling buffer."""
    y, x, c = np.ix_(*map(np.arange, shape))
    along_y, along_x, along_c = (op.read_int(f"{name}_STRIDE_{axis}", 32) for axis in "YXC")
    width = op.size(f"{name}_WIDTH0")
    right = x >= width
    height = np.where(right, op.size(f"{name}_HEIGHT1"), op.size(f"{name}_HEIGHT0"))
    below = y >= height
    bases = np.array([op.bits(f"{name}_BASE{tile}") for tile in range(4)])
    # The tiles are numbered 0 top left, 1 top right, 2 bottom left and 3 bottom right.
    rows = bases[right + 2 * below] + (y - below * height) * along_y
    bricks = op.bits(f"{name}_PRECISION", 6, 2)
    channels = c // _BRICK * along_c + c % _BRICK * itemsize if bricks else c * itemsize
    return np.asarray(rows + (x - right * width) * along_x + channels)
