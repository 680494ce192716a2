"""`ar` goes without the linker's plugins only where its index stays the same."""

import subprocess
from pathlib import Path

import pytest

from tinymlaas.contract.device import Core
from tinymlaas.module.toolchain.cross_compilers import no_plugin_options, toolchain_for


@pytest.mark.parametrize(
    ("compilers", "options"),
    [
        (["gcc", "gcc"], ("--target=elf64-little",)),
        (["arm-none-eabi-gcc"], ("--target=elf32-little",)),
        (["gcc", "gcc -flto"], ()),
        (["gcc", "arm-none-eabi-gcc"], ()),
        (["clang --target=wasm32"], ()),
    ],
)
def test_ar_without_linker_plugins_writes_the_same_library(
    compilers: list[str], options: tuple[str], tmp_path: Path
) -> None:
    for number, compiler in enumerate(compilers):
        command = [*compiler.split(), "-xc", "-c", "-", "-o", tmp_path / f"{number}.o"]
        subprocess.run(command, input=b"int f%d(void) { return 1; }" % number, check=True)
    assert no_plugin_options(toolchain_for(Core.HOST), tmp_path) == options
    objects = sorted(tmp_path.iterdir())
    for name, given in (("quick.a", options), ("usual.a", ())):
        subprocess.run(["ar", "rcsD", *given, tmp_path / name, *objects], check=True)
    assert (tmp_path / "quick.a").read_bytes() == (tmp_path / "usual.a").read_bytes()
