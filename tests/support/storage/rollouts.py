"""Stores a rollout, which keeps its module."""

from __future__ import annotations

from tests.support.devices.documented_image import IMAGE
from tests.support.devices.images import M55, signed
from tests.support.storage.stored_modules import SIGNER
from tinymlaas.client.fleet.fleet import Fleet
from tinymlaas.contract.fleets.devices import DeviceFacts, DeviceList, DeviceStatus
from tinymlaas.storage.fleet_store import FleetStore
from tinymlaas.storage.port import ObjectStore


def roll_out(store: ObjectStore, tenant: str, model: str, version: int = 4) -> tuple[Fleet, str]:
    """Start a rollout of an image of `model` to one device; return the fleet and its id."""
    stored = FleetStore(store, tenant)
    device = DeviceStatus(facts=DeviceFacts(name="pump", **M55), online=True)
    stored.write_devices(DeviceList(devices=[device]))
    fleet = Fleet(stored)
    return fleet, fleet.start_images(
        [signed(IMAGE, SIGNER, version, model_digest=model)]
    ).rollout_id
