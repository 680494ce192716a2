"""Builds firmware as each system does, and returns what it prints in a simulator."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

STAND_INS = Path(__file__).parent / "stand_ins"
M4 = "-mthumb -mcpu=cortex-m4 -mfpu=fpv4-sp-d16 -mfloat-abi="
_START = f"--specs=rdimon.specs -Wl,--section-start=.vectors=0 {STAND_INS}/cortex_m.c"
_XTENSA_MAP = "-nostartfiles -Ttext=0x50002000 -Wl,--section-start=.reset=0x50000000"
_QUIET = ("-display", "none", "-serial", "none", "-monitor", "none", "-semihosting")


def run(*command: str | Path, cwd: Path | None = None, check: bool = True) -> str:
    sdks = {"ZEPHYR_BASE": f"{STAND_INS}/zephyr", "IDF_PATH": f"{STAND_INS}/idf"}
    done = subprocess.run(
        command,
        cwd=cwd,
        env=os.environ | sdks | {"PYTHON": sys.executable},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=180,
        check=False,
    )
    assert not (check and done.returncode), done.stdout[-3000:]
    return done.stdout


def on_m4(program: Path) -> str:
    return run("qemu-system-arm", "-M", "mps2-an386", *_QUIET, "-kernel", program, check=False)


def gcc_m4(folder: Path, flags: str, *files: str | Path) -> str:
    run("arm-none-eabi-gcc", *f"{flags} {_START}".split(), *files, "-lm", "-o", "app", cwd=folder)
    return on_m4(folder / "app")


def cmake(project: Path, compiler: str, flags: str, link: str, *options: str) -> Path:
    settings = {
        "SYSTEM_NAME": "Generic",
        "TRY_COMPILE_TARGET_TYPE": "STATIC_LIBRARY",
        "C_COMPILER": compiler,
        "C_FLAGS": flags,
        "EXE_LINKER_FLAGS": link,
    }
    given = [f"-DCMAKE_{name}={value}" for name, value in settings.items()]
    run("cmake", "-B", "build", *given, *options, cwd=project)
    run("cmake", "--build", "build", cwd=project)
    return project / "build"


def build_m4(project: Path, *options: str, abi: str = "hard") -> Path:
    return cmake(project, "arm-none-eabi-gcc", M4 + abi, _START, *options)


def cmake_m4(project: Path, *options: str, program: str = "app", abi: str = "hard") -> str:
    return on_m4(build_m4(project, *options, abi=abi) / program)


def cmake_xtensa(project: Path) -> str:
    """The LX106 is the ESP8266's core: the ESP32's instruction set without windows and FPU."""
    library = "/usr/lib/xtensa-lx106-elf"
    flags, link = f"-isystem {library}/include", f"-L{library}/lib {_XTENSA_MAP}"
    program = cmake(project, "xtensa-lx106-elf-gcc", flags, link) / "app"
    return run("qemu-system-xtensa", "-M", "sim", "-cpu", "lx106", *_QUIET, "-kernel", program)


def build_riscv(project: Path) -> Path:
    flags = "-march=rv32imc -mabi=ilp32 --specs=picolibc.specs"
    memory = "__flash=0x80000000", "__flash_size=1M", "__ram=0x80100000", "__ram_size=1M"
    link = " ".join(("--oslib=semihost", *(f"-Wl,--defsym={each}" for each in memory)))
    return cmake(project, "riscv64-unknown-elf-gcc", flags, link)


def cmake_riscv(project: Path) -> str:
    program = build_riscv(project) / "app"
    return run("qemu-system-riscv32", "-M", "virt", "-bios", "none", *_QUIET, "-kernel", program)


QEMU = "qemu-system-arm -machine netduinoplus2 -nographic -semihosting -kernel a.out"
