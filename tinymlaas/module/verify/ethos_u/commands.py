"""Decodes an Ethos-U NPU command stream into operations, each with its register values."""

from __future__ import annotations

import struct
from collections.abc import Iterator, Mapping
from dataclasses import dataclass


class BadStream(Exception):
    """An Ethos-U command stream is invalid, or accesses memory outside its regions."""


class UnsupportedCommand(Exception):
    """An Ethos-U command stream uses a feature that our interpreter does not implement."""


def _names_by_code(rows: Mapping[int, str]) -> dict[int, str]:
    """Return the name of each command code.

    A row lists the names of consecutive codes, from its key on. A "-" skips a code.
    """
    return {
        first + offset: name
        for first, names in rows.items()
        for offset, name in enumerate(names.split())
        if name != "-"
    }


# IFM, IFM2 and OFM are the two input feature maps and the output one. A register whose name ends in
# _M1 holds a size minus one.
_MAP = "{0}_BASE0 {0}_BASE1 {0}_BASE2 {0}_BASE3 {0}_STRIDE_X {0}_STRIDE_Y {0}_STRIDE_C"
_TILES = "{0}_WIDTH0_M1 {0}_HEIGHT0_M1 {0}_HEIGHT1_M1"
_LONG = 0x4000  # in the code of a command that has a second word
_OPERATIONS = _names_by_code({2: "CONV DEPTHWISE - POOL ELEMENTWISE", 0x10: "DMA"})
_U85_OPERATIONS = _OPERATIONS | {7: "RESIZE"}
_STOP = 0
# An interrupt, two waits and the counters' mask. Here each operation ends before the next begins.
_TIMING_COMMANDS = (0x01, 0x11, 0x12, 0x13)
_REGISTERS = _names_by_code(
    {
        0x100: "PAD_TOP PAD_LEFT PAD_RIGHT PAD_BOTTOM IFM_DEPTH_M1 IFM_PRECISION - IFM_UPSCALE",
        0x108: f"IFM_BROADCAST IFM_ZERO_POINT {_TILES.format('IFM')} IFM_IB_END - IFM_REGION",
        0x111: "OFM_WIDTH_M1 OFM_HEIGHT_M1 OFM_DEPTH_M1 OFM_PRECISION",
        0x115: "OFM_BLK_WIDTH_M1 OFM_BLK_HEIGHT_M1 OFM_BLK_DEPTH_M1 OFM_ZERO_POINT",
        0x11A: f"{_TILES.format('OFM')} - - OFM_REGION",
        0x120: "KERNEL_WIDTH_M1 KERNEL_HEIGHT_M1 KERNEL_STRIDE PARALLEL_MODE ACC_FORMAT",
        0x125: "ACTIVATION ACTIVATION_MIN ACTIVATION_MAX WEIGHT_REGION SCALE_REGION",
        0x12D: "AB_START WEIGHT_FORMAT BLOCKDEP DMA_SRC_REGION DMA_DST_REGION DMA_SIZE0 DMA_SIZE1",
        0x180: "IFM2_BROADCAST SCALAR - - - IFM2_PRECISION",
        0x189: f"IFM2_ZERO_POINT {_TILES.format('IFM2')} IFM2_IB_START - IFM2_REGION",
        _LONG: _MAP.format("IFM"),
        _LONG | 0x10: _MAP.format("OFM"),
        _LONG | 0x20: "WEIGHT0_BASE WEIGHT0_LENGTH SCALE0_BASE SCALE0_LENGTH",
        _LONG | 0x24: "OFM_SCALE OPA_SCALE OPB_SCALE SCALAR",
        _LONG | 0x30: "DMA_SRC DMA_DST DMA_LEN",
        _LONG | 0x80: _MAP.format("IFM2"),
        _LONG | 0x90: "WEIGHT1_BASE WEIGHT1_LENGTH SCALE1_BASE SCALE1_LENGTH",
    }
)
_U85_REGISTERS = _REGISTERS | _names_by_code(
    {
        0x12A: "RESIZE_X_SCALE_M1 RESIZE_Y_SCALE_M1 RESIZE_X_OFFSET RESIZE_Y_OFFSET",
        _LONG | 0x92: "WEIGHT2_BASE WEIGHT2_LENGTH WEIGHT3_BASE WEIGHT3_LENGTH",
        _LONG | 0x96: "RESIZE_X_STEP RESIZE_Y_STEP",
    }
)
# The actions in a payload for Arm's driver, by the lowest byte of their first word.
_CONFIGURATION = 1
_STREAM = 2
_PADDING = 5
_PRODUCTS = ("u55", "u65", "u85")


@dataclass(frozen=True)
class Npu:
    """The Ethos-U model that a command stream was compiled for, and its `macs` per cycle."""

    product: str
    macs: int

    @property
    def name(self) -> str:
        """The NPU's name in device profiles and in Vela, such as ``ethos-u55-128``."""
        return f"ethos-{self.product}-{self.macs}"

    @property
    def is_u85(self) -> bool:
        """Whether the NPU is an Ethos-U85, whose command set differs from the U55's and U65's."""
        return self.product == "u85"

    @property
    def weight_decoder_count(self) -> int:
        """The number of the NPU's weight decoders, each of which reads its own weight stream."""
        return min(max(self.macs // 256, 1), 4)

    @property
    def lookup_table_address(self) -> int:
        """The address of the NPU's 2 KiB of lookup tables: before the U85, its RAM's end."""
        # The RAM has 16, 24 or 48 KiB, depending on the number of MACs.
        return 0 if self.is_u85 else ({32: 16, 64: 16, 128: 24}.get(self.macs, 48) - 2) * 1024


@dataclass(frozen=True)
class Operation:
    """One Ethos-U operation at byte `offset` of a command stream, with its registers.

    A register that is set by two words has the second in its low 32 bits, the parameter above.
    """

    npu: Npu
    kind: str
    mode: int
    offset: int
    registers: Mapping[str, int]

    def bits(self, register: str, first: int = 0, count: int = 32) -> int:
        """Return `count` bits of an NPU register, from bit `first` on.

        Raises:
            BadStream: the stream has not set it.
        """
        if register not in self.registers:
            raise BadStream(f"the NPU register {register} is used before it is set")
        return self.registers[register] >> first & (1 << count) - 1

    def read_int(self, register: str, count: int, *, signed: bool = True) -> int:
        """Return the low `count` bits of an NPU register as an integer, by default signed."""
        value = self.bits(register, 0, count)
        # If the value is signed and its top bit is set, this subtracts 2**count.
        return value - (value >> count - 1 << count) * signed

    def size(self, name: str) -> int:
        """Return the size that the NPU register ``<name>_M1`` stores as size minus one."""
        return self.bits(f"{name}_M1") + 1

    @property
    def shape(self) -> tuple[int, int, int]:
        """The height, width and depth of the NPU operation's output feature map."""
        return self.size("OFM_HEIGHT"), self.size("OFM_WIDTH"), self.size("OFM_DEPTH")

    @property
    def stride(self) -> tuple[int, int]:
        """The kernel's vertical and horizontal stride."""
        # KERNEL_STRIDE holds each stride minus one in two pieces. The lowest bit is at bit 1 for y
        # and at bit 0 for x. Three more bits begin at bit 9 for y and at bit 6 for x.
        y, x = (
            1 + self.bits("KERNEL_STRIDE", low, 1) + 2 * self.bits("KERNEL_STRIDE", high, 3)
            for low, high in ((1, 9), (0, 6))
        )
        return y, x

    @property
    def dilation(self) -> tuple[int, int]:
        """The vertical and horizontal dilation of the convolution kernel."""
        return 1 + self.bits("KERNEL_STRIDE", 4, 1), 1 + self.bits("KERNEL_STRIDE", 3, 1)

    @property
    def kernel(self) -> tuple[int, int]:
        """The kernel's rows and columns, without the gaps of a dilation."""
        y, x = self.dilation
        return self.bits("KERNEL_HEIGHT_M1") // y + 1, self.bits("KERNEL_WIDTH_M1") // x + 1


def decode(payload: bytes, accelerator: str) -> tuple[Operation, ...]:
    """Decode the payload of Arm's ``ethosu_invoke_v3`` into the NPU's operations.

    Raises:
        BadStream: it is damaged, or for another NPU.
        UnsupportedCommand: it has a command that the interpreter does not implement.
    """
    if payload[:4] != b"COP1" or len(payload) % 4:
        raise BadStream("it is not a payload for Arm's driver")
    words = struct.unpack(f"<{len(payload) // 4}I", payload)
    position = 1
    npu = None
    while position + 1 < len(words):
        action = words[position]
        position = position + 1
        if action & 0xFF == _CONFIGURATION and words[position] >> 28 < len(_PRODUCTS):
            # The top four bits give the product, and the lowest four log2 of its MACs.
            npu = Npu(_PRODUCTS[words[position] >> 28], 1 << (words[position] & 15))
            position = position + 2
        elif action & 0xFF == _STREAM:
            if npu is None or npu.name != accelerator:
                raise BadStream(f"it is for {npu.name if npu else 'no NPU'}, not {accelerator}")
            # The number of words has its low 16 bits in the action's upper half, and 8 more in its
            # second byte.
            if position % 4 or position + (action >> 16 | (action & 0xFF00) << 8) != len(words):
                raise BadStream("its commands are not aligned, or not as many as it says")
            return tuple(_decode_operations(words[position:], npu))
        elif action & 0xFF != _PADDING:
            raise UnsupportedCommand(f"the driver's action {action:#x}")
    raise BadStream("it has no commands for the NPU")


def _decode_operations(words: tuple[int, ...], npu: Npu) -> Iterator[Operation]:
    """Yield each operation in the command `words`, with the registers as they are set by then.

    A word has its command's code in the low 16 bits, and a parameter in the high 16.
    """
    names = _U85_REGISTERS if npu.is_u85 else _REGISTERS
    kinds = _U85_OPERATIONS if npu.is_u85 else _OPERATIONS
    registers: dict[str, int] = {}
    numbered = enumerate(words)
    for position, word in numbered:
        code = word & 0xFFFF
        value = word >> 16
        if code == _STOP:
            return
        if code in kinds:
            yield Operation(npu, kinds[code], value, 4 * position, dict(registers))
        elif code in names:
            # A long command takes its second word from the iterator, so the loop skips that word.
            long = code & _LONG
            registers[names[code]] = value << 32 | next(numbered, (0, 0))[1] if long else value
        elif code not in _TIMING_COMMANDS:
            raise UnsupportedCommand(f"command {code:#06x} at byte {4 * position}")
    raise BadStream("it does not end with a stop command for the NPU")
