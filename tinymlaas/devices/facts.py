"""Reads a device's properties (its *facts*) and the module that it runs, over LwM2M.

"Our object" is the LwM2M object `MODULE`, which our update agent serves. Its *report* is one
compact resource with the device's state and counters. A *relayed* report has come through a gateway
instead of LwM2M.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Mapping
from enum import StrEnum

from aiocoap import Code

from tinymlaas.contract.device import FloatAbi, Fpu, Mve
from tinymlaas.contract.fleets.device_report import (
    ON_TRIAL,
    DeviceReport,
    DeviceState,
    decode_code,
    decode_state,
    decode_trusted_keys,
)
from tinymlaas.contract.fleets.devices import BOARD_LABEL, MODULE_FAULTS, Fault
from tinymlaas.devices import tally
from tinymlaas.devices.lwm2m import CoapError, NoAnswer, Server
from tinymlaas.devices.registry import Device, Registry
from tinymlaas.devices.resources import Value, to_int, to_text
from tinymlaas.devices.sensors import append_sensor_names
from tinymlaas.targets.reported import facts_from_profile

# The ids of LwM2M objects. `MODULE` is our own, and is defined in agent/object.xml.
DEVICE = 3
FIRMWARE = 5
SOFTWARE = 9
MODULE = 26241
# The Zephyr module serves object 9 under this number if the firmware has its own object 9.
_MOVED_SOFTWARE = 26242
# Resource ids: the battery is in the object `DEVICE`, and the others are in `MODULE`.
_BATTERY = 9
_DIGEST = 10
_COUNTERS = 24
_COMPRESSION = 25
_FAULT = 22
_TRUSTED_KEYS = 26
_REPORT = 28
_CODE_ID = 29
_RELAYED_NUMBERS = ("fpu", "mve", "dsp", "float_abi", "arena_bytes", "slot_bytes", "stack_bytes")
_NO_SUCH_RESOURCE = (Code.NOT_FOUND, Code.METHOD_NOT_ALLOWED)
# An agent's fault codes that are not in `Fault`, as clients reject unknown values.
_FACTS_BY_FAULT = {10: "revoked_version", 11: "other_code_version", 12: "superseded_version"}
_OVERLAP_FAULT = 13
# Binary resources. A client without TLV support is asked for each of them separately.
_OPAQUE = (
    _DIGEST,
    _COUNTERS,
    _TRUSTED_KEYS,
    _CODE_ID,
)
# Resource ids of object 9, and then the values of its `STATE`.
_NAME = 0
_VERSION = 1
STATE = 7
RESULT = 9
ACTIVE = 12
INITIAL, DOWNLOAD_STARTED, DOWNLOADED, DELIVERED, INSTALLED = range(5)

Reader = Callable[[Value | None], object]


def _enum_reader(kind: type[StrEnum]) -> Reader:
    """Return a decoder from a position in `kind` to its member; unknown ones give the first."""
    members = dict(enumerate(kind))
    return lambda value: members.get(to_int(value), members[0])


# By object id and resource id: the field of `DeviceFacts`, and the function that decodes it.
_FACTS: Mapping[int, Mapping[int, tuple[str, Reader]]] = {
    DEVICE: {
        0: ("maker", to_text),
        1: ("model", to_text),
        2: ("serial", to_text),
        3: ("firmware", to_text),
        _BATTERY: ("battery", lambda value: None if value is None else to_int(value)),
    },
    MODULE: {
        0: ("board", to_text),
        1: ("core", to_text),
        2: ("fpu", _enum_reader(Fpu)),
        3: ("mve", _enum_reader(Mve)),
        4: ("dsp", lambda value: bool(to_int(value))),
        5: ("arena_bytes", to_int),
        6: ("slot_bytes", to_int),
        7: ("system", to_text),
        8: ("peripherals", to_text),
        9: ("version", to_int),
        11: ("newest", to_int),
        13: ("float_abi", _enum_reader(FloatAbi)),
        14: ("slots", to_int),
        15: ("module", to_text),
        16: ("built_for", to_text),
        17: ("module_interface", to_text),
        18: ("stack_bytes", to_int),
        19: ("on_trial", lambda value: to_int(value) == ON_TRIAL),
        22: ("module_fault", _enum_reader(Fault)),
        23: ("fault_version", to_int),
        30: ("scaled_tensors", to_int),
    },
}


def software_object_id(device: Device) -> int:
    """Return the number of the software management object that takes the device's modules."""
    return _MOVED_SOFTWARE if device.has(MODULE) and device.has(_MOVED_SOFTWARE) else SOFTWARE


async def read_object(server: Server, device: Device, object_id: int) -> None:
    """Read one LwM2M object from a device, and update the registry with it. Raises NoAnswer.

    Of our own object only the report is read, as long as that shows nothing new but counts.
    """
    while device.registration is None:
        await device.wait_for_registration()
    registry = server.registry
    if object_id != MODULE:
        values = await _read_resources(server, device, object_id)
        return registry.set_facts(device, _decode_facts(object_id, values))
    device.stale, device.asked = False, time.monotonic()
    before = await _read_report(server, device)
    # Only the counters have changed, so the other resources need not be read.
    if before is not None and before.standing == device.standing:
        registry.add_reading(device, tally.decode_counters(before.counters, registry.meanings))
        return registry.add_comparison(device, before)
    values = await _read_resources(server, device, MODULE)
    labelled = {} if device.has(MODULE) else await _facts_from_board_label(server, device)
    # A rollout must not see a new module before it sees that the device compares it.
    if (after := await _read_report(server, device)) is not None:
        registry.add_comparison(device, after)
    # `standing` is the part of a report that inferences do not change. If it changed while the
    # resources were read, it is cleared, so that they are read again next time.
    device.standing = (
        after.standing if before and after and after.standing == before.standing else ()
    )
    device.takes_deltas = _DIGEST in values  # it knows the bytes that a delta would start from
    device.decompresses = _COMPRESSION in values
    return _record_module(registry, device, values, labelled)


async def _read_report(server: Server, device: Device) -> DeviceState | None:
    """Return the device's report, or None; `device.has_report` is cleared if it serves none."""
    if not (device.has_report and device.has(MODULE)):
        return None
    try:
        state = decode_state(await server.read_opaque(device, f"{MODULE}/0/{_REPORT}"))
    except CoapError as error:  # other errors than a missing resource may be temporary
        device.has_report = error.code not in _NO_SUCH_RESOURCE
        return None
    device.has_report = state is not None
    return state


async def _read_resources(server: Server, device: Device, object_id: int) -> dict[int, Value]:
    """Read the resources of an object's instance 0, by id; empty if the device lacks it."""
    fact_resources = _FACTS[object_id]
    texts, opaque = (
        ((*fact_resources, _COMPRESSION), _OPAQUE) if object_id == MODULE else (fact_resources, ())
    )
    resource_values: dict[int, Value] = {}
    for _ in range(2):
        if device.has(object_id):
            resource_values = await server.read(device, f"{object_id}/0", texts, opaque)
        facts = _decode_facts(object_id, resource_values)
        # Read again if the device reports a fault of the version that it runs. It may have given
        # that module up between two blocks of the answer, and the module would look confirmed.
        gave_up = facts.get("module_fault") in MODULE_FAULTS
        if not gave_up or facts["fault_version"] != facts["version"]:
            break
    return resource_values


def _decode_facts(object_id: int, values: Mapping[int, Value]) -> dict[str, object]:
    return {
        name: decode(values.get(resource)) for resource, (name, decode) in _FACTS[object_id].items()
    }


def _record_module(
    registry: Registry,
    device: Device,
    resource_values: Mapping[int, Value],
    overrides: Mapping[str, object],
) -> None:
    """Record the resources of our object, and the `overrides` that replace their facts."""
    facts = _decode_facts(MODULE, resource_values)
    objects = device.registration.objects if device.registration else ()
    facts["peripherals"] = append_sensor_names(str(facts["peripherals"]), objects)
    facts |= overrides
    if not facts["module_interface"]:
        facts["module_interface"] = registry.interfaces.get(to_int(str(facts["version"])), "")
    facts["trusted_keys"] = decode_trusted_keys(resource_values.get(_TRUSTED_KEYS))
    fault = to_int(resource_values.get(_FAULT))
    for number, name in _FACTS_BY_FAULT.items():
        facts[name] = facts["fault_version"] if fault == number else 0
    facts["flash_overlap"] = fault == _OVERLAP_FAULT
    facts["code_id"], facts["linked_id"] = decode_code(resource_values.get(_CODE_ID))
    if facts["code_id"] != device.facts.code_id:  # one version then stands for another module
        device.counters = device.reading = None
    registry.add_reading(
        device, tally.decode_counters(resource_values.get(_COUNTERS), registry.meanings)
    )
    registry.set_facts(device, facts)


def record_relayed(registry: Registry, device: Device, report: DeviceReport) -> None:
    """Record a relayed report, as if its content had been read from our object."""
    state = report.state
    numbers = {
        **{name: getattr(report, name) for name in _RELAYED_NUMBERS},
        **{"version": state.version, "newest": state.floor, "slots": 2, "on_trial": state.phase},
        **{"module_fault": state.fault, "fault_version": state.fault_version},
        "scaled_tensors": state.scaled,
    }
    resource_values: dict[int, Value] = {_COUNTERS: state.counters, _TRUSTED_KEYS: report.keys}
    resource_values[_CODE_ID] = report.code
    resource_values |= {
        resource_id: str(numbers[name])
        for resource_id, (name, _) in _FACTS[MODULE].items()
        if name in numbers
    }
    texts = {name: to_text(text) for name, text in report.texts.items()}
    registry.add_comparison(device, state)
    _record_module(registry, device, resource_values, texts)


async def _facts_from_board_label(server: Server, device: Device) -> dict[str, object]:
    """Return the facts of a device without our object, from its board's profile and object 9."""
    registry = server.registry
    board = registry.label(device, BOARD_LABEL)
    if not board or not device.has(SOFTWARE):
        return {"board": board}
    facts = {"board": board, **facts_from_profile(board)}
    resource_values = await server.read(device, f"{SOFTWARE}/0", (_NAME, _VERSION, STATE, ACTIVE))
    if to_int(resource_values.get(STATE)) == INSTALLED and to_int(resource_values.get(ACTIVE)):
        # Few clients look into a package for its version: the others run what they last activated.
        reported_version = to_int(to_text(resource_values.get(_VERSION)))
        version = reported_version if reported_version in registry.interfaces else device.activated
        if version := version or device.facts.version:
            facts |= {
                "version": version,
                "newest": version,
                "module": to_text(resource_values.get(_NAME)),
            }
    return facts


def record_sent(registry: Registry, device: Device, sent: Mapping[tuple[int, ...], str]) -> None:
    """Record the values that a device has pushed with LwM2M's Send operation.

    Values that describe an update must be consistent, so they only cause the device to be read
    again.
    """
    pushed_facts = (
        (sent.get((DEVICE, 0, resource)), name, decode)
        for resource, (name, decode) in _FACTS[DEVICE].items()
    )
    registry.set_facts(
        device, {name: decode(value) for value, name, decode in pushed_facts if value is not None}
    )
    sleeps = device.registration is not None and device.registration.queue_mode
    if sleeps or any(path[0] in (FIRMWARE, software_object_id(device), MODULE) for path in sent):
        registry.on_device_report(device)


async def refresh_state(server: Server, device: Device) -> bool:
    """Read a device's state; return True if it was the first full read since it registered."""
    with contextlib.suppress(NoAnswer):
        await read_object(server, device, MODULE)
        if not device.known:  # these change only with the firmware, which then registers again
            await read_object(server, device, DEVICE)
            device.known = True
            server.registry.changed.add(device.facts.name)
            return True
    return False


async def observe_battery(server: Server, device: Device) -> None:
    """Observe the battery's level for as long as the device notifies it."""
    with contextlib.suppress(NoAnswer, CoapError):
        async for level in server.observe(device, f"{DEVICE}/0/{_BATTERY}"):
            server.registry.set_facts(device, {"battery": to_int(level)})
