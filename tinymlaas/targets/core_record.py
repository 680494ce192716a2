"""Defines the record type that describes a CPU core. The records themselves are in `cores`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum, auto

from tinymlaas.contract.device import CapabilityClass, FloatAbi, Fpu, Mve
from tinymlaas.contract.errors import ToolchainError
from tinymlaas.targets.machines import Machine
from tinymlaas.targets.pipelines import Pipeline

_FEW_REGISTERS = 8


class CoreFamily(Enum):
    """A family of CPU cores that share start-up code, linking and the kind of simulator."""

    CORTEX_M = auto()
    RV32 = auto()
    XTENSA = auto()
    AVR = auto()
    MSP430 = auto()
    LINUX = auto()
    WASM = auto()
    CUSTOM = auto()  # none of these: a vendor's compiler builds and runs all


@dataclass(frozen=True)
class CrossTools:
    """A C compiler with its C library.

    `prefix` is the start of all its tools' names, `packages` are their Debian packages. `probe` is
    a file of the C library that it must find, `specs` are the flags that choose this library.
    `elf_machine` is the machine in the ELF header of its objects, none for any. `compiler` is the
    tool whose version is the toolchain's. `runtime` is a folder of our firmware in place of a C
    library.
    """

    prefix: str
    packages: str
    probe: str
    elf_machine: tuple[str, ...]
    specs: tuple[str, ...] = ()
    compiler: str = "gcc"
    runtime: str = ""

    def program(self, tool: str) -> str:
        """Return the name of a tool's program. One clang serves all cores, so it has no prefix."""
        return tool if tool.startswith("clang") else self.prefix + tool


@dataclass(frozen=True, eq=False)
class CoreRecord:
    """Describes one CPU core: its toolchain, features, kernel choices and simulators."""

    name: str  # as profiles, messages, images and devices spell it; 16 characters at most
    family: CoreFamily

    # Building
    tools: CrossTools
    flags: tuple[str, ...] = ()  # {cpu} is the profile's `cpu`; see `machine_flags`
    image_flags: tuple[str, ...] = ()  # for an image that is installed over the air
    objdump_flags: tuple[str, ...] = ()
    zig_target: tuple[str, str] = ("", "")  # the triple and CPU for which zig builds compiler_rt

    # What a board may have
    fpus: Mapping[Fpu, str] = field(default_factory=dict)  # with gcc's name
    always_fpu: bool = False  # its flags use the FPU, and pass floats in the FPU's registers
    dsp: tuple[bool, ...] = (False,)  # whether it has Arm's DSP extension; both values if optional
    mve: bool = False  # it may have Arm's vector extension, Helium
    flash_space: int = 1 << 32  # bytes that a pointer reaches
    ram_space: int = 1 << 32

    # Choosing kernels
    thumb: int = 0  # 1 or 2 on a Cortex-M
    small: bool = False  # int has 16 bits, and a profile names the chip
    registers: int = 13  # how many values of 32 bits its registers hold, addresses included
    loop_registers: int = 12  # how many of them an inner loop of our kernels may use
    long_multiply: bool = True  # 32 × 32 → 64 bits in one or two instructions
    signed_loads: bool = True  # a signed byte loads in one instruction at any offset
    dual_issue: bool = False  # a load and a multiplication run in the same cycle
    slow_fma: bool = False  # a fused multiply-add takes longer than its two parts
    spills: bool = False  # gcc computes values early, and then keeps them on the stack
    vectors: str = ""  # the name of its vector kernels
    vector_float_sums: bool = True  # gcc adds vectors of floats on the vector unit
    dots: str = ""  # the name of the int8 dot products that some of its processors have
    tiles: tuple[tuple[int, int], ...] = ()  # pixels and channels whose sums stay in registers

    # Running
    source_only: bool = False  # its tools only check a module's C; firmware cannot link the result
    stand_in: str = ""  # the core on which its C is checked if its own tools are missing
    # Set only for a core with PIE, the ESP32-S3's vector unit: the name of a similar core without.
    without_pie: str = ""
    machines: tuple[Machine, ...] = ()  # of qemu-system, the most similar first
    simulators: tuple[str, ...] = ()  # the other machines that a profile may name
    runner: str | None = None  # runs a hosted core's programs, unless this machine does
    # The CPU that the runner emulates: the oldest of its kind, so that newer instructions fail.
    runner_cpu: str = ""
    slowness: int = 1  # how much longer its simulator takes than QEMU for a Cortex-M4
    pipeline: type[Pipeline] = Pipeline

    # Running through a debug probe
    part_number: int = 0  # PARTNO in the CPUID register of a Cortex-M
    extensions: str = ""  # the extension letters in the misa register of a RISC-V core
    fixed_vectors: bool = False  # it has no VTOR, so its vector table cannot move
    stack_limits: bool = False  # it has MSPLIM and PSPLIM
    locked_counter: bool = False  # its cycle counter must be unlocked with a key
    caches: bool = False  # it may have caches that software must keep coherent
    system_bus: bool = False  # from 0x20000000 on it fetches code slowly, over the bus for data

    # Exporting
    cmsis_name: str = ""  # Dcore of a CMSIS pack
    cmsis_successor: str = ""  # Dcore of a later core that gets this one's code
    arduino_architectures: str = "*"
    idf_target: str = ""  # the chip of Espressif's that has it

    def __post_init__(self) -> None:
        """Reject a core without signed byte loads that allows kernels more than 8 registers.

        The kernels for unsigned loads process one pixel at a time, and would compute wrong results.
        """
        if not self.signed_loads and self.loop_registers > _FEW_REGISTERS:
            raise ValueError(f"{self.name}: without signed loads, kernels use 8 registers at most")

    @property
    def is_hosted(self) -> bool:
        """Whether code for this core runs in a process (Linux, WebAssembly), not bare metal."""
        return self.family in (CoreFamily.LINUX, CoreFamily.WASM)

    @property
    def machine_names(self) -> tuple[str, ...]:
        """The simulators for this core that a board profile may name as its `simulator`."""
        return tuple(sorted((*(machine.name for machine in self.machines), *self.simulators)))

    def machine_flags(self, target: CapabilityClass) -> tuple[str, ...]:
        """Return the C compiler's flags (-mcpu, -mfpu, -march, …) for this core on `target`.

        Raises:
            ToolchainError: there is no such variant of the core, or it lacks its `cpu`.
        """
        if self.small and not target.cpu:
            raise ToolchainError(
                f"a board with an {self.name} core must name its cpu. Correct the board's profile"
            )
        flags = tuple(flag.format(cpu=target.cpu) for flag in self.flags)
        if self.family is CoreFamily.CORTEX_M:
            return (*flags, *(self._march_flags if self.mve else self._mcpu_flags)(target))
        return flags

    def _mcpu_flags(self, target: CapabilityClass) -> tuple[str, ...]:
        name = self.name
        if len(self.dsp) > 1:  # on Armv8-M, gcc assumes DSP and FPU unless told otherwise
            if not target.dsp:
                name += "+nodsp"
            if target.fpu is Fpu.NONE:
                name += "+nofp"
        if target.fpu is Fpu.NONE:
            return f"-mcpu={name}", "-mfloat-abi=soft"
        if target.fpu not in self.fpus:
            raise ToolchainError(
                f"there is no {self.name} with a {target.fpu} precision FPU. "
                "Correct the board's profile"
            )
        return f"-mcpu={name}", f"-mfpu={self.fpus[target.fpu]}", f"-mfloat-abi={target.float_abi}"

    def _march_flags(self, target: CapabilityClass) -> tuple[str, ...]:
        """Return gcc's flags for an Armv8.1-M core, using -march rather than -mcpu.

        With -mcpu, gcc offers only a double-precision FPU or none.
        """
        scalar = {Fpu.NONE: "", Fpu.SINGLE: "+fp", Fpu.DOUBLE: "+fp.dp"}[target.fpu]
        vector = {Mve.NONE: "", Mve.INTEGER: "+mve", Mve.FLOAT: "+mve.fp"}[target.mve]
        if target.mve is Mve.FLOAT and target.fpu is Fpu.NONE:
            raise ToolchainError(
                f"a {self.name} with floating-point MVE has an FPU; the profile has none. "
                "Correct the board's profile"
            )
        abi = target.float_abi if scalar or vector else FloatAbi.SOFT
        architecture = f"-march=armv8.1-m.main+dsp{vector}{scalar}"
        return architecture, f"-mtune={self.name}", f"-mfloat-abi={abi}"
