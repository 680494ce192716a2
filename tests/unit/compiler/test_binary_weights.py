"""A large module's constants are a binary file, which gcc and clang include from any folder."""

import json
import os
import subprocess
from pathlib import Path

import numpy as np
import pytest

from tinymlaas.compiler.emit.binary_weights import MIN_FILE_BYTES, pack_binary_weights
from tinymlaas.compiler.kernels.common.code import Constant

STRICT = ("-std=c11", "-O2", "-Wall", "-Wextra", "-Wpedantic", "-Wconversion", "-Werror")
# It has what an assembler could take for escapes, comments, or a macro's arguments.
FOLDER = r"""C:\new\header\x41 "my" modèl's; a,b #1 @%s"""
MAIN = """\
#include <stdint.h>
#include "m_weights.h"
long write(int file, const void *bytes, unsigned long count);
static const float *const first = floats; /* its address is a constant */
int main(void) {
  return (uintptr_t)floats % 16u || write(1, odd, sizeof odd) < 0 ||
         write(1, first, sizeof floats) < 0 || write(1, shorts, sizeof shorts) < 0;
}
"""


def random_array(name: str, dtype: str, size: int, seed: int = 0) -> Constant:
    content = np.random.default_rng((size, seed)).bytes(size * np.dtype(dtype).itemsize)
    return Constant(name, np.frombuffer(content, dtype))


def write_sources(folder: Path, seed: int = 0) -> bytes:
    """Write a program that prints its arrays, and return what it must print."""
    arrays = [
        random_array("odd", "i1", 1_025, seed),
        random_array("floats", "f4", MIN_FILE_BYTES // 4 + 1),
        random_array("shorts", "i2", 777),
    ]
    weights = pack_binary_weights("m", arrays)
    assert weights is not None
    folder.mkdir(exist_ok=True)
    (folder / "m_weights.h").write_text(weights.definition)
    (folder / "m_weights.h.bin").write_bytes(weights.content)
    (folder / "main.c").write_text(MAIN)
    return b"".join(array.data.tobytes() for array in arrays)


def build_and_run(command: list[str], cwd: Path) -> bytes:
    subprocess.run([*command, *STRICT, "-o", "program"], cwd=cwd, check=True)
    return subprocess.run([cwd / "program"], capture_output=True, check=True).stdout


@pytest.mark.parametrize("compiler", ["gcc", "clang", "gcc -flto -flto-partition=max"])
def test_arrays_have_their_values_wherever_the_compiler_runs(compiler: str, tmp_path: Path) -> None:
    folder = tmp_path / FOLDER
    content = write_sources(folder)
    for cwd, source in ((folder, "main.c"), (tmp_path, f"{FOLDER}/main.c")):
        assert build_and_run([*compiler.split(), source], cwd) == content


def test_a_macro_gives_the_path_if_the_build_maps_paths(tmp_path: Path) -> None:
    content = write_sources(folder := tmp_path / FOLDER)
    literal = json.dumps(f"{folder}/m_weights.h.bin", ensure_ascii=False)
    flags = [f"-ffile-prefix-map={folder}=/usr/src", f"-DM_WEIGHTS_PATH={literal}"]
    assert build_and_run(["gcc", *flags, f"{folder}/main.c"], tmp_path) == content


@pytest.mark.parametrize(
    "target",
    ["arm64-apple-macos", "x86_64-apple-macos", "x86_64-pc-windows-msvc", "i686-w64-mingw32"],
)
def test_objects_for_macos_and_windows_hold_the_weights(target: str, tmp_path: Path) -> None:
    write_sources(folder := tmp_path / FOLDER)
    command = ["clang", f"--target={target}", "-ffreestanding", *STRICT, "-c", folder / "main.c"]
    subprocess.run([*command, "-o", "o"], cwd=tmp_path, check=True)
    assert (folder / "m_weights.h.bin").read_bytes() in (tmp_path / "o").read_bytes()


@pytest.mark.parametrize("compiler", ["gcc", "clang"])
@pytest.mark.parametrize("change", [-1, 1])
def test_a_file_of_another_size_is_refused(compiler: str, change: int, tmp_path: Path) -> None:
    write_sources(tmp_path)
    weights = tmp_path / "m_weights.h.bin"
    os.truncate(weights, weights.stat().st_size + change)
    command = [compiler, "-c", "main.c"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode != 0
    assert "m_weights.h.bin does not belong to this module" in done.stderr


def test_other_weights_change_the_header_so_that_make_builds_again(tmp_path: Path) -> None:
    for seed in (0, 1):
        write_sources(tmp_path / str(seed), seed)
    assert len({header.read_text() for header in tmp_path.glob("*/m_weights.h")}) == 2


def test_small_modules_and_small_arrays_stay_text() -> None:
    large = random_array("large", "i1", MIN_FILE_BYTES - 1)
    assert pack_binary_weights("m", [large, large]) is None
    arrays = [large, random_array("medium", "f4", 256), random_array("small", "f4", 255)]
    weights = pack_binary_weights("m", arrays)
    assert weights is not None
    assert weights.array_names == {"large", "medium"}
