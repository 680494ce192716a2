"""The ESP32's profile, and its toolchain if this machine has one."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.support.optional import optional
from tinymlaas.contract.device import CapabilityClass, Core, Fpu
from tinymlaas.targets import xtensa
from tinymlaas.targets.cores import XTENSA_LIBC, record_of

ESP32 = CapabilityClass(core=Core.XTENSA_LX6, fpu=Fpu.SINGLE)
with_tools = pytest.mark.skipif(
    not xtensa.tools_installed(), reason=optional("this distribution has no clang-22")
)


def compile_with_gcc(folder: Path, flags: str) -> str:
    """Return gcc's assembly of the module in `folder`. Debian's assembler would not know it."""
    gcc = [f"{record_of(ESP32.core).tools.prefix}gcc", f"-isystem{XTENSA_LIBC}/include"]
    command = [*gcc, "-Wall", "-Wextra", "-Werror", *flags.split(), "-S", "-o-", "out/model.c"]
    return subprocess.check_output(command, cwd=folder, text=True)
