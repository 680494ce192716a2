"""Describes a board's memories to Vela, which schedules the layers and estimates their time."""

from __future__ import annotations

import io
from collections.abc import Mapping
from configparser import ConfigParser
from dataclasses import dataclass
from pathlib import Path

from tinymlaas.contract.compiler_names import NPU_FLASH, NPU_RAM

# Arm's reference systems in Vela's vela.ini. A board's speeds replace theirs, but the names stay,
# since Vela takes the width of the buses from them.
_SYSTEMS = {
    "u55": "Ethos_U55_High_End_Embedded",
    "u65": "Ethos_U65_High_End",
    "u85": "Ethos_U85_SYS_DRAM_Mid",
}
_PORT_BYTES = {"u55": 8, "u65": 16, "u85": 16}  # the width of an AXI port


@dataclass(frozen=True)
class Memories:
    """Where the NPU reads its weights, and how fast its memories are.

    Attributes:
        flash_speed: The bytes that it reads from flash in one of its cycles; None for Arm's
            reference system.
        ram_speed: The same for RAM.
        weights_in_ram: Whether setup copies the weights into the arena.
    """

    flash_speed: float | None = None
    ram_speed: float | None = None
    weights_in_ram: bool = False

    @staticmethod
    def from_options(options: Mapping[str, str]) -> Memories:
        """Return the memories that a task's options describe."""
        return Memories(
            flash_speed=float(options[NPU_FLASH]) if NPU_FLASH in options else None,
            ram_speed=float(options[NPU_RAM]) if NPU_RAM in options else None,
            weights_in_ram=options.get("weights") == "ram",
        )

    def write_settings(self, product: str, reference_file: Path) -> str:
        """Return Vela's INI text for an NPU such as ``u55``; `reference_file` is its vela.ini."""
        settings = ConfigParser()
        settings.optionxform = str  # type: ignore[assignment, method-assign]
        settings["vela"] = {  # Vela skips the sections before this one
            "system_config_name": _SYSTEMS[product],
            "memory_mode_name": "Sram_Only" if self.weights_in_ram else "Shared_Sram",
        }
        settings.read_string(reference_file.read_text())
        system = settings[f"System_Config.{_SYSTEMS[product]}"]
        for port, speed in (("axi0_port", self.ram_speed), ("axi1_port", self.flash_speed)):
            if speed is not None:
                memory = system[port]
                bus_bytes = _PORT_BYTES[product] * system.getint(f"{memory}_ports_used", 1)
                system[f"{memory}_clock_scale"] = f"{min(speed / bus_bytes, 1):f}"
        text = io.StringIO()
        settings.write(text, space_around_delimiters=False)
        return text.getvalue()


REFERENCE_MEMORIES = Memories()
