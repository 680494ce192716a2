"""Maps a board's CPU to LLVM's triple and features, which IREE does not derive by itself."""

from __future__ import annotations

from dataclasses import dataclass

from tinymlaas.contract.device import CapabilityClass, FloatAbi, Fpu, Mve

_THUMB = {
    **dict.fromkeys(("cortex-m0", "cortex-m0plus"), "thumbv6m"),
    **dict.fromkeys(("cortex-m4", "cortex-m7"), "thumbv7em"),
    **{"cortex-m3": "thumbv7m", "cortex-m33": "thumbv8m.main", "cortex-m55": "thumbv8.1m.main"},
}
_RISCV = {"rv32imac": "+m,+a,+c", "rv32imc": "+m,+c", "rv32imafc": "+m,+a,+f,+c"}
# LLVM's features: a minus removes one from what the CPU's name implies, and a plus adds one.
_FPU = {Fpu.NONE: "-vfp2sp", Fpu.SINGLE: "-fp64", Fpu.DOUBLE: ""}
_MVE = {Mve.NONE: "-mve", Mve.INTEGER: "-mve.fp", Mve.FLOAT: "+mve.fp"}

CORES = (*_THUMB, *_RISCV)


@dataclass(frozen=True)
class LlvmTarget:
    """The values of IREE's ``--iree-llvmcpu-target-…`` flags, and the binutils for its objects."""

    flags: dict[str, str]
    objcopy: str

    @property
    def is_riscv(self) -> bool:
        """Whether it is an RV32 core."""
        return self.flags["triple"].startswith("riscv")


def llvm_target(target: CapabilityClass) -> LlvmTarget:
    """Return IREE's LLVM target flags for a Cortex-M or RV32 `target` listed in `CORES`."""
    core = str(target.core)
    if core in _RISCV:
        abi = "ilp32f" if "+f" in _RISCV[core] else "ilp32"
        flags = {"triple": "riscv32-unknown-none-elf", "cpu": "generic-rv32", "abi": abi}
        return LlvmTarget(flags | {"cpu-features": _RISCV[core]}, "riscv64-unknown-elf-objcopy")
    hard = target.float_abi is FloatAbi.HARD
    # A CPU's name brings all that it may have: take away what this one lacks.
    features = ("+dsp" if target.dsp else "-dsp", _FPU[target.fpu], _MVE[target.mve])
    flags = {
        # With fewer than four parts IREE overlooks the ABI, and calls other functions than Arm's.
        "triple": f"{_THUMB[core]}-unknown-none-eabi{'hf' if hard else ''}",
        "cpu": core,
        "cpu-features": ",".join(filter(None, features)),
        "float-abi": "hard" if hard else "soft",
    }
    return LlvmTarget(flags, "arm-none-eabi-objcopy")
