"""One firmware with the agent and an updatable module, in QEMU, that takes one image after another.

It runs on Cortex-M, RV32 and Xtensa. A Cortex-M's MPU forbids executing the slots.
"""

from __future__ import annotations

import io
import struct
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from tests.support.devices.images import signed
from tests.support.devices.updater_device import SIGNER, SOURCES
from tinymlaas.client.fleet.agent_export import trusted_keys_header
from tinymlaas.client.fleet.linked_code import updatable_sources
from tinymlaas.devices.simulation import AGENT, WEIGHTS_ONLY
from tinymlaas.module.archive import Archive
from tinymlaas.module.image import Image
from tinymlaas.module.toolchain import firmware, linker_scripts
from tinymlaas.module.toolchain.cross_compilers import toolchain_for
from tinymlaas.module.toolchain.library_job import compile_source
from tinymlaas.module.updatable import read_constants
from tinymlaas.module.verify import machines
from tinymlaas.sandbox import job_files
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of, record_of

_HARNESS = Path(machines.__file__).with_name("harness")
_PIE_MODEL = _HARNESS / "pie_model.c"
_MAIN = Path(__file__).with_name("firmware") / "weights.c"
_MACROS = (WEIGHTS_ONLY, "TINYMLAAS_WITHOUT_LWM2M")
_PAGE_BYTES, _SPARE_BYTES = 4096, 1 << 16  # the latter for names, tensors and self-test

Tensors = Sequence[np.ndarray]
"""A module's inputs or outputs in their order, each with the samples as its first axis."""


class Crashed(Exception):
    """The firmware has faulted; the text is what its handler has printed."""


@dataclass(frozen=True)
class Answers:
    """The `outputs` of the weights with `version`, of which `compared` ran beside the former.

    `vector_instructions` counts those that an ESP32-S3 executes in one inference with them.
    """

    version: int
    fault: int
    outputs: Tensors
    compared: int
    vector_instructions: int


class Rig:
    """Links the firmware for `module` in the new `folder`. `cache` keeps the agent's objects."""

    def __init__(self, module: Archive, folder: Path, cache: Path | None = None) -> None:
        self._manifest, self._folder, target = module.manifest, folder, module.manifest.target
        self._machine = max(record_of(target.core).machines, key=lambda each: each.ram.length)
        self.has_mpu = family_of(target.core) is CoreFamily.CORTEX_M
        shared = [*SOURCES, *firmware.startup_sources(target.core)]
        shared += [_HARNESS / each for each in ("port_semihost.c", "faults.c")]
        support = [_HARNESS / each for each in self._machine.support]
        shared += [each for each in support if each != _PIE_MODEL]
        parts = firmware.firmware_objects(shared, target, defines=_MACROS, cache=cache)
        if _PIE_MODEL in support:
            renamed = ["tinymlaas_run_pie=run_pie_model"]  # weights.c counts what it executes
            model = firmware.firmware_objects([_PIE_MODEL], target, defines=renamed, cache=cache)
            parts = {**parts, **model}
        own = {f"updatable/{name}": text for name, text in updatable_sources(module).items()}
        keys = trusted_keys_header([SIGNER.public_key], None, 0).encode()
        folder.mkdir()
        job_files.write(folder, {**parts, **own, "keys.h": keys, "lib/libnone.a": b"!<arch>\n"})

        region = 1 << (2 * (len(read_constants(module)) + _SPARE_BYTES)).bit_length()
        sizes = f"FLASH_REGION={region}", f"SLOT_BYTES={region // 2 - _PAGE_BYTES}"
        toolchain, objects = toolchain_for(target.core), [*parts]
        flags = [*toolchain.cflags(target), *(f"-D{each}" for each in (*_MACROS, *sizes))]
        flags += [f"-I{each}" for each in (AGENT, _HARNESS, ".", "updatable")]
        for source in (str(_MAIN), *(name for name in own if name.endswith(".c"))):
            objects.append(f"{len(objects)}.o")
            compile_source(
                toolchain, (*flags,), source, objects[-1], folder, language=("-std=gnu11",)
            )
        script = linker_scripts.render(linker_scripts.Placement.for_machine(self._machine), "none")
        inputs = firmware.LinkInputs("none", target, b"", b"", {})
        firmware.link_image(inputs, objects, folder, script=script)

    def run(self, sets: Sequence[tuple[Image | None, Tensors]]) -> list[Answers]:
        """Install each image as the next version, from 2, and infer on its inputs in order.

        None installs nothing, so at the start it stands for the linked weights. Each set runs
        twice, with a reset between, and must give the same outputs.
        """
        commands, version = [_command("m")] * self.has_mpu, 1
        for made, inputs in sets:
            if made is not None:
                file = signed(made, SIGNER, version := version + 1)
                commands.append(_command("u", len(file)) + file)
            rows = (each[at].tobytes() for at in range(len(inputs[0])) for each in inputs)
            inferences = _command("i", len(inputs[0])) + b"".join(rows)
            commands += [inferences, _command("r"), inferences, _command("r")]
        said, answers = io.BytesIO(self._execute(commands)), []
        for made, inputs in sets:
            assert made is None or (result := _read_word(said)) == 0, f"refused with {result}"
            first, again = (self._read_answers(said, len(inputs[0])) for _ in range(2))
            assert [*map(np.ndarray.tobytes, first.outputs)] == [
                *map(np.ndarray.tobytes, again.outputs)
            ]
            answers.append(first)
        return answers

    def execute_slot(self, slot: int, *, protected: bool) -> None:
        """Call an instruction in a slot of a Cortex-M, with the MPU as in `run` or without it."""
        self._execute([*[_command("m")] * protected, _command("x", slot)])

    def _read_answers(self, said: io.BytesIO, count: int) -> Answers:
        version, fault = _read_word(said), _read_word(said)
        specs, rows = [each.spec for each in self._manifest.outputs], []
        for _ in range(count):
            assert (status := _read_word(said)) == 0, f"an inference has returned {status}"
            rows.append([np.frombuffer(said.read(s.nbytes), s.dtype.value) for s in specs])
        columns = zip(specs, zip(*rows, strict=True), strict=True)
        outputs = [np.stack(column).reshape(count, *spec.shape) for spec, column in columns]
        return Answers(version, fault, outputs, _read_word(said), _read_word(said))

    def _execute(self, commands: Sequence[bytes]) -> bytes:
        (self._folder / "inputs.bin").write_bytes(b"".join(commands) + _command("q"))
        command = [self._machine.emulator, *self._machine.arguments, "-kernel", firmware.FIRMWARE]
        command += ["-nodefaults", "-display", "none", "-accel", "tcg,tb-size=64"]
        command += ["-semihosting-config", "enable=on,target=native"]
        done = subprocess.run(
            command, cwd=self._folder, capture_output=True, text=True, timeout=1200, check=False
        )
        if done.returncode != 0:
            raise Crashed(done.stderr)
        return (self._folder / "outputs.bin").read_bytes()


def _command(letter: str, number: int = 0) -> bytes:
    return struct.pack("<2I", ord(letter), number)


def _read_word(said: io.BytesIO) -> int:
    return int.from_bytes(said.read(4), "little", signed=True)
