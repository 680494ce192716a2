"""Makes a profile from an environment of a ``platformio.ini`` and the manifest of its board.

The keys are those of PlatformIO's project file and board manifests.
"""

from __future__ import annotations

import configparser
import json
import os
import re
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from tinymlaas.contract.device import DeviceProfile, FloatAbi, Fpu, MemoryKind, Mve
from tinymlaas.contract.errors import InvalidBoard, one_line
from tinymlaas.contract.quantities import parse_clock_hertz, parse_size
from tinymlaas.targets import board_names, boot_loaders, derived_profiles, families, overrides
from tinymlaas.targets.check import read_text
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of, record_of
from tinymlaas.targets.derived_profiles import Derived
from tinymlaas.targets.overrides import Overrides

_MAX_FILE_BYTES = 1 << 20
_KINDS = (MemoryKind.FLASH, MemoryKind.RAM)
_MAX_FILES = 500  # that `extra_configs` may name
_MAX_VALUE_CHARS = 1 << 16
_MAX_VARIABLES = 1000  # in one value, with those inside them
_VARIABLE = re.compile(r"\$\{([^.}\s]+)\.([^}\s]+)\}")
_BOARD_ID = re.compile(r"[\w.+-]{1,100}")
# platform-ststm32, builder/frameworks/: these pass only -mthumb and -mcpu, and ST's SystemInit
# switches the FPU on only in a build that uses it.
_FRAMEWORKS_WITHOUT_FPU = {"stm32cube", "cmsis", "spl"}


class _Project:
    """A parsed platformio.ini; resolves ``[env]``, ``extends``, variables and extra files."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._ini = configparser.ConfigParser(
            interpolation=None, inline_comment_prefixes=("#", ";"), strict=False
        )
        self._read_ini_file(path)
        for pattern in self.items("platformio", "extra_configs")[:_MAX_FILES]:
            if not Path(pattern).is_absolute() and "**" not in pattern:
                for file in sorted(path.parent.glob(pattern))[:_MAX_FILES]:
                    self._read_ini_file(file)

    def _read_ini_file(self, path: Path) -> None:
        try:
            self._ini.read_string(read_text(path, _MAX_FILE_BYTES), path.name)
        except configparser.Error as error:
            reason = one_line(" ".join(str(error).split()))[:200]
            raise InvalidBoard(
                f"{path} is not a valid platformio.ini: {reason}. "
                "Correct the file, or give the board's name"
            ) from None

    def environments(self) -> list[str]:
        return [section[4:] for section in self._ini.sections() if section.startswith("env:")]

    def items(self, section: str, key: str) -> list[str]:
        return _split_list(self.get(section, key))

    def get(self, section: str, key: str) -> str:
        """Return an option with its ``${section.key}`` variables expanded; empty if it is unset."""
        text = self._get_unexpanded(section, key)
        for _ in range(_MAX_VARIABLES):
            variable = _VARIABLE.search(text)
            if variable is None:
                return text.strip()
            if variable[1] == "sysenv":
                value = os.environ.get(variable[2], "")
            elif variable[1] == "this" and variable[2] == "__env__":
                value = section.removeprefix("env:")
            else:
                value = self._get_unexpanded(
                    section if variable[1] == "this" else variable[1], variable[2]
                )
            text = text[: variable.start()] + value + text[variable.end() :]
            if len(text) > _MAX_VALUE_CHARS:
                break
        raise InvalidBoard(
            f"{self.path}: the variables in {key} refer to each other without end. "
            "Correct the file, or give the board's name"
        )

    def _get_unexpanded(self, section: str, key: str) -> str:
        """Return an option's unexpanded text from `section`, those it extends, or ``[env]``."""
        waiting = ["env", section] if section.startswith("env:") else [section]
        visited_sections = set()
        while waiting:
            if (name := waiting.pop()) not in visited_sections and self._ini.has_section(name):
                visited_sections.add(name)
                if key in self._ini[name]:
                    return self._ini[name][key]
                waiting += _split_list(self._ini[name].get("extends", ""))
        return ""


def _split_list(text: str) -> list[str]:
    return [part.strip() for part in re.split("[,\n]", text) if part.strip()]


class _Environment:
    """The board settings of a PlatformIO environment: its manifest and ``board_…`` options."""

    def __init__(self, project: _Project, name: str) -> None:
        self.project = project
        self.section = f"env:{name}"
        self.board = project.get(self.section, "board")
        if not _BOARD_ID.fullmatch(self.board):
            raise InvalidBoard(
                f"{project.path}: [{self.section}] names no board. Add a line board = NAME"
            )
        self.manifest = self._load_board_manifest()

    def _load_board_manifest(self) -> dict[str, object]:
        """Return the board's JSON manifest from the project or PlatformIO's folders, or else {}."""
        project = self.project
        home = Path("~/.platformio")
        core = os.environ.get("PLATFORMIO_CORE_DIR") or project.get("platformio", "core_dir")
        core_dir = project.path.parent / os.path.expanduser(core or home)
        project_boards_dir = project.path.parent / (
            project.get("platformio", "boards_dir") or "boards"
        )
        platform = project.get(self.section, "platform").partition("@")[0].strip().split("/")[-1]
        # Several platforms may have a board of that name.
        installed = sorted(
            core_dir.glob("platforms/*/boards"), key=lambda p: (p.parent.name != platform, p)
        )
        for folder in (project_boards_dir, core_dir / "boards", *installed):
            if (file := folder / f"{self.board}.json").is_file():
                try:
                    manifest = json.loads(read_text(file, _MAX_FILE_BYTES))
                except (ValueError, RecursionError):
                    manifest = None
                if not isinstance(manifest, dict):
                    raise InvalidBoard(
                        f"{file} is not a board's manifest in JSON. "
                        "Correct the file, or give the board's name"
                    )
                return manifest
        return {}

    def get(self, table: str, key: str) -> str:
        """Return the option ``board_TABLE.KEY``, or else the manifest's value, or else ""."""
        manifest_table = self.manifest.get(table)
        value = manifest_table.get(key, "") if isinstance(manifest_table, dict) else ""
        return self.project.get(self.section, f"board_{table}.{key}") or str(value)

    def get_number(self, table: str, key: str, read: Callable[[str], int]) -> int | None:
        text = self.get(table, key)
        try:
            # Numbers may have C's suffixes, as in 16000000L. A 0 counts as not given.
            return (read(text.rstrip("ULul")) or None) if text else None
        except ValueError as error:
            raise InvalidBoard(
                f"{self.project.path}: board_{table}.{key}: {error}. "
                "Correct the file, or give the board's name"
            ) from None

    def builds_without_fpu(self) -> bool:
        """Return whether the framework sets no float ABI, so that gcc's default is used: soft."""
        frameworks = set(self.project.items(self.section, "framework"))
        is_st = "ststm32" in self.project.get(self.section, "platform")
        return is_st and bool(frameworks) and frameworks <= _FRAMEWORKS_WITHOUT_FPU

    def build_flags(self) -> str:
        project_flags = self.project.get(self.section, "build_flags")
        return f"{self.get('build', 'extra_flags')} {project_flags}"


def read(
    path: Path,
    name: str | None,
    user_overrides: Overrides,
    find_profile: Callable[[str], DeviceProfile | None],
) -> Derived:
    """Generate a board profile from the PlatformIO environment `name`, or the default one.

    `user_overrides` supplies a clock or size that the project lacks. `find_profile` returns the
    catalog's profile for a PlatformIO board ID, or None.

    Raises:
        UnknownBoard: the file cannot be read, or its chip is not supported.
        InvalidBoard: it is malformed, or the environment or its chip is not clear.
    """
    project = _Project(path)
    environment = _Environment(project, _choose_environment(project, name))
    project_overrides = Overrides(
        environment.get_number("build", "f_cpu", parse_clock_hertz),
        environment.get_number("upload", "maximum_size", _parse_memory_size)
        or environment.get_number("upload", "flash_size", _parse_memory_size),
        environment.get_number("upload", "maximum_ram_size", _parse_memory_size),
    )
    derivation = _identify_chip(
        environment, user_overrides.merge_over(project_overrides), find_profile
    )
    project_overrides = _cap_sizes_to_chip(project_overrides, derivation.profile)
    # A table of pages counts from the flash's origin, and so do the agent's slots.
    if derivation.profile.flash is None and (loader := _find_boot_loader(environment)):
        derivation, project_overrides = _leave_out_boot_loader(
            derivation, project_overrides, loader
        )
    profile = overrides.apply(derivation.profile, project_overrides)[0]
    assumed = {
        key: text
        for key, text in derivation.assumed.items()
        if key not in project_overrides.given_fields()
    }
    if not environment.manifest:
        assumed["manifest"] = (
            f"the board was identified by its name alone, as PlatformIO's {environment.board}.json "
            "is not installed; 'pio pkg install' fetches it"
        )
    names = {"name": derived_profiles.to_board_name(environment.board), "title": environment.board}
    return Derived(_with_build_abi(profile.model_copy(update=names), environment, assumed), assumed)


def _find_boot_loader(environment: _Environment) -> boot_loaders.BootLoader | None:
    """Return the board's usual boot loader, or the one that the address of an upload implies."""
    usual_loader = boot_loaders.load_boot_loaders().get(environment.board)
    if not environment.get("upload", "offset_address"):
        return usual_loader
    start = environment.get_number("upload", "offset_address", lambda text: int(text, 0)) or 0
    is_usual = usual_loader is not None and usual_loader.flash_start == start
    return usual_loader if is_usual else boot_loaders.BootLoader(flash_start=start)


def _leave_out_boot_loader(
    derivation: Derived, project_overrides: Overrides, loader: boot_loaders.BootLoader
) -> tuple[Derived, Overrides]:
    """Return the chip and the manifest's sizes without `loader`, which these may or may not count.

    A size above the chip's says which of its line it is, so that is applied first.
    """
    if not derivation.profile.memory:
        return derivation, project_overrides
    flash, ram = (_measure_largest(derivation.profile, kind) for kind in _KINDS)
    larger = Overrides(
        flash=project_overrides.flash if (project_overrides.flash or 0) > flash else None,
        ram=project_overrides.ram if (project_overrides.ram or 0) > ram else None,
    )
    full_chip = replace(derivation, profile=overrides.apply(derivation.profile, larger)[0])
    without_loader = boot_loaders.leave_out(full_chip, loader)
    flash, ram = (_measure_largest(without_loader.profile, kind) for kind in _KINDS)
    return without_loader, Overrides(
        project_overrides.clock,
        project_overrides.flash and min(project_overrides.flash, flash),
        project_overrides.ram and min(project_overrides.ram, ram),
    )


def _measure_largest(profile: DeviceProfile, kind: MemoryKind) -> int:
    return max(region.length for region in profile.memory if region.kind is kind)


def _parse_memory_size(text: str) -> int:
    if (number := parse_size(text)) > 1 << 32:
        raise ValueError("this memory size is more than 4 GiB")
    return number


def _choose_environment(project: _Project, name: str | None) -> str:
    names = project.environments()
    if not names:
        raise InvalidBoard(
            f"{project.path} has no section [env:NAME]. Add one, or give the board's name"
        )
    selected_names = [name] if name else project.items("platformio", "default_envs") or names
    if len(selected_names) != 1 or selected_names[0] not in names:
        names_text = ", ".join(names[:12])
        raise InvalidBoard(
            f"{project.path} has the environments {names_text}: name one, as in "
            f"{project.path}:{names[0]}"
        )
    return selected_names[0]


def _identify_chip(
    environment: _Environment, sizes: Overrides, find_profile: Callable[[str], DeviceProfile | None]
) -> Derived:
    """Identify an environment's chip by its part number, its board ID, or its core and `sizes`."""
    mcu = environment.get("build", "mcu")
    board = environment.board
    if not mcu and (profile := find_profile(board)) is not None:
        return Derived(profile, {})
    # `cpu` and `core` are (core, FPU) pairs, or None.
    cpu = derived_profiles.parse_core_name(environment.get("build", "cpu"))
    core = cpu or derived_profiles.parse_core_name(_march(environment))
    for number in [mcu] if mcu else board_names.find_part_numbers(board):
        if (part := families.find(number)) is None:
            continue
        if cpu is None or cpu[0] is part.family.core:
            return derived_profiles.profile_from_part(number, part)
        core = cpu[0], next(iter(record_of(cpu[0]).fpus), Fpu.NONE)  # the chip's second core
    if (profile := find_profile(board)) is not None and (cpu is None or cpu[0] is profile.core):
        return Derived(profile, {})
    if core is not None and sizes.clock and sizes.flash and sizes.ram:
        kind, fpu = core
        return derived_profiles.from_sizes(kind, fpu, sizes.clock, sizes.flash, sizes.ram)
    raise InvalidBoard(
        f"{environment.project.path}: the chip of the board {board} is not known. Run 'pio pkg "
        "install' so that its manifest is there, or give --board the chip's part number or core"
    )


def _march(environment: _Environment) -> str:
    """Return a PlatformIO build's RISC-V -march, without vendor extensions like WCH's ``xw``."""
    return re.split("[x_]", environment.get("build", "march"))[0]


def _cap_sizes_to_chip(project_overrides: Overrides, chip: DeviceProfile) -> Overrides:
    """Drop or cap the PlatformIO memory sizes that exceed a single memory region of `chip`.

    Manifests add up all RAM regions, or count the heap of an ESP32, which static data cannot use.
    """
    if not chip.memory or chip.mcu == "any":
        return project_overrides
    largest = _measure_largest(chip, MemoryKind.RAM)
    part = families.find(chip.mcu)
    if part is not None and part.others:  # the size tells which of the line it is
        return project_overrides
    flash = project_overrides.flash
    if flash and part is not None:
        flash = part.family.usable_flash_bytes(flash)
    return Overrides(
        project_overrides.clock,
        flash,
        project_overrides.ram if (project_overrides.ram or 0) < largest else None,
    )


def _with_build_abi(
    profile: DeviceProfile, environment: _Environment, assumed: dict[str, str]
) -> DeviceProfile:
    """Return `profile` with the build's float ABI, which a library must match to link.

    If the build leaves the chip's FPU off, it is not used, and a note is added to `assumed`.
    """
    if family_of(profile.core) is CoreFamily.RV32:
        # WCH's platform leaves the FPU unused unless it is asked for.
        default_march = profile.core.replace("f", "") if profile.vendor == "WCH" else ""
        core = derived_profiles.parse_core_name(_march(environment) or default_march)
        if core is None or core[0] is profile.core or not record_of(profile.core).always_fpu:
            return profile
        assumed["part"] = (
            f"the FPU is not used, because this build is for {core[0]}; float models are far "
            f"faster with board_build.march = {profile.core} and board_build.mabi = ilp32f"
        )
        facts = {"core": core[0], "fpu": Fpu.NONE, "float_abi": FloatAbi.SOFT}
        return profile.model_copy(update=facts)
    abis = re.findall(r"-mfloat-abi=(softfp|soft|hard)\b", environment.build_flags())
    if profile.fpu is Fpu.NONE or family_of(profile.core) is not CoreFamily.CORTEX_M:
        return profile
    if abis[-1:] == ["soft"] or (not abis and environment.builds_without_fpu()):
        fpu = record_of(profile.core).fpus[profile.fpu]
        assumed["fpu"] = (
            "the FPU is not used, because this build leaves it off; float models are far faster "
            f"with build_flags = -mfpu={fpu} -mfloat-abi=softfp"
        )
        facts = {"fpu": Fpu.NONE, "float_abi": FloatAbi.SOFT, "mve": Mve.NONE}
        return profile.model_copy(update=facts)
    return profile.model_copy(update={"float_abi": FloatAbi(abis[-1])}) if abis else profile
