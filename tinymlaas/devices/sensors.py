"""Names a device's peripherals after the IPSO objects that it registers (OMA's LwM2M registry)."""

from __future__ import annotations

from collections.abc import Iterable

_NAMES = {
    3200: "digital-input",
    3202: "analog-input",
    3300: "generic-sensor",
    3301: "illuminance",
    3302: "presence",
    3303: "temperature",
    3304: "humidity",
    3305: "power-measurement",
    3313: "accelerometer",
    3314: "magnetometer",
    3315: "barometer",
    3316: "voltage",
    3317: "current",
    3318: "frequency",
    3319: "depth",
    3320: "percentage",
    3321: "altitude",
    3322: "load",
    3323: "pressure",
    3324: "loudness",
    3325: "concentration",
    3326: "acidity",
    3327: "conductivity",
    3328: "power",
    3329: "power-factor",
    3330: "distance",
    3331: "energy",
    3332: "direction",
    3334: "gyrometer",
    3335: "colour",
    3336: "location",
    3346: "rate",
}


def append_sensor_names(peripherals: str, objects: Iterable[int]) -> str:
    """Return the `peripherals` that a device names, followed by the sensors among its `objects`."""
    declared_names = {peripheral.strip().lower() for peripheral in peripherals.split(",")}
    sensor_names = [
        _NAMES[object_id]
        for object_id in objects
        if object_id in _NAMES and _NAMES[object_id] not in declared_names
    ]
    return ",".join(filter(None, (peripherals, *sensor_names)))
