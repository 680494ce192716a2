"""Builds the ESP32's code with Debian's tools, none of which is made for it.

clang knows the ESP32's instructions, but has no linker and no C library for Xtensa. Those of the
ESP8266 (LX106) serve, since an ESP32 runs all of its code. Both use the call0 ABI, and ESP-IDF the
windowed one, so the result checks a module's sources but cannot be linked into firmware.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from pathlib import Path

from tinymlaas.system import tools
from tinymlaas.targets.cores import XTENSA_LIBC

LINK_FLAGS = (f"-L{XTENSA_LIBC}/lib", "-Wl,--no-relax,-z,noexecstack")
# A function's literal pool in clang's assembly: the constants that it loads with L32R.
_POOL = re.compile(r"^\t\.literal_position\n((?:\t\.literal .*\n)*)", re.M)
_LITERAL = re.compile(r"\t\.literal (\S+), ")
# A call of LLVM's multiply-add that may or may not be fused.
_MAY_FUSE = re.compile(r"^(  %[^@\n]*)@llvm\.fmuladd\.f32\(", re.M)


def with_literal_sections(assembly: str) -> str:
    """Return clang's `assembly` with each function's literals in a section of their own.

    LLVM 22 neither aligns them, nor always gets the offset of L32R right within one section: after
    a lengthened branch it may load the next word. Across sections the linker computes the offset.
    """

    def section(pool: re.Match[str]) -> str:
        words = _LITERAL.sub(r"\1: .long ", pool[1])
        return f'\t.pushsection .literal.{pool.start()},"ax"\n\t.p2align 2\n{words}\t.popsection\n'

    return _POOL.sub(section, assembly)


def with_fused_products(ir: str) -> str:
    """Return LLVM's `ir` with every multiply-add of floats fused that may be.

    Espressif's gcc makes MADD.S of them, but LLVM 22 does so only for an explicit `fmaf`.
    """
    return _MAY_FUSE.sub(r"\1@llvm.fma.f32(", ir)


def compile_object(
    clang: Sequence[str], source: str, object_file: str, cwd: Path, timeout: float
) -> tools.CompletedTool:
    """Compile `source` into `object_file`; return the result of the last command.

    The command `clang` writes LLVM's IR, then assembly, then the object. `with_fused_products` and
    `with_literal_sections` correct the first two.
    """
    ir = f"{object_file}.ll"
    listing = f"{object_file}.s"
    # Only with "on" does the IR name the multiply-adds.
    command = ["-ffp-contract=on" if word == "-ffp-contract=fast" else word for word in clang]
    command += ["-fno-crash-diagnostics", "-S"]
    try:
        done = tools.run([*command, "-emit-llvm", source, "-o", ir], cwd, timeout)
        if done.returncode != 0:
            return done
        _rewrite(cwd / ir, with_fused_products)
        command += ["-w", "-Xclang", "-disable-llvm-passes", "-x", "ir", ir, "-o", listing]
        done = tools.run(command, cwd, timeout)
        if done.returncode != 0 and "Cannot select" in done.stderr:
            # LLVM 22's combiner turns a choice between two float constants into a load from a
            # table, for whose address the back end has no instruction.
            done = tools.run([*command, "-mllvm", "-combiner-disabled"], cwd, timeout)
        if done.returncode != 0:
            return done
        _rewrite(cwd / listing, with_literal_sections)
        assembler = ["-Xclangas" if word == "-Xclang" else word for word in clang]
        return tools.run([*assembler, "-w", "-c", listing, "-o", object_file], cwd, timeout)
    finally:
        for name in (ir, listing):
            (cwd / name).unlink(missing_ok=True)


def _rewrite(path: Path, correct: Callable[[str], str]) -> None:
    path.write_text(correct(path.read_text("latin-1")), "latin-1", newline="\n")
