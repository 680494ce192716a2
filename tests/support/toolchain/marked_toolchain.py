"""A user's own toolchain, which marks what it builds."""

from __future__ import annotations

from pathlib import Path

GCC = "arm-none-eabi-gcc"
VERSION = f"{GCC} (Vendor) 99.1.0"
MARK = b"built by the vendor's gcc"


def toolchain(root: Path) -> Path:
    """Make a toolchain of the system's gcc that needs its own `lib`, and marks its objects."""
    (root / "lib" / "gcc").mkdir(parents=True)
    (root / "lib" / "gcc" / "mark.h").write_text(
        f'#ifndef __ASSEMBLER__\n__asm__(".ident \\"{MARK.decode()}\\"");\n#endif\n'
    )
    gcc = root / "bin" / GCC
    gcc.parent.mkdir()
    gcc.write_text(
        f'#!/bin/sh\n[ "$1" = --version ] && echo "{VERSION}" && exit\n'
        f'exec /usr/bin/{GCC} -include {root}/lib/gcc/mark.h "$@"\n'
    )
    gcc.chmod(0o755)
    return root
