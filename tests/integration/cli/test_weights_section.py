"""``--weights-section``: firmware with its own linker script has the weights where it says."""

from __future__ import annotations

import shutil
import subprocess
import zipfile
from pathlib import Path

import numpy as np
import pytest
from elftools.elf.elffile import ELFFile

from tests.integration.module.exports.builds import QEMU
from tests.support.cli.runner import Cli
from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.stream.stateful_models import model, node
from tests.support.optional import needs
from tests.support.project.project import DIGITS

INPUTS, OUTPUTS = 80, 64  # the matrix is large enough to be written as a string, the bias is not
SECOND_BANK = 0x0808_0000  # QEMU's netduinoplus2 has 1 MiB of flash
SCRIPT = f"""
MEMORY {{ bank2 : ORIGIN = {SECOND_BANK:#x}, LENGTH = 512K }}
SECTIONS {{ .second_bank : {{ *(ExtFlashSection) }} > bank2 }}
INCLUDE nucleo-f446re.ld
"""
MAIN = """
#include <stdio.h>
#include "net.h"
static _Alignas(NET_ARENA_ALIGN) uint8_t arena[NET_ARENA_BYTES];
int main(void) {
  if (net_init(arena) != 0) return 1;
  for (int i = 0; i < NET_INPUT0_ELEMENTS; i++) ((float *)net_input(0))[i] = 1.0f;
  if (net_invoke() != 0) return 1;
  for (int i = 0; i < NET_OUTPUT0_ELEMENTS; i++)
    printf("%d ", (int)(1000 * ((const float *)net_output(0))[i]));
  return 0;
}
"""
GCC = (
    "arm-none-eabi-gcc -mthumb -mcpu=cortex-m4 -mfpu=fpv4-sp-d16 -mfloat-abi=hard -O2 "
    "-Wall -Werror -nostartfiles --specs=nano.specs --specs=rdimon.specs "
    "-T banks.ld -Iinclude startup.c main.c"
)


def compile_digits(cli: Cli, board: str, compiler: str) -> dict:
    order = ("--board", board, "--compiler", compiler, "--first", "--weights-section", ".qspi")
    return cli("compile", DIGITS / "digits_int8.tflite", *order, "--json").json


def test_firmware_has_the_weights_in_their_section_and_computes_with_them(cli: Cli) -> None:
    net = Net(1, INPUTS)
    matrix, bias = net.weights(OUTPUTS, INPUTS).astype("f4"), net.weights(OUTPUTS).astype("f4")
    (cli.home / "net.onnx").write_bytes(net.model(net("Gemm", "x", matrix, bias, transB=1)))
    order = ("--board", "nucleo-f446re", "--compiler", "native", "--option", "objective=latency")
    ran = cli("compile", "net.onnx", *order, "--weights-section", "ExtFlashSection", "--json")
    assert ran.json["candidates"][ran.json["chosen"]]["status"] == "verified"
    folder = shutil.copytree(DIGITS.parent / "bare_metal", cli.home / "firmware")
    with zipfile.ZipFile(cli.home / ran.json["module"]) as archive:
        archive.extractall(folder)
    (folder / "banks.ld").write_text(SCRIPT)
    (folder / "main.c").write_text(MAIN)

    for module in (["lib/libnet.a"], [*map(str, folder.glob("src/*.c"))]):
        subprocess.run([*GCC.split(), *module, "-lm"], cwd=folder, check=True)
        with (folder / "a.out").open("rb") as file:
            section = ELFFile(file).get_section_by_name(".second_bank")
            address, held = section["sh_addr"], np.frombuffer(section.data(), "<f4")
        assert address == SECOND_BANK
        assert np.isin(np.append(matrix, bias), held).all()
        printed = subprocess.check_output(QEMU.split(), cwd=folder, stdin=subprocess.DEVNULL)
        scores = np.array(printed.split(), int) / 1000
        np.testing.assert_allclose(scores, matrix.sum(axis=1) + bias, atol=2e-3)


# The section lies in RAM here, so that the firmware can wipe it.
WIPED_SCRIPT = """
MEMORY { external : ORIGIN = 0x20018000, LENGTH = 16K }
SECTIONS { .external : { *(.ext_flash) } > external }
INCLUDE nucleo-f446re.ld
"""
WIPING_MAIN = """
#include <stdio.h>
#include <string.h>
#include "net.h"
static _Alignas(NET_ARENA_ALIGN) uint8_t arena[NET_ARENA_BYTES];
int main(void) {
  if (net_init(arena) != 0) return 1;
  memset((void *)0x20018000, 0x55, 16384);
  for (int turn = 0; turn < 3; turn++) {
    for (int i = 0; i < 80; i++) ((float *)net_input(0))[i] = turn == 1 ? 3e38f : 1.0f;
    if (net_invoke() != 0) continue; /* the state has overflowed, and is reset */
    for (int i = 0; i < 9; i++) printf("%d ", (int)((const float *)net_output(0))[i]);
  }
  return 0;
}
"""


def test_with_weights_in_ram_no_inference_reads_the_external_flash(cli: Cli) -> None:
    matrix = np.random.default_rng(0).integers(1, 9, (80, 9))
    bias = np.arange(9)
    nodes = [
        node("Gemm", ["x", "w", "b"], ["v"]),
        node("Add", ["h", "v"], ["H"]),
        node("Relu", ["H"], ["y"]),
    ]
    inputs = {"x": (1, 80), "h": (1, 9)}
    made = model(nodes, inputs, dict.fromkeys("yH", (1, 9)), w=matrix, b=bias)
    (cli.home / "net.onnx").write_bytes(made)
    options = ("--option=weights=ram", "--option=objective=latency", "--state", "h=H", "--json")
    ran = cli("compile", "net.onnx", "--board", "STM32H750VB+flash=8M", *options)
    assert ran.status == 0, ran.err
    sections = ran.json["candidates"][ran.json["chosen"]]["sections"]
    (external,) = (each["bytes"] for each in sections if each["section"] == ".weights")
    assert external == 4 * matrix.size
    folder = shutil.copytree(DIGITS.parent / "bare_metal", cli.home / "firmware")
    shutil.unpack_archive(cli.home / ran.json["module"], folder)
    (folder / "banks.ld").write_text(WIPED_SCRIPT)
    (folder / "main.c").write_text(WIPING_MAIN)
    subprocess.run([*GCC.split(), "lib/libnet.a", "-lm"], cwd=folder, check=True)
    printed = subprocess.check_output(QEMU.split(), cwd=folder, stdin=subprocess.DEVNULL)
    assert [*map(int, printed.split())] == [*matrix.sum(axis=0) + bias] * 2


@pytest.mark.slow
@pytest.mark.parametrize(
    ("board", "compiler", "library"),
    [
        ("rpi-pico", "native", None),
        ("esp32-c3-devkitm-1", "native", None),
        ("esp32-s3-devkitc-1", "native", None),
        ("nucleo-f446re", "tvm/alone", ("tvm", "tvm")),
        ("corstone-300-u55-128", "ethos-u", ("ethosu", "ethos-u")),
    ],
)
def test_other_compilers_and_cores_place_their_weights(
    cli: Cli, board: str, compiler: str, library: tuple[str, str] | None
) -> None:
    if library:
        needs(*library)
    result = compile_digits(cli, board, compiler)
    assert result["candidates"][result["chosen"]]["status"] == "verified", result
    with zipfile.ZipFile(cli.home / result["module"]) as archive:
        name = next(each for each in archive.namelist() if each.endswith(".a"))
        built = archive.extract(name, cli.home)
    sizes = section_sizes(Path(built))
    assert sizes[".qspi"] > 10 * sum(size for name, size in sizes.items() if "rodata" in name)
    assert cli("verify", result["module"], "--rerun").status == 0


def section_sizes(library: Path) -> dict[str, int]:
    sizes: dict[str, int] = {}
    for line in subprocess.check_output(["size", "-A", library], text=True).splitlines():
        if line.startswith("."):
            name, size, _ = line.split()
            sizes[name] = sizes.get(name, 0) + int(size)
    return sizes


@pytest.mark.slow
def test_a_device_image_holds_the_placed_weights(cli: Cli) -> None:
    made = cli("image", compile_digits(cli, "nucleo-f446re", "native")["module"], "--version", "1")
    assert made.status == 0, made.err  # it is run on the golden inputs


@pytest.mark.slow
@pytest.mark.parametrize(
    ("board", "compiler", "reason"),
    [
        ("arduino-mega2560", "native", "is for Cortex-M"),
        ("nucleo-f446re", "tflm/source", "cannot place"),
    ],
)
def test_what_cannot_place_its_weights_is_rejected(
    cli: Cli, board: str, compiler: str, reason: str
) -> None:
    result = compile_digits(cli, board, compiler)
    assert result["status"] == "rejected"
    assert reason in " ".join(result["reasons"])
