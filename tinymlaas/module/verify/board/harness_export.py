"""Exports the harness to link into one's own firmware: sources, module, make fragment.

The harness is the C program that feeds samples to a compiled model (the module) and returns its
outputs. Golden vectors are the test inputs and expected outputs in the module's archive.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import StrEnum

from tinymlaas.contract.compiler_names import WITHOUT_ARMS_KERNELS
from tinymlaas.contract.device import CapabilityClass, Counter, DeviceProfile
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.module.manifest import ModuleManifest
from tinymlaas.module.archive import Archive
from tinymlaas.module.archive_layout import header_path, library_path
from tinymlaas.module.golden_vectors import decode_golden, split_samples
from tinymlaas.module.toolchain.cross_compilers import why_cannot_link
from tinymlaas.module.toolchain.firmware import FIRMWARE_DIR, function_table_source
from tinymlaas.module.verify import harness_streams
from tinymlaas.module.verify.board import harness_texts
from tinymlaas.module.verify.run_job import HARNESS_DIR, INPUTS
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of, record_of
from tinymlaas.targets.counters import choose_cycle_counter


class Transport(StrEnum):
    """How the harness communicates: by functions of the firmware, or by the debugger's files."""

    UART = "uart"
    SEMIHOSTING = "semihosting"


_SOURCES = {
    Transport.UART: ("harness_uart.c",),
    Transport.SEMIHOSTING: ("harness_streams.c", "port_semihost.c"),
}
_HEADERS = {Transport.UART: ("harness_uart.h", "port.h"), Transport.SEMIHOSTING: ("port.h",)}
_TICKS = {
    Counter.STANDARD: "ticks_instret.c",
    Counter.ESPRESSIF: "ticks_espressif.c",
    Counter.NONE: "ticks_none.c",
}


def _choose_counter(
    target: CapabilityClass, board: DeviceProfile | None, port: Transport
) -> Counter:
    """Return the performance counter that the test harness reads; only RISC-V has one ready."""
    if family_of(target.core) is not CoreFamily.RV32:
        return Counter.NONE
    counter = choose_cycle_counter(target, board)
    if counter is Counter.ESPRESSIF and port is Transport.SEMIHOSTING:
        return Counter.NONE  # the counts in outputs.bin are instructions, and it counts cycles
    return counter


def write_harness_export(
    archive: Archive, port: Transport, file: str, board: DeviceProfile | None = None
) -> dict[str, bytes]:
    """Return the files (path → bytes) of the harness for the module in `archive`.

    `file` is the archive's file name, for the texts. `board` says which counter the chip has.

    Raises:
        UsageError: the module cannot be linked, or its core has no semihosting.
        VerificationError: the archive has no golden vectors.
    """
    manifest = archive.manifest
    core = manifest.target.core
    reason = why_cannot_link(core, objects=manifest.verification is None)
    if reason is not None:
        raise UsageError(reason)
    if manifest.compiler.calls_users_cmsis_nn:
        raise UsageError(f"no harness can be linked with this module: {WITHOUT_ARMS_KERNELS}")
    if record_of(core).source_only:
        raise UsageError(
            f"a module for {core} is source, which your own tools must build: add --as esp-idf, "
            "arduino or platformio"
        )
    if library_path(manifest.name) not in archive.members or core.hosted:
        raise UsageError(
            f"a module for {core.value} is not linked into a board's firmware. "
            "Compile the model for a microcontroller"
        )
    if port is Transport.SEMIHOSTING and record_of(core).small:
        raise UsageError(f"{core.value} has no semihosting: use --port uart")
    counter = _choose_counter(manifest.target, board, port)
    files = harness_sources(archive, port, counter)
    sources = [name for name in files if name.endswith(".c")]
    files[header_path(manifest.name)] = archive.members[header_path(manifest.name)]
    libraries = {path: data for path, data in archive.members.items() if path.startswith("lib/")}
    files |= libraries
    golden = decode_golden(archive.members)
    if port is Transport.SEMIHOSTING:
        inputs, outputs = ([t.spec for t in side] for side in (manifest.inputs, manifest.outputs))
        samples = split_samples(golden.inputs, golden.samples)
        files[INPUTS] = harness_streams.encode(samples, inputs, outputs)
    files["harness.mk"] = harness_texts.makefile(sources, manifest, sorted(libraries)).encode()
    files["README.md"] = harness_texts.generate_readme(
        manifest, file, uart=port is Transport.UART, counter=counter
    ).encode()
    return files


def harness_sources(archive: Archive, port: Transport, counter: Counter) -> dict[str, bytes]:
    """Return the harness's own C files by name; they include the module's header."""
    names = (*_SOURCES[port], "measure_plain.c", _TICKS[counter], *_HEADERS[port])
    files = {name: (HARNESS_DIR / name).read_bytes() for name in names}
    files["module_table.h"] = (FIRMWARE_DIR / "module_table.h").read_bytes()
    table = "".join(_table_code(archive.manifest, archive.digest, port, counter))
    return files | {"tinymlaas_module.c": table.encode()}


def _table_code(
    manifest: ModuleManifest, digest: str, port: Transport, counter: Counter
) -> Iterator[str]:
    """Yield the C that lists the module's functions and, for the UART, its digest and tensors."""
    yield "/* Generated by tinymlaas: what the harness knows of the module. */\n"
    yield function_table_source(manifest.name)
    if port is not Transport.UART:
        return
    yield '\n#include "harness_uart.h"\n\n'
    for side, tensors in (("input", manifest.inputs), ("output", manifest.outputs)):
        sizes = ", ".join(f"{tensor.spec.nbytes}u" for tensor in tensors) or "0"
        yield f"static const uint32_t {side}_bytes[] = {{{sizes}}};\n"
    inputs = len(manifest.inputs)
    outputs = len(manifest.outputs)
    has_instret = int(counter is Counter.STANDARD)
    yield (
        "\nconst struct tinymlaas_facts tinymlaas_facts = {\n"
        f'    "{digest}",\n    {inputs}, {outputs}, {has_instret}, input_bytes, output_bytes,\n'
        "};\n"
    )
