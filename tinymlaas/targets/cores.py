"""Describes every supported CPU core: its toolchain, features and simulators.

After a change run `make docs`: see "Add a core" in docs/design/source-code.md.

Plain C kernels run on any core; faster ones in `compiler/kernels/` are optional. A new QEMU machine
goes into `machines.py`, a new model of cycles into `pipelines.py`. Another gcc also needs its
packages in `scripts/system-packages.txt` and its name in `system/tool_paths.py`. A core outside the
families of `CoreFamily` needs start-up code in `module/toolchain/` and a simulator in
`module/verify/` as well.
"""

from __future__ import annotations

import platform
from dataclasses import replace

from tinymlaas.contract.device import Core, Fpu
from tinymlaas.targets import machines, pipelines
from tinymlaas.targets.core_record import CoreFamily, CoreRecord, CrossTools


def _linux_gcc(triple: str, debian: str, machine: str) -> CrossTools:
    packages = f"gcc-{triple.replace('_', '-')} libc6-dev-{debian}-cross qemu-user"
    return CrossTools(f"{triple}-", packages, "libc.a", (machine,))


_ON_X86 = platform.machine() == "x86_64"
_GCC = CrossTools("", "gcc libc6-dev binutils", "libc.so", ("EM_X86_64", "EM_AARCH64"))
# The flags that all Linux cores except `host` have in common.
_LINUX_FLAGS = ("-fPIC", "-U_FORTIFY_SOURCE")
# The `tiles`, as (pixels, channels), for a core with sixteen vector registers.
_SIXTEEN_REGISTERS = ((4, 8), (1, 16))

_M3 = CoreRecord(
    "cortex-m3",
    CoreFamily.CORTEX_M,
    CrossTools(
        "arm-none-eabi-", "gcc-arm-none-eabi libnewlib-arm-none-eabi", "libc.a", ("EM_ARM",)
    ),
    flags=("-mthumb",),
    zig_target=("thumb-freestanding-eabi", "cortex_m3"),
    thumb=2,
    machines=(machines.AN385,),
    system_bus=True,
    pipeline=pipelines.CortexM3,
    part_number=0xC23,
    cmsis_name="Cortex-M3",
)
_M0 = replace(
    _M3,
    name="cortex-m0",
    zig_target=("thumb-freestanding-eabi", "cortex_m0"),
    system_bus=False,
    thumb=1,
    registers=8,
    loop_registers=8,
    long_multiply=False,
    signed_loads=False,
    spills=True,
    # ARMv6-M code runs unchanged on an M3, which has more memory than the micro:bit.
    machines=(machines.MICROBIT, machines.AN385),
    pipeline=pipelines.CortexM0,
    part_number=0xC20,
    fixed_vectors=True,
    cmsis_name="Cortex-M0",
)
_M0PLUS = replace(
    _M0,
    name="cortex-m0plus",
    pipeline=pipelines.CortexM0Plus,
    part_number=0xC60,
    fixed_vectors=False,
    cmsis_name="Cortex-M0+",
)
_M4 = replace(
    _M3,
    name="cortex-m4",
    fpus={Fpu.SINGLE: "fpv4-sp-d16"},
    dsp=(True,),
    slow_fma=True,
    machines=(machines.AN386,),
    pipeline=pipelines.CortexM4,
    part_number=0xC24,
    cmsis_name="Cortex-M4",
)
_M7 = replace(
    _M3,
    name="cortex-m7",
    system_bus=False,
    fpus={Fpu.SINGLE: "fpv5-sp-d16", Fpu.DOUBLE: "fpv5-d16"},
    dsp=(True,),
    dual_issue=True,
    machines=(machines.AN500,),
    pipeline=pipelines.CortexM7,
    part_number=0xC27,
    locked_counter=True,
    caches=True,
    cmsis_name="Cortex-M7",
)
_M33 = replace(
    _M3,
    name="cortex-m33",
    system_bus=False,
    fpus={Fpu.SINGLE: "fpv5-sp-d16"},
    dsp=(False, True),
    slow_fma=True,
    machines=(machines.AN505,),
    pipeline=pipelines.CortexM33,
    part_number=0xD21,
    stack_limits=True,
    cmsis_name="Cortex-M33",
)
_M55 = replace(
    _M3,
    name="cortex-m55",
    system_bus=False,
    objdump_flags=("-marmv8.1-m.main",),
    fpus={Fpu.DOUBLE: "auto"},
    dsp=(True,),
    mve=True,
    machines=(machines.AN547,),
    pipeline=pipelines.CortexM55,
    part_number=0xD22,
    stack_limits=True,
    caches=True,
    cmsis_name="Cortex-M55",
    cmsis_successor="Cortex-M85",
)
_RV32IMAC = CoreRecord(
    "rv32imac",
    CoreFamily.RV32,
    CrossTools(
        "riscv64-unknown-elf-",
        "gcc-riscv64-unknown-elf picolibc-riscv64-unknown-elf",
        "picolibc.specs",
        ("EM_RISCV",),
        ("--specs=picolibc.specs",),
    ),
    flags=("-march=rv32imac", "-mabi=ilp32"),
    image_flags=("-mcmodel=medany",),
    zig_target=("riscv32-freestanding-none", "generic_rv32+m+c"),
    registers=26,
    loop_registers=24,
    spills=True,
    machines=(machines.VIRT,),
    pipeline=pipelines.Rv32,
    extensions="imac",
    idf_target="esp32c6",
)
_RV32IMC = replace(
    _RV32IMAC,
    name="rv32imc",
    flags=("-march=rv32imc", "-mabi=ilp32"),
    extensions="imc",
    idf_target="esp32c3",
)
_RV32IMAFC = replace(
    _RV32IMAC,
    name="rv32imafc",
    flags=("-march=rv32imafc", "-mabi=ilp32f"),
    # An image cannot ask the firmware which encoding an ESP32-P4's vector unit has.
    image_flags=(*_RV32IMAC.image_flags, "-DTK_NO_PIE"),
    zig_target=("riscv32-freestanding-none", "generic_rv32+m+c+f"),
    fpus={Fpu.SINGLE: ""},
    always_fpu=True,
    machines=(machines.VIRT_WITH_FPU,),
    pipeline=pipelines.Rv32WithFpu,
    extensions="imafc",
    idf_target="esp32p4",
)
XTENSA_LIBC = "/usr/lib/xtensa-lx106-elf"
# The options that the ESP32 and S3 share (ESP-IDF, xtensa/config/core-isa.h). clang knows neither
# chip by name.
_XTENSA_OPTIONS = "density mul16 mul32 mul32high div32 minmax sext clamps nsa bool fp loop mac16"
# See module/toolchain/xtensa.py for these tools, and targets/xtensa.py for a machine without them.
_XTENSA_LX6 = CoreRecord(
    "xtensa-lx6",
    CoreFamily.XTENSA,
    CrossTools(
        "xtensa-lx106-elf-",
        "clang-22 gcc-xtensa-lx106 picolibc-xtensa-lx106-elf qemu-system-misc",
        "",
        ("EM_XTENSA",),
        ("--target=xtensa", "-nostdlibinc", f"-isystem{XTENSA_LIBC}/include"),
        "clang-22",
    ),
    flags=(
        *("-fintegrated-as", "-fomit-frame-pointer", "-falign-functions=4"),
        *("-D__XCHAL_HAVE_MAC16=1", "-D__XCHAL_HAVE_FP=1"),  # gcc predefines these, unlike clang
        *(
            word
            for option in _XTENSA_OPTIONS.split()
            for word in ("-Xclang", "-target-feature", "-Xclang", f"+{option}")
        ),
    ),
    fpus={Fpu.SINGLE: ""},
    source_only=True,
    stand_in=_RV32IMC.name,
    machines=(machines.XTENSA_SIM,),
    simulators=(machines.VIRT.name,),  # where the stand-in runs
    arduino_architectures="esp32",
    idf_target="esp32",
    pipeline=pipelines.XtensaLx6,
)
_XTENSA_LX7 = replace(
    _XTENSA_LX6,
    name="xtensa-lx7",
    # PIE is its vector unit. In a build with ESP-IDF, that one's headers show that it is there.
    flags=(*_XTENSA_LX6.flags, "-DTK_PIE"),
    without_pie=_XTENSA_LX6.name,
    idf_target="esp32s3",
    pipeline=pipelines.XtensaLx7,
)
_AVR = CoreRecord(
    "avr",
    CoreFamily.AVR,
    CrossTools("avr-", "gcc-avr avr-libc binutils-avr", "libm.a", ("EM_AVR",)),
    flags=("-mmcu={cpu}",),
    flash_space=1 << 23,  # 22 bits of program words
    ram_space=1 << 16,
    small=True,
    registers=6,  # a 32-bit value takes four of its 32 registers
    loop_registers=4,
    long_multiply=False,
    simulators=tuple(f"simavr-atmega{chip}" for chip in ("1280", "1284p", "2560", "328p", "32u4")),
    slowness=20,
    arduino_architectures="avr,megaavr",
)
# Debian has neither a gcc nor a C library for it. clang knows few of the chips by name, and writes
# the same 16-bit code for all.
_MSP430 = CoreRecord(
    "msp430",
    CoreFamily.MSP430,
    CrossTools(
        prefix="",
        packages="clang lld",
        probe="",
        elf_machine=("EM_MSP430",),
        specs=("--target=msp430", "-nostdlibinc"),
        compiler="clang",
        runtime="msp430",
    ),
    flash_space=1 << 20,
    ram_space=1 << 20,
    small=True,
    registers=5,  # a 32-bit value takes two of its sixteen registers
    loop_registers=4,
    long_multiply=False,
    simulators=("mspdebug-msp430",),
    slowness=200,
)
_AARCH64 = CoreRecord(
    "aarch64",
    CoreFamily.LINUX,
    _linux_gcc("aarch64-linux-gnu", "arm64", "EM_AARCH64"),
    flags=("-march=armv8-a", *_LINUX_FLAGS),
    vectors="neon",
    dots="sdot",
    tiles=((4, 16), (8, 8), (1, 32)),
    simulators=("qemu-aarch64",),
    runner="qemu-aarch64",
    runner_cpu="cortex-a53",
)
_ARMV7 = CoreRecord(
    "armv7",
    CoreFamily.LINUX,
    _linux_gcc("arm-linux-gnueabihf", "armhf", "EM_ARM"),
    flags=("-march=armv7-a", "-mfpu=neon", "-mfloat-abi=hard", *_LINUX_FLAGS),
    vectors="neon",
    vector_float_sums=False,
    tiles=_SIXTEEN_REGISTERS,
    simulators=("qemu-arm",),
    runner="qemu-arm",
    runner_cpu="cortex-a8",
)
_RV64GC = CoreRecord(
    "rv64gc",
    CoreFamily.LINUX,
    _linux_gcc("riscv64-linux-gnu", "riscv64", "EM_RISCV"),
    flags=("-march=rv64gc", "-mabi=lp64d", *_LINUX_FLAGS),
    loop_registers=24,
    simulators=("qemu-riscv64",),
    runner="qemu-riscv64",
    runner_cpu="sifive-u54",
)
_RV64GCV = replace(
    _RV64GC,
    name="rv64gcv",
    flags=("-march=rv64gcv", "-mabi=lp64d", *_LINUX_FLAGS),
    vectors="rvv",
    tiles=((4, 16), (1, 16)),
    runner_cpu="rv64,v=true,vlen=128,vext_spec=v1.0",
)
_X86_64 = CoreRecord(
    "x86-64",
    CoreFamily.LINUX,
    _GCC if _ON_X86 else _linux_gcc("x86_64-linux-gnu", "amd64", "EM_X86_64"),
    flags=("-march=x86-64", *_LINUX_FLAGS),
    vectors="avx2",
    dots="vnni",
    tiles=((6, 16), (8, 8), (1, 32)),
    simulators=("host",),
    runner=None if _ON_X86 else "qemu-x86_64",
    runner_cpu="max",
)
_WASM32 = CoreRecord(
    "wasm32",
    CoreFamily.WASM,
    CrossTools(
        "",
        "clang lld wasi-libc nodejs",
        "libc.a",
        ("WebAssembly",),
        ("--target=wasm32-wasi",),
        "clang",
    ),
    flags=("-msimd128", "-mbulk-memory", "-mnontrapping-fptoint"),
    vectors="simd128",
    tiles=_SIXTEEN_REGISTERS,
    simulators=("node",),
    runner="node",
)
# On any other processor the host has no vector kernels, as an RV64GC.
_NATIVE = {"x86_64": _X86_64, "aarch64": _AARCH64}.get(platform.machine(), _RV64GC)
_HOST = CoreRecord(
    "host",
    CoreFamily.LINUX,
    _GCC,
    flags=("-fcf-protection=none", "-fPIE", "-U_FORTIFY_SOURCE"),
    # Constants of 32 bytes would else be aligned to as many; asking for AVX2 takes writable data.
    image_flags=("-malign-data=abi", "-DNN_NO_VECTORS") if _ON_X86 else ("-DNN_NO_DOT_PRODUCTS",),
    registers=14,
    vectors=_NATIVE.vectors,
    dots=_NATIVE.dots,
    tiles=_NATIVE.tiles,
    simulators=("host",),
)
_CUSTOM = CoreRecord(
    "custom",
    CoreFamily.CUSTOM,
    CrossTools("", "binutils", "", (), compiler="ar"),
    fpus={Fpu.SINGLE: "", Fpu.DOUBLE: ""},
    dsp=(False, True),
    flash_space=1 << 64,
    ram_space=1 << 64,
)

RECORDS = (
    *(_M0, _M0PLUS, _M3, _M4, _M7, _M33, _M55, _RV32IMAC, _RV32IMC, _AVR, _MSP430),
    *(_HOST, _AARCH64, _ARMV7, _RV64GC, _RV64GCV, _X86_64, _WASM32, _CUSTOM),
    *(_XTENSA_LX6, _XTENSA_LX7, _RV32IMAFC),
)
_RECORDS_BY_NAME = {record.name: record for record in RECORDS}


def record_of(core: Core) -> CoreRecord:
    """Return the description of a CPU core: its toolchain, features and simulators."""
    return _RECORDS_BY_NAME[core]


def family_of(core: Core) -> CoreFamily:
    """Return the family of a CPU core, such as Cortex-M, RV32 or AVR."""
    return _RECORDS_BY_NAME[core].family


def runs_in_qemu_user(core: Core) -> bool:
    """Return whether this machine simulates the Linux programs of a CPU core."""
    return (_RECORDS_BY_NAME[core].runner or "").startswith("qemu")


def non_custom_cores() -> tuple[Core, ...]:
    """Return all CPU cores except `custom`, the placeholder for a vendor's own core."""
    return tuple(core for core in Core if family_of(core) is not CoreFamily.CUSTOM)


def cores_in_families(*families: CoreFamily) -> tuple[Core, ...]:
    """Return the CPU cores of these families, except those whose modules are source only."""
    return tuple(c for c in Core if family_of(c) in families and not record_of(c).source_only)


def source_only_cores() -> tuple[Core, ...]:
    """Return the cores whose modules ship without a library, as C for the vendor's compiler."""
    return tuple(core for core in Core if record_of(core).source_only)
