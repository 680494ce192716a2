"""Fills in the defaults of a user's board profile, and warns of valid but improbable values.

`boards check` and `compile` warn of a clock below 1 MHz, of an unused FPU, and of a missing
`[timing]` above 24 MHz.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from tinymlaas.contract.device import Core, DeviceProfile, FloatAbi, Fpu, MemoryKind
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import cores_in_families, record_of
from tinymlaas.targets.memory_waits import MAX_HZ_WITHOUT_WAITS, with_serial_flash_timing

_SLOWEST_HZ = 1_000_000


def implied_defaults(raw_fields: Mapping[str, object]) -> dict[str, object]:
    """Return the values of `dsp`, `fpu` and `float_abi` that the core and its FPU imply.

    `raw_fields` holds a profile's keys before validation. Keys that it has are not returned.
    """
    if raw_fields.get("core") not in cores_in_families(CoreFamily.CORTEX_M, CoreFamily.RV32):
        return {}
    record = record_of(Core(str(raw_fields["core"])))
    defaults: dict[str, object] = {}
    if record.dsp == (True,):
        defaults["dsp"] = True
    if record.always_fpu:
        defaults |= {"fpu": next(iter(record.fpus)), "float_abi": FloatAbi.HARD}
    elif raw_fields.get("fpu") in tuple(record.fpus):
        # softfp uses the FPU, and links with all firmware that the soft ABI links with.
        defaults["float_abi"] = FloatAbi.SOFTFP
    return {key: value for key, value in defaults.items() if key not in raw_fields}


def fill_defaults(profile: DeviceProfile) -> DeviceProfile:
    """Return a profile built in Python, with the defaults that a profile's file would get."""
    explicit_fields = {key: getattr(profile, key) for key in profile.model_fields_set}
    return with_serial_flash_timing(profile.model_copy(update=implied_defaults(explicit_fields)))


def find_implausible(profile: DeviceProfile) -> Iterator[tuple[str, str]]:
    """Yield the key and a warning for each value of `profile` that is probably unintended."""
    clock = profile.clock_hz
    if clock is not None and clock < _SLOWEST_HZ:
        # The user probably wrote kHz or MHz.
        meant = clock * (1000 if clock >= 1000 else 1_000_000)
        yield "clock_hz", f"the clock is only {clock:,} Hz; {meant / 1e6:g} MHz are {meant:_} Hz"
    fast = profile.timing.fast_ram if profile.timing else ""
    if fast and fast not in (
        region.name for region in profile.memory if region.kind is MemoryKind.RAM
    ):
        yield "timing", f"fast_ram names {fast}, but no RAM region has that name"
    if profile.core not in cores_in_families(CoreFamily.CORTEX_M, CoreFamily.RV32):
        return
    if profile.fpu is not Fpu.NONE and profile.float_abi is FloatAbi.SOFT:
        warning = (
            'the soft float ABI leaves the FPU unused, and floats are slow; take "hard" or "softfp"'
        )
        yield "float_abi", warning
    if profile.timing is None and (clock or 0) > MAX_HZ_WITHOUT_WAITS:
        warning = "flash wait states are not known, so the time is underestimated if there are any"
        yield "timing", f"{warning}; a [timing] table in the profile gives them"
