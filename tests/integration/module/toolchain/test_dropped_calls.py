"""gcc 12 drops calls of a correct function unless it has -fno-delete-null-pointer-checks.

Its loop optimiser addresses w[2 * k] from a base of 0, and the passes local-pure-const and modref
stop at that "NULL memory access". gcc's commit 13dfb01e5c30 avoids such addresses.
"""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tinymlaas.module.archive import read_archive
from tinymlaas.module.exports.package import PackageMetadata, make_files
from tinymlaas.module.exports.systems import SYSTEMS
from tinymlaas.module.toolchain.cflags import machine_flags
from tinymlaas.module.toolchain.cross_compilers import toolchain_for
from tinymlaas.targets import catalog

M4 = catalog.get("nucleo-l4r5zi").capability_class()
_STORED = Path(__file__).parents[2] / "stored_modules/2026-12/float-m4.zip"
_KERNEL = """
static __attribute__((noinline)) void add_strided(const unsigned *w, unsigned *y) {
  for (int k = 0; k < 64; k++) y[k] = w[k] + w[2 * k] + w[3 * k];
}
void call_kernel(const unsigned *w, unsigned *y) { add_strided(w, y); }
"""


def compile_caller(source: str, *flags: str) -> str:
    """Return the assembly of the kernel's caller, compiled at the end of `source`."""
    command = toolchain_for(M4.core).command("gcc", (*flags, "-S", "-o-", "-xc", "-"))
    assembly = subprocess.check_output(command, input=source + _KERNEL, text=True)
    return assembly.partition("\ncall_kernel:")[2].partition(".size")[0]


def test_a_library_keeps_the_call() -> None:
    assert "add_strided" in compile_caller("", *toolchain_for(M4.core).cflags(M4))


@pytest.mark.parametrize("level", ["-O1", "-O2", "-Os"])
def test_an_export_keeps_the_call_even_of_a_stored_module(level: str, tmp_path: Path) -> None:
    system = next(each for each in SYSTEMS if each.name == "cmake")
    for path, content in make_files(
        read_archive(_STORED.read_bytes()), system, PackageMetadata()
    ).items():
        (tmp_path / Path(path).name).write_bytes(content)
    source = next(tmp_path.glob("*_model.c")).read_text()
    assert "add_strided" in compile_caller(source, *machine_flags(M4), level, f"-I{tmp_path}")
