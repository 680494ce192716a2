"""The facts about a core that decide on a tiling: its registers, and the cost of operations."""

from __future__ import annotations

from dataclasses import dataclass

from tinymlaas.contract.device import CapabilityClass, Fpu
from tinymlaas.targets.cores import record_of


@dataclass(frozen=True)
class CpuModel:
    """The cost model of a scalar in-order CPU core, for choosing how to tile loops.

    `float_registers` and `int_registers` are the numbers of 32-bit values that registers can hold;
    the latter include addresses. Without an FPU `float_registers` is 0, and floats share the
    integer registers. `float_cost` is the number of instructions of one multiply-add. Constant
    offsets of loads reach `float_reach` and `int_reach` bytes. Saving one instruction of code is
    worth `code_price` executed ones.
    """

    float_registers: int
    int_registers: int
    float_cost: int
    code_price: int
    float_reach: int = 1024
    int_reach: int = 4096


_SOFT_FLOAT_COST = 80  # instructions of a multiply-add without an FPU
_CODE_PRICE = 200  # `CpuModel.code_price` when optimising for speed
_SMALL_CODE_PRICE = 20_000  # and when optimising for size
_FPV4_REGISTERS = 30  # of the 32 in a Cortex-M's FPU
_HOST_FLOAT_REGISTERS = 15  # assumed for a desktop processor


def cost_model_for(target: CapabilityClass, *, small: bool = False) -> CpuModel:
    """Return the loop-tiling cost model for `target`; `small` favours code size over speed."""
    ints = record_of(target.core).registers
    price = _SMALL_CODE_PRICE if small else _CODE_PRICE
    if target.core.hosted:
        # A load's offset is practically unlimited. A multiply-add is two instructions.
        reach = 1 << 30
        return CpuModel(_HOST_FLOAT_REGISTERS, ints, 2, price, float_reach=reach, int_reach=reach)
    if target.fpu == Fpu.NONE:
        return CpuModel(0, ints, _SOFT_FLOAT_COST, price)
    return CpuModel(_FPV4_REGISTERS, ints, 1, price)
