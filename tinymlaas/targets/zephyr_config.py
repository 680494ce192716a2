"""Makes a profile from the ``.config`` that a Zephyr build writes, by Zephyr's Kconfig symbols."""

from __future__ import annotations

import re
from math import inf
from pathlib import Path

from tinymlaas.contract.device import Core, DeviceProfile, FloatAbi, Fpu, MemoryRegion, Mve
from tinymlaas.contract.errors import InvalidBoard
from tinymlaas.targets import boot_loaders, derived_profiles, families, overrides
from tinymlaas.targets.check import read_text
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import record_of
from tinymlaas.targets.derived_profiles import Derived
from tinymlaas.targets.map_profile import MapFile
from tinymlaas.targets.overrides import Overrides

MAP_NAME = "zephyr.map"
_MAX_FILE_BYTES = 1 << 20
_SYMBOL = re.compile(r'^CONFIG_(\w+)="?([^"\r\n]*)', re.MULTILINE)
_NUMBER = re.compile("0x[0-9a-f]{1,9}|[1-9][0-9]{0,10}|0", re.IGNORECASE)
_KIB = 1024


class _Config:
    def __init__(self, path: Path) -> None:
        self.path = path
        self.values: dict[str, str] = dict(_SYMBOL.findall(read_text(path, _MAX_FILE_BYTES)))

    def is_on(self, symbol: str) -> bool:
        return self.values.get(symbol) == "y"

    def get_number(self, symbol: str) -> int:
        text = self.values.get(symbol) or "0"
        if not _NUMBER.fullmatch(text):
            raise InvalidBoard(
                f"{self.path}: CONFIG_{symbol} is not a number of a usual size. "
                "Correct it, or give the board's name"
            )
        return int(text, 0)


def read(path: Path, user_overrides: Overrides) -> Derived:
    """Generate a board profile from a Zephyr build's .config, completed from the chip table.

    Raises:
        UnknownBoard: the file cannot be read.
        InvalidBoard: it is not a Zephyr build's, or it and `user_overrides` do not say enough.
    """
    config = _Config(path)
    soc = config.values.get("SOC") or config.values.get("SOC_SERIES")
    if not soc:
        raise InvalidBoard(
            f"{path} has no CONFIG_SOC: give the file that a Zephyr build writes, "
            "build/zephyr/.config, or with sysbuild build/APPLICATION/zephyr/.config"
        )
    table_chip = _look_up_soc(soc)
    core = _detect_core(config, table_chip)
    if core is None:
        raise InvalidBoard(
            f"{path}: the core of {soc[:60]} is not one that tinymlaas builds for. "
            "Give a board that 'tinymlaas boards' lists"
        )
    # A chip may have two different cores, and the table describes only one. On RISC-V a difference
    # does not show that: there the core's name follows from the extensions that the build enables.
    if table_chip is not None and table_chip.profile.core is not core and not config.is_on("RISCV"):
        table_chip = None
    assumed = dict(table_chip.assumed) if table_chip else {}
    assumed.pop("part", None)  # about cores and reserved memory, which the build has settled
    # Elsewhere this symbol is the rate of a timer, such as the 32,768 Hz of an nRF.
    clock = (
        config.get_number("SYS_CLOCK_HW_CYCLES_PER_SEC") if config.is_on("CORTEX_M_SYSTICK") else 0
    )
    memory = _memory_regions(config, table_chip, user_overrides, assumed)
    if table_chip is None:
        if not (clock or user_overrides.clock):
            raise InvalidBoard(f"{path} does not say the clock of {soc[:60]}: give --clock")
        profile = derived_profiles.from_core(
            soc, core, Fpu.NONE, clock or user_overrides.clock or 0, memory
        )
    else:
        profile = overrides.apply(table_chip.profile, Overrides(clock or None))[0]
    if clock:
        assumed.pop("clock", None)
    name = config.values.get("BOARD") or soc
    facts = {
        "name": derived_profiles.to_board_name(name),
        "title": name,
        "mcu": soc.upper(),
        "core": core,
    }
    if core is not profile.core:
        facts["simulator"] = record_of(core).machines[0].name
    profile = overrides.with_memory(profile, memory)
    profile = profile.model_copy(update={**facts, "rtoses": ("zephyr",)})
    derivation = Derived(_with_extensions(profile, config, assumed), assumed)
    if config.is_on("BOARD_HAS_NRF5_BOOTLOADER"):  # Zephyr's flash reaches over it
        derivation = boot_loaders.leave_out(derivation, boot_loaders.load_boot_loaders().get(name))
    if not config.is_on("PARTITION_MANAGER_ENABLED"):
        return derivation
    if (linked := path.with_name(MAP_NAME)).is_file():
        return MapFile(linked).with_regions(derivation)
    if not (user_overrides.flash and user_overrides.ram):
        raise InvalidBoard(
            f"{path}: nRF Connect's Partition Manager decides the sizes, and {MAP_NAME} is not "
            "there to show them. Build the firmware, or give --flash-size and --ram-size"
        )
    return derivation


def _look_up_soc(soc: str) -> Derived | None:
    """Return the profile of `soc` from the table of families; None if it is not there."""
    part = families.find_supported(soc)
    return None if part is None else derived_profiles.profile_from_part(soc, part)


def _detect_core(config: _Config, table_chip: Derived | None) -> Core | None:
    """Return the build's core, from its CPU_ symbols or RISC-V extensions; None if unknown.

    Failing those, the core of `table_chip` is taken, unless it is a Cortex-M.
    """
    names = [
        s.removeprefix("CPU_") for s in config.values if s.startswith("CPU_") and config.is_on(s)
    ]
    if config.is_on("RISCV") and not config.is_on("64BIT") and not config.is_on("RISCV_ISA_RV32E"):
        extensions = "".join(
            extension for extension in "MAFC" if config.is_on(f"RISCV_ISA_EXT_{extension}")
        )
        usable = extensions if config.is_on("FPU") else extensions.replace("F", "")
        names.append(f"RV32I{usable}")
    for name in names:
        if core_and_fpu := derived_profiles.parse_core_name(name):
            return core_and_fpu[0]
    if (
        table_chip is not None
        and record_of(table_chip.profile.core).family is not CoreFamily.CORTEX_M
    ):
        return table_chip.profile.core
    return None


def _memory_regions(
    config: _Config, table_chip: Derived | None, user_overrides: Overrides, assumed: dict[str, str]
) -> tuple[MemoryRegion, ...]:
    """Return the flash and the RAM region, each from the build, `table_chip` or `user_overrides`.

    If the build states a size, the assumption about it is removed from `assumed`.

    Raises:
        InvalidBoard: none of the three has the size.
    """
    chip_regions = table_chip.profile.memory if table_chip else ()
    offset = config.get_number("FLASH_LOAD_OFFSET")
    flash = config.get_number("FLASH_LOAD_SIZE") or config.get_number("FLASH_SIZE") * _KIB - offset
    ram = config.get_number("SRAM_SIZE") * _KIB
    # An Espressif chip's flash is mapped into memory, and its FLASH_SIZE is in bytes, not in KiB.
    # So its flash region is taken from the chip table.
    if table_chip and table_chip.profile.vendor == "Espressif":
        return chip_regions[0], chip_regions[1].model_copy(
            update={"length": min(ram or inf, chip_regions[1].length)}
        )
    regions = []
    for index, (name, size, origin) in enumerate(
        (
            ("flash", flash, config.get_number("FLASH_BASE_ADDRESS") + offset),
            ("ram", ram, config.get_number("SRAM_BASE_ADDRESS")),
        )
    ):
        if size > 0:
            regions.append(derived_profiles.make_region(name, origin, size))
            assumed.pop(name, None)
        elif chip_regions:
            regions.append(chip_regions[index])
        elif size := getattr(user_overrides, name):
            default_origin = derived_profiles.RAM_ORIGIN if name == "ram" else 0
            regions.append(derived_profiles.make_region(name, origin or default_origin, size))
        else:
            raise InvalidBoard(f"{config.path} has no size of the {name}: give --{name}-size")
    return tuple(regions)


def _with_extensions(
    profile: DeviceProfile, config: _Config, assumed: dict[str, str]
) -> DeviceProfile:
    """Return `profile` with the FPU, float ABI, MVE and DSP that the build enables.

    An FPU that the build leaves off is not used, because its first instruction would fault.
    """
    record = record_of(profile.core)
    if record.source_only:
        return profile
    fpu = Fpu.NONE
    abi = FloatAbi.SOFT
    mve = Mve.NONE
    if record.always_fpu or (record.fpus and config.is_on("FPU")):
        double = config.is_on("CPU_HAS_FPU_DOUBLE_PRECISION") and Fpu.DOUBLE in record.fpus
        fpu = Fpu.DOUBLE if double else next(iter(record.fpus))
        abi = FloatAbi.SOFTFP if config.is_on("FP_SOFTABI") else FloatAbi.HARD
        if record.mve and config.is_on("ARMV8_1_M_MVEI"):
            mve = Mve.FLOAT if config.is_on("ARMV8_1_M_MVEF") else Mve.INTEGER
    elif config.is_on("CPU_HAS_FPU"):
        assumed["fpu"] = (
            "the FPU is not used, because this build leaves it off; float models are far faster "
            "with CONFIG_FPU=y in prj.conf"
        )
    # `record.dsp` lists what the core can have: (False, True) if DSP is optional, else one value.
    dsp = config.is_on("ARMV8_M_DSP") if len(record.dsp) > 1 else record.dsp[0]
    return profile.model_copy(update={"fpu": fpu, "float_abi": abi, "mve": mve, "dsp": dsp})
