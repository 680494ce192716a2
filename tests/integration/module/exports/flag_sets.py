"""The C flags of real SDKs, and single flags that have changed results or speed.

The flags that select the core, name paths or define an SDK's macros are left out.
"""

from __future__ import annotations

from dataclasses import dataclass

_SECTIONS = "-ffunction-sections -fdata-sections"
# Each SDK has its common flags, those of a release, and those of a debug build. Where it has no
# debug form of its own, that is gcc's usual one.
_SDKS = {
    # Nordic's nRF5 SDK, examples/*/armgcc/Makefile
    "nrf5": (
        f"-Wall -Werror {_SECTIONS} -fno-strict-aliasing -fno-builtin -fshort-enums",
        "-O3 -g3",
        "-O0 -g3",
    ),
    # ARMmbed/mbed-os, tools/profiles/release.json, GCC_ARM
    "mbed": (
        "-std=gnu99 -Wall -Wextra -Wno-unused-parameter -Wno-missing-field-initializers "
        f"-fno-exceptions -fno-builtin {_SECTIONS} -funsigned-char "
        "-fno-delete-null-pointer-checks -fomit-frame-pointer",
        "-Os -DNDEBUG",
        "-Og -g3",
    ),
    # The same file, ARMC6: Keil's compiler, which is clang
    "mbed-armc6": ("-std=gnu99 -fdata-sections -fno-exceptions", "-Oz", "-O1 -g"),
    # RIOT-OS/RIOT, makefiles/cflags.inc.mk and makefiles/arch/riscv.inc.mk
    "riot": (
        "-std=c11 -Wall -Wextra -Wcast-align -Wstrict-prototypes -Wold-style-definition -Werror "
        f"-fno-common -fno-delete-null-pointer-checks {_SECTIONS}",
        "-Os -g3",
        "-Og -g3",
    ),
    # raspberrypi/pico-sdk, cmake/preload/toolchains/, with CMake's own flags for Release
    "pico": (_SECTIONS, "-O3 -g -DNDEBUG", "-Og -g"),
    # arduino/ArduinoCore-samd, platform.txt
    "arduino-samd": (
        f"-g -Wall {_SECTIONS} -nostdlib --param=max-inline-insns-single=500",
        "-Os",
        "-Og",
    ),
    # platformio/platform-ststm32, builder/frameworks/_bare.py
    "platformio": (f"{_SECTIONS} -Wall", "-Os", "-Og -g2"),
    # micropython/micropython, ports/stm32/Makefile
    "micropython": (
        "-std=gnu99 -Wall -Wpointer-arith -Werror -Wdouble-promotion -Wfloat-conversion "
        f"-fsingle-precision-constant {_SECTIONS}",
        "-Os -DNDEBUG -flto",
        "-Og -g",
    ),
    # libopencm3/libopencm3-template, rules.mk
    "libopencm3": (
        f"-std=c99 -ggdb3 -fno-common {_SECTIONS} -Wall -Wundef -Wextra -Wshadow "
        "-Wno-unused-variable -Wredundant-decls -Wstrict-prototypes -Wmissing-prototypes",
        "-Os",
        "-Og",
    ),
    # hathach/tinyusb, examples/build_system/make/toolchain/gcc_common.mk
    "tinyusb": (
        f"-ggdb {_SECTIONS} -fno-strict-aliasing -Wall -Wextra -Werror -Wdouble-promotion "
        "-Wstrict-prototypes -Wstrict-overflow -Wfloat-equal -Wundef -Wshadow -Wwrite-strings "
        "-Wsign-compare -Wmissing-format-attribute -Wunreachable-code -Wcast-align "
        "-Wcast-function-type -Wcast-qual -Wnull-dereference -Wunused -Wredundant-decls",
        "-Os",
        "-O0",
    ),
    # tock/libtock-c, Configuration.mk
    "tock": (
        f"-std=gnu11 {_SECTIONS} -Wall -Wextra -Wfloat-equal -Wmissing-declarations -Wshadow "
        "-Wredundant-decls -Wunused-macros -Wbad-function-cast -Wmissing-prototypes -fPIC "
        "-msingle-pic-base -mpic-register=r9 -mno-pic-data-is-text-relative",
        "-Os",
        "-Og -g",
    ),
    # tensorflow/tflite-micro, tensorflow/lite/micro/tools/make/Makefile
    "tflite-micro": (
        f"-fno-unwind-tables -fno-asynchronous-unwind-tables {_SECTIONS} -Wsign-compare "
        "-Wdouble-promotion -Wvla -Wall -Wextra -Wstrict-aliasing -Wno-unused-parameter",
        "-O2",
        "-O0 -g",
    ),
}
_INSTRUMENTING = {
    "canaries": "-fstack-protector-all",
    "tracing": "-finstrument-functions",
    "profiling": "-pg",
    "coverage": "-fprofile-arcs",
    "fuzzing": "-fsanitize-coverage=trace-pc",
    "ubsan": "-fsanitize=undefined -fsanitize-undefined-trap-on-error",
    "kasan": "-fsanitize=kernel-address",
}
_OTHERS = {
    "fast-math": "-ffast-math",
    "freestanding": "-ffreestanding",
    "frame-pointer": "-fno-omit-frame-pointer",
    "fixed-r9": "-ffixed-r9",
    "reserved-r9": "-ffixed-r9 -DTINYMLAAS_RESERVED_REGISTERS",
    "pic": "-fPIC",
    "execute-only": "-mpure-code",
    "short-enums": "-fshort-enums",
    "lto": "-flto",
    "aligned": "-mno-unaligned-access",
    "no-gnu": "-fgnuc-version=0",  # as IAR's compiler, which does not define __GNUC__
}
_ONLY_ARM = ("-ffixed-r9", "-mpure-code", "-mno-unaligned-access")
_ONLY_ARM_GCC = ("-msingle-pic-base", "-mpic-register=r9", "-mno-pic-data-is-text-relative")
# clang's objects for LTO need its own linker, and its profiler and KASan need run-time libraries.
_ONLY_GCC = (
    *("-flto", "-fprofile-arcs", "-fsanitize=kernel-address", "-nostdlib"),
    *("-fsingle-precision-constant", "--param=max-inline-insns-single=500"),
)


@dataclass(frozen=True)
class FlagSet:
    """The flags of a build. One that `instruments` the code may take any time."""

    flags: str
    instruments: bool = False

    def for_compiler(self, compiler: str, thumb: int) -> list[str]:
        """Return those of the flags that this compiler has; `thumb` is 1, 2, or 0 for RISC-V."""
        arm = thumb != 0
        lacks = {*(("-fgnuc-version=0",) if compiler == "gcc" else _ONLY_GCC)}
        lacks |= {
            *(() if arm else _ONLY_ARM),
            *(() if arm and compiler == "gcc" else _ONLY_ARM_GCC),
        }
        if (compiler, thumb) == ("clang", 1):
            lacks.add("-mpure-code")  # clang 14 has it only for Thumb-2
        flags = [flag for flag in self.flags.split() if flag not in lacks]
        if (compiler, thumb) == ("clang", 2) and flags != ["-O2"]:
            flags.insert(0, "-munaligned-access")  # the default of Keil's clang, and of gcc
        return ["-Os" if (compiler, flag) == ("gcc", "-Oz") else flag for flag in flags]


FLAG_SETS = {
    **{
        f"{sdk}-{form}": FlagSet(f"{common} {own}")
        for sdk, (common, *forms) in _SDKS.items()
        for form, own in zip(("release", "debug"), forms, strict=True)
    },
    **{name: FlagSet(f"-O2 {flags}", instruments=True) for name, flags in _INSTRUMENTING.items()},
    **{name: FlagSet(f"-O2 {flags}") for name, flags in _OTHERS.items()},
}


STRICT_WARNINGS = [
    "all",
    "extra",
    "bad-function-cast",
    "double-promotion",
    "float-conversion",
    "missing-declarations",
    "missing-prototypes",
    "null-dereference",
    "pedantic",
    "redundant-decls",
    "shadow",
    "sign-conversion",
    "switch-default",
    "undef",
    "vla",
]
