"""Formats a profile as a TOML file, or as a summary of one line."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from tinymlaas.contract.device import DeviceProfile, Fpu, MemoryKind
from tinymlaas.contract.errors import one_line
from tinymlaas.targets.cores import record_of

_KIB = 1024


def as_toml(profile: DeviceProfile, comments: Iterable[str] = ()) -> str:
    """Return `profile` as the text of a TOML file that begins with the `comments`, one a line."""
    data = profile.model_dump(mode="json", exclude_defaults=True)
    if profile.fpu is not Fpu.NONE:
        data["float_abi"] = profile.float_abi.value  # if omitted, "soft" would become "softfp"
    memory = data.pop("memory", [])
    tables = {key: data.pop(key) for key in list(data) if isinstance(data[key], dict)}
    blocks = [[f"# {one_line(comment)}" for comment in comments], [*_format_toml_entries(data)]]
    blocks += ([f"[{name}]", *_format_toml_entries(table)] for name, table in tables.items())
    blocks += (["[[memory]]", *_format_toml_entries(region)] for region in memory)
    return "\n\n".join("\n".join(block) for block in blocks if block) + "\n"


def _format_toml_entries(table: Mapping[str, Any]) -> Iterator[str]:
    for key, value in table.items():
        if key == "origin":
            yield f"{key} = {value:#x}"
        elif key == "length" and value % _KIB == 0:
            yield f'{key} = "{value // _KIB} KiB"'
        elif key.endswith("_hz") and type(value) is int:
            yield f"{key} = {value:_}"
        else:  # TOML reads what JSON writes, except that it wants DEL escaped
            yield f"{key} = {json.dumps(value, ensure_ascii=False)}".replace("\x7f", "\\u007f")


def summary(profile: DeviceProfile) -> str:
    """Return the core, clock and memory of a board."""
    facts = [str(profile.core)]
    if profile.fpu is not Fpu.NONE:
        abi = "" if record_of(profile.core).source_only else f" ({profile.float_abi} ABI)"
        facts = [f"{profile.core} with a {profile.fpu}-precision FPU{abi}"]
    if profile.clock_hz is not None:
        facts.append(f"{profile.clock_hz / 1e6:g} MHz")
    for kind, label in ((MemoryKind.FLASH, "flash"), (MemoryKind.RAM, "RAM")):
        if sizes := [
            f"{region.length / _KIB:g}" for region in profile.memory if region.kind is kind
        ]:
            facts.append(f"{' + '.join(sizes)} KiB of {label}")
    if profile.timing is not None:
        facts.append(f"wait states: {profile.timing.wait_states}")
    return ", ".join(facts)
