"""The units of a profile's sizes and clock."""

from __future__ import annotations

from tinymlaas.contract.device import DeviceProfile, MemoryKind

MHZ, KIB = 10**6, 1024


def sizes(profile: DeviceProfile) -> tuple[float, ...]:
    target = profile.capability_class()
    return tuple((target.capacity(kind) or 0) / KIB for kind in MemoryKind)
