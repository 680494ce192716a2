"""Runs the agent on a Cortex-M4 in QEMU, and counts the instructions of a wake from deep sleep."""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path

import tinymlaas
from tinymlaas.client.fleet import images
from tinymlaas.client.fleet.agent_export import export_agent_sources
from tinymlaas.contract.device import Core
from tinymlaas.module import image
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.module.signing import image_signature
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.module.toolchain import linker_scripts
from tinymlaas.module.toolchain.cross_compilers import toolchain_for
from tinymlaas.module.toolchain.firmware import startup_sources
from tinymlaas.targets import catalog
from tinymlaas.targets.cores import record_of

DIGITS = Path(__file__).resolve().parents[3] / "examples/digits/digits_int8.tflite"
BOARD = "nucleo-l4r5zi"
MACHINE = "mps2-an386"
FILE_ADDRESSES = {n: 0x21A0_0000 + (n << 20) for n in range(1, 5)}  # FILE_OF in mps2.h
TICKS_AN_INSTRUCTION = 128 / 40


def link_firmware(folder: Path, main_file: Path, board: str, flags: Sequence[str]) -> Path:
    """Link `main_file` with the agent in `folder`."""
    agent = folder / "agent"
    script = folder / "wake.ld"
    firmware = folder / "wake.elf"
    machine = next(each for each in record_of(Core.CORTEX_M4).machines if each.name == MACHINE)
    script.write_text(linker_scripts.render(linker_scripts.Placement.for_machine(machine), "none"))
    toolchain = toolchain_for(Core.CORTEX_M4)
    sources = [agent / f"{name}.c" for name in ("updater", "slots", "module", "sha256", "p256")]
    sources += [*agent.glob("updatable/*.c"), main_file, *startup_sources(Core.CORTEX_M4)]
    command = [toolchain.path("gcc"), *toolchain.cflags(catalog.get(board).capability_class())]
    command += ["-Os", "-DTINYMLAAS_WITHOUT_LWM2M", f"-I{agent}", "-nostartfiles", "-T", script]
    command += [*flags, f"-I{agent}/updatable", "-Wl,--no-warn-rwx-segments"]
    command.append(f"-I{Path(__file__).parent}")  # for mps2.h
    subprocess.run([*command, *sources, "-lm", "-o", firmware], check=True)
    return firmware


def run_firmware(
    folder: Path,
    main_file: Path,
    board: str,
    made: image.Image,
    updatable: Archive | None = None,
    flags: Sequence[str] = (),
    prepare: Callable[[Path], Sequence[str]] = lambda _: (),
) -> dict[str, int]:
    """Run firmware that finds versions of the image `made`; return the numbers that it prints.

    `prepare` gets the linked firmware, and returns further arguments for QEMU.
    """
    signer = LocalSigner.generate()
    export_agent_sources(folder / "agent", board, [signer.public_key], module=updatable)
    firmware = link_firmware(folder, main_file, board, flags)
    command = ["qemu-system-arm", "-M", MACHINE, "-display", "none", "-nic", "none", "-no-reboot"]
    command += ["-serial", "stdio", "-icount", "shift=7", "-kernel", firmware, *prepare(firmware)]
    for version, address in FILE_ADDRESSES.items():
        file = folder / f"{version}.tmi"
        file.write_bytes(image.encode(image_signature.sign(replace(made, version=version), signer)))
        command += ["-device", f"loader,file={file},addr={address:#x},force-raw=on"]
    printed = subprocess.run(
        command, input="", capture_output=True, text=True, cwd=folder, timeout=900, check=True
    ).stdout
    return {line[:-9]: int(line[-8:], 16) for line in printed.splitlines()}


def count_instructions(model: Path, folder: Path) -> dict[str, int]:
    """Return the instructions of each step that wake.c measures."""
    module = tinymlaas.compile(model, BOARD, folder, compiler="native", first=True)
    archive = read_archive(module.path.read_bytes())
    made = images.describe_image(images.link_image(archive).image, archive, None)
    numbers = run_firmware(folder, Path(__file__).with_suffix(".c"), BOARD, made)
    versions = numbers.pop("version", 0), numbers.pop("version after a change", 0)
    if versions != (2, 1):
        raise SystemExit(f"version 2 must run, and 1 after the change: {versions}, {numbers}")
    counts = {name: round(ticks / TICKS_AN_INSTRUCTION) for name, ticks in numbers.items()}
    overhead = counts.pop("nothing")
    return {name: count - overhead for name, count in counts.items()}
