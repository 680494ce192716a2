"""Writes the C with which a firmware hands an updatable module to the agent.

An *updatable* module keeps its code in the firmware, and takes new weights over the air. Its
*linked* weights are those that are built into the firmware.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from tinymlaas.client.fleet.fleet_room import measure_room, measure_room_without_frame
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.fleets.devices import LINKED_VERSION
from tinymlaas.devices.simulation import AGENT, WEIGHTS_ONLY
from tinymlaas.module import image
from tinymlaas.module.archive import Archive
from tinymlaas.module.exports.package import PackageMetadata, make_files, render
from tinymlaas.module.exports.systems import find_build_systems
from tinymlaas.module.exports.tflm_layout import format_module_id
from tinymlaas.module.image import Image
from tinymlaas.module.notice import NOTICE_PATH
from tinymlaas.module.updatable import compute_linked_id, linked_weights, read_constants

_BYTES_A_LINE = 16
_HEADER = """\
/* The module {name} for the port's field `code`. Written by tinymlaas. */
#ifndef {upper}_CODE_H
#define {upper}_CODE_H

#include "module_weights.h"

#ifdef __cplusplus
extern "C" {{
#endif

/* An arena in which new weights can be compared with the former ones. */
#define {upper}_AGENT_ARENA_BYTES {arena_bytes}u

extern const struct tinymlaas_code {name}_code;

#ifdef __cplusplus
}}
#endif

#endif
"""
_SOURCE = """\
#include "{name}_code.h"

int32_t {name}_setup_with(uint8_t *arena, const uint8_t *constants);
int32_t {name}_run_with(uint8_t *arena, const uint8_t *constants);

/* The code id, and the scales, class names and thresholds of the linked weights. */
static const union {{
    _Alignas(16) uint8_t bytes[{size}];
    struct tinymlaas_image image;
}} linked = {{{{
{rows}
}}}};

#ifdef TINYMLAAS_CODE_HAS_AGENT
static struct tinymlaas_agent *volatile started_agent;
#endif

const struct tinymlaas_code {name}_code = {{
    .linked = &linked.image,
    .setup = {name}_setup_with,
    .run = {name}_run_with,
#ifdef TINYMLAAS_CODE_HAS_AGENT
    .agent = &started_agent,
#endif
}};
"""
_ALIAS = """\
/* The updatable module under names that do not depend on its own. Written by tinymlaas. */
#include "{name}_code.h"

#define TINYMLAAS_CODE {name}_code
#define TINYMLAAS_CODE_ARENA_BYTES {upper}_AGENT_ARENA_BYTES
#define TINYMLAAS_CODE_MIN_ARENA_BYTES {min_arena_bytes}u /* with no room to compare */
{without_frame}"""
_WITHOUT_FRAME = """\
#define TINYMLAAS_CODE_ARENA_BYTES_WITHOUT_FRAME {}u /* for tinymlaas_begin_frame */
"""


def list_agent_macros(archive: Archive) -> list[str]:
    """Return the macros with which the agent is compiled for an updatable module."""
    if image.can_take_frame(archive.manifest):
        return [WEIGHTS_ONLY, "TINYMLAAS_CAMERA_FRAMES"]
    return [WEIGHTS_ONLY]


def read_updatable_module(path: Path) -> Archive:
    """Read the updatable module at `path`, verify its signature, and return its archive.

    Raises:
        UsageError: it is missing, or was not compiled with ``--updatable``.
        VerificationError: it was changed, or no trusted key has signed it.
    """
    from tinymlaas.client.inference import modules

    archive = modules.verify(path).archive
    code_sources(archive)
    return archive


def updatable_sources(archive: Archive) -> dict[str, bytes]:
    """Return an updatable module's C files, and those that connect it to the agent, by name.

    Raises:
        UsageError: it is not updatable, or one of its files is named like one of the agent's.
    """
    files = code_sources(archive)
    exported = make_files(archive, find_build_systems(["cmake"])[0], PackageMetadata())
    for path, content in exported.items():
        if path.startswith(("src/", "include/")) or path == NOTICE_PATH:
            files[path.rpartition("/")[2]] = content
    agent_files = {"keys.h", "port.c", *(path.name for path in AGENT.glob("*.[ch]"))}
    if same := sorted(agent_files & {*map(str.lower, files)}):
        raise UsageError(
            f"both the module and the agent have a file {same[0]}: compile with another --name"
        )
    return files


def code_sources(archive: Archive) -> dict[str, bytes]:
    """Return the C files that connect an updatable module to the agent and to TFLM's interface.

    Raises:
        UsageError: the module is not updatable.
    """
    name = archive.manifest.name
    files = describe_code(linked_weights(archive), name, read_constants(archive))
    facts = {"name": name, "module_id": format_module_id(archive)}
    files[f"{name}_code.c"] += render("tflm/agent.c", facts)
    return files


def describe_code(linked: Image, name: str, constants: bytes) -> dict[str, bytes]:
    """Generate the C files with ``NAME_code``, which describes the module `name` to the agent.

    `linked` is the image of its own weights, without their `constants` or a self-test.
    """
    linked_id = compute_linked_id(linked, constants)
    # The linked image is not signed. Its signature field carries the fingerprint instead.
    data = image.encode(replace(linked, version=LINKED_VERSION, setup=0, signature=linked_id))
    lines = (data[offset : offset + _BYTES_A_LINE] for offset in range(0, len(data), _BYTES_A_LINE))
    comparison_arena_bytes = measure_room(linked, linked.arena_bytes)
    # Below, `n + -n % ALIGNMENT` rounds n up to a multiple of the alignment.
    without_frame = ""
    if linked.takes_frame:
        frameless_arena_bytes = measure_room_without_frame(linked)
        without_frame = _WITHOUT_FRAME.format(
            frameless_arena_bytes + -frameless_arena_bytes % image.ALIGNMENT
        )
    values = {
        "without_frame": without_frame,
        "name": name,
        "upper": name.upper(),
        "arena_bytes": comparison_arena_bytes + -comparison_arena_bytes % image.ALIGNMENT,
        "min_arena_bytes": linked.arena_bytes,
        "size": len(data),
        "rows": "\n".join("    " + " ".join(f"0x{byte:02x}," for byte in line) for line in lines),
    }
    files = {f"{name}_code.h": _HEADER, f"{name}_code.c": _SOURCE, "tinymlaas_code.h": _ALIAS}
    # A module named "tinymlaas" makes two of these keys equal.
    if len(files) < 3:
        raise UsageError(
            "the module and the agent both have tinymlaas_code.h: compile with another --name"
        )
    return {file: template.format(**values).encode() for file, template in files.items()}
