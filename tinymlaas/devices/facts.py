"""Reads a device's properties and the module that it runs."""

from __future__ import annotations

import contextlib
import struct
import time
from collections.abc import Callable, Mapping
from enum import StrEnum

from tinymlaas.contract.device import FloatAbi, Fpu, Mve
from tinymlaas.contract.field import Counters
from tinymlaas.contract.fleet import Fault
from tinymlaas.devices.lwm2m import NoAnswer, Refused, Server
from tinymlaas.devices.registry import Device
from tinymlaas.devices.resources import Value, number, text
from tinymlaas.devices.sensors import with_sensors

DEVICE, MODULE = 3, 26241  # the second is defined in agent/object.xml
_BATTERY, _COUNTERS, _RUNS_ON_TRIAL = 9, 24, 2
_COUNTED = struct.Struct("<6I2BH16H8H")

Reader = Callable[[Value | None], object]


def _one_of(kind: type[StrEnum]) -> Reader:
    members = dict(enumerate(kind))
    return lambda value: members.get(number(value), members[0])


_FACTS: Mapping[int, Mapping[int, tuple[str, Reader]]] = {
    DEVICE: {
        0: ("maker", text),
        1: ("model", text),
        2: ("serial", text),
        3: ("firmware", text),
        _BATTERY: ("battery", lambda value: None if value is None else number(value)),
    },
    MODULE: {
        0: ("board", text),
        1: ("core", text),
        2: ("fpu", _one_of(Fpu)),
        3: ("mve", _one_of(Mve)),
        4: ("dsp", lambda value: bool(number(value))),
        5: ("arena_bytes", number),
        6: ("slot_bytes", number),
        7: ("system", text),
        8: ("peripherals", text),
        9: ("version", number),
        11: ("newest", number),
        13: ("float_abi", _one_of(FloatAbi)),
        14: ("slots", number),
        15: ("module", text),
        16: ("built_for", text),
        17: ("module_interface", text),
        18: ("stack_bytes", number),
        19: ("on_trial", lambda value: number(value) == _RUNS_ON_TRIAL),
        22: ("module_fault", _one_of(Fault)),
        23: ("fault_version", number),
    },
}


async def read(server: Server, device: Device, object_id: int) -> None:
    """Bring the facts that one object holds up to date. Raises NoAnswer."""
    while device.registration is None:
        await device.report()
    registry, wanted = server.registry, _FACTS[object_id]
    if object_id == MODULE:
        device.stale, device.asked = False, time.monotonic()
    found = await server.read(device, f"{object_id}/0", wanted) if device.has(object_id) else {}
    facts = {name: of(found.get(at)) for at, (name, of) in wanted.items()}
    if object_id == MODULE:
        objects = device.registration.objects if device.registration else ()
        facts["peripherals"] = with_sensors(str(facts["peripherals"]), objects)
        if not facts["module_interface"]:
            facts["module_interface"] = registry.interfaces.get(number(found.get(9)), "")
        registry.count(device, _counters(found.get(_COUNTERS)))
    registry.learn(device, facts)


def _counters(value: Value | None) -> Counters | None:
    if not isinstance(value, bytes) or len(value) < _COUNTED.size:
        return None
    numbers = _COUNTED.unpack_from(value)
    counted = dict(zip(Counters.model_fields, numbers[:8], strict=False))
    return (
        Counters(**counted, classes=numbers[9:25], confidence=numbers[25:]) if numbers[0] else None
    )


async def refresh(server: Server, device: Device) -> bool:
    """Read a device that has contacted the server; return True if that made it `known`."""
    with contextlib.suppress(NoAnswer):
        await read(server, device, MODULE)
        if not device.known:  # these change only with the firmware, which then registers again
            await read(server, device, DEVICE)
            device.known = True
            server.registry.changed.add(device.facts.name)
            return True
    return False


async def follow_battery(server: Server, device: Device) -> None:
    """Observe the battery's level for as long as the device notifies it."""
    with contextlib.suppress(NoAnswer, Refused):
        async for level in server.observe(device, f"{DEVICE}/0/{_BATTERY}"):
            server.registry.learn(device, {"battery": number(level)})
