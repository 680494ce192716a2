"""Writes an updatable module with the agent as one folder for ESP-IDF and for Arduino-ESP32.

The port and the examples are in esp32/, and the files that depend on the module are templates of
the exports, in esp32-agent/.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from tinymlaas.contract.device import Core
from tinymlaas.contract.errors import UsageError
from tinymlaas.devices.export import agent_sources
from tinymlaas.devices.linked_code import code_sources
from tinymlaas.devices.simulation import WEIGHTS_ONLY
from tinymlaas.module.archive import Archive
from tinymlaas.module.archive_layout import write_to_new_folder
from tinymlaas.module.exports.package import Metadata, make_files
from tinymlaas.module.exports.systems import BuildSystem
from tinymlaas.module.image_sequence import count_sequence_bytes
from tinymlaas.module.updatable import linked_weights, require_updatable
from tinymlaas.targets.cores import non_custom_cores, record_of

PORT = Path(__file__).parent / "esp32"
_AGENT_MACROS = ("TINYMLAAS_WITHOUT_LWM2M", WEIGHTS_ONLY, "TINYMLAAS_ENCRYPTED_FLASH")
_AGENT_UNITS = ("module.c", "slots.c", "updater.c")  # Arduino compiles every C file that it finds

_SECTOR_BYTES, _JOURNAL_BYTES, _MAPPED_PAGE_BYTES = 0x1000, 0x2000, 0x10000
_FIRST_APP_OFFSET = _CORE_DUMP_BYTES = 0x10000
_BASE_APP_BYTES = 0x140000  # as in Arduino's default table: enough for Wi-Fi, TLS and MQTT
_FLASH_MEGABYTES = (4, 8, 16)
_MIN_ARENA_ALIGNMENT = 16

_COMPONENT = BuildSystem(
    "esp-idf",
    {
        "README.md": "esp32-agent/README.md",
        "CMakeLists.txt": "esp32-agent/component.cmake",
        "library.properties": "esp32-agent/library.properties",
        "src/tinymlaas/esp_model.h": "esp32-agent/esp_model.h",
        "examples/idf_mqtt/sdkconfig.defaults": "esp32-agent/sdkconfig.defaults",
        "examples/idf_mqtt/partitions.csv": "esp32-agent/partitions.csv",
        "examples/ArduinoMqtt/partitions.csv": "esp32-agent/partitions.csv",
    },
    install="",
    headers="src",
    # A module for the host is for ESP-IDF's linux target.
    cores=frozenset(core for core in non_custom_cores() if record_of(core).idf_target)
    | {Core.HOST},
    board="esp32-s3-devkitc-1 or esp32-c3-devkitm-1",
    saves_vector_unit=True,
)


@dataclass(frozen=True)
class PartitionTable:
    """A table with two app partitions, then the agent's at `offset`, then one for core dumps."""

    flash_megabytes: int
    app_bytes: int
    offset: int
    size: int
    min_slot_bytes: int

    @property
    def line(self) -> str:
        """The agent's line of the table."""
        return f"tinymlaas, data, undefined, {self.offset:#x}, {self.size:#x}, encrypted"


@dataclass(frozen=True)
class Component:
    """The component's files by path, all but the trusted keys, and the examples' partitions."""

    files: dict[str, bytes]
    table: PartitionTable

    def write(self, folder: Path, keys_header: str) -> None:
        """Write it into a new `folder`. Raises Failure if that holds something."""
        write_to_new_folder(self.files | {"src/tinymlaas/keys.h": keys_header.encode()}, folder)


def plan_partitions(image_bytes: int, module_flash_bytes: int) -> PartitionTable:
    """Return the table for the smallest flash that holds two firmwares and two images.

    A table cannot be changed over the air, so the slots get half as much again as they need, for a
    later firmware's larger model.

    Raises:
        UsageError: no usual flash is large enough.
    """
    slot = _round_up(image_bytes * 3 // 2, _SECTOR_BYTES)
    size = _round_up(_JOURNAL_BYTES + 2 * slot, _MAPPED_PAGE_BYTES)
    for megabytes in _FLASH_MEGABYTES:
        free = (megabytes << 20) - _FIRST_APP_OFFSET - size - _CORE_DUMP_BYTES
        app = free // 2 // _MAPPED_PAGE_BYTES * _MAPPED_PAGE_BYTES
        if app >= _BASE_APP_BYTES + module_flash_bytes:
            least = _round_up(image_bytes, _SECTOR_BYTES)
            return PartitionTable(megabytes, app, _FIRST_APP_OFFSET + 2 * app, size, least)
    raise UsageError(
        f"two firmwares and two images of {image_bytes:,} bytes do not fit "
        f"{_FLASH_MEGABYTES[-1]} MB of flash: make the model smaller"
    )


def make_component(archive: Archive) -> Component:
    """Return the component for an updatable module.

    Raises:
        UsageError: the module is not updatable, is for another chip, or is too large.
    """
    footprint, linked = archive.manifest.footprint, linked_weights(archive)
    # The rest of an image is its header and its self-test, which holds one set of outputs.
    outputs = sum(tensor.spec.nbytes for tensor in archive.manifest.outputs)
    image_bytes = footprint.weight_bytes + len(linked.content) + outputs + 1024
    if require_updatable(archive).has_test_sequence:
        image_bytes += count_sequence_bytes(archive.manifest)
    table = plan_partitions(image_bytes, footprint.flash_bytes)
    facts = {
        "table": table,
        "stack_bytes": footprint.stack_bytes or 0,
        "arena_alignment": max(linked.arena_alignment, _MIN_ARENA_ALIGNMENT),
    }
    files = make_files(archive, _COMPONENT, Metadata(), facts)
    agent = agent_sources(_AGENT_MACROS)
    needed = {name: agent[name] for name in agent if name.endswith(".h") or name in _AGENT_UNITS}
    # In a folder of their own, so that names such as module.h stay off the include path.
    files |= {
        f"src/tinymlaas/{name}": text for name, text in (needed | code_sources(archive)).items()
    }
    port = (path for path in PORT.rglob("*") if path.is_file())
    files |= {path.relative_to(PORT).as_posix(): path.read_bytes() for path in port}
    return Component(files, table)


def _round_up(number: int, unit: int) -> int:
    return -(-number // unit) * unit
