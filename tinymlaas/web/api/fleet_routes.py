"""The routes of devices and rollouts; each is a call of the Python client's `fleet`."""

from __future__ import annotations

from collections.abc import Iterator
from http import HTTPStatus
from typing import Annotated

from fastapi import Query, Response
from pydantic import Field

from tinymlaas.client.errors import NotFinished
from tinymlaas.client.fleet import Fleet
from tinymlaas.contract.base import Model
from tinymlaas.contract.fleet import (
    Command,
    DeviceList,
    DeviceStatus,
    Enrolment,
    RolloutCommand,
    RolloutList,
    RolloutOrder,
    RolloutPlan,
    RolloutStatus,
    RolloutSummary,
)
from tinymlaas.web.api.bodies import File
from tinymlaas.web.api.routing import (
    EVENTS,
    QUIET_SECONDS,
    Call,
    as_json,
    event,
    media,
    routes,
    stream,
)

devices, rollouts = routes("devices"), routes("rollouts")
_DEVICE, _ROLLOUT = "/v1/devices/{name:path}", "/v1/rollouts/{id}"  # a name may have slashes


class NewRollout(Model):
    """Images of one version, one for each class of devices, signed by `tinymlaas image`."""

    images: Annotated[tuple[File, ...], Field(min_length=1, max_length=32)]
    plan: RolloutPlan = RolloutPlan()


class Labels(Model):
    """Labels to set; an empty value removes its label."""

    labels: dict[str, str] = {}


class NewDevices(Labels):
    """Devices to give keys for DTLS. `key`, in hexadecimal, replaces that of a single one."""

    names: Annotated[tuple[str, ...], Field(min_length=1)]
    key: str | None = None


class _Conditions(Model):
    to: Annotated[tuple[str, ...], Field(description="Conditions such as board=nucleo-*.")] = ()


class _Listing(Model):
    limit: Annotated[int, Field(ge=1, le=200)] = 50


@devices.get("/v1/devices", response_model=DeviceList)
def list_devices(call: Call, query: Annotated[_Conditions, Query()]) -> Response:
    """List your devices that meet all conditions."""
    return as_json(call.client.fleet.devices(query.to))


@devices.post("/v1/devices", response_model=Enrolment)
def add_devices(call: Call, body: NewDevices) -> Response:
    """Give each device a key, unless it has one.

    A key is shown once, in the answer that makes it: that of a device which had one is empty.
    """
    return as_json(call.client.fleet.add(body.names, body.labels, body.key))


@devices.get(_DEVICE, response_model=DeviceStatus)
def get_device(call: Call, name: str) -> Response:
    """Show a device."""
    return as_json(call.client.fleet.device(name))


@devices.patch(_DEVICE, response_model=DeviceStatus)
def label_device(call: Call, name: str, body: Labels) -> Response:
    """Set labels of a device, also of a future one."""
    call.client.fleet.label([name], body.labels)
    return get_device(call, name)


@devices.delete(_DEVICE, response_model=DeviceStatus)
def remove_device(call: Call, name: str) -> Response:
    """Forget a device with its key and labels; the answer shows it as it was."""
    before = get_device(call, name)
    call.client.fleet.remove([name])
    return before


@rollouts.post("/v1/rollouts", response_model=RolloutStatus, status_code=202)
def start_rollout(call: Call, body: NewRollout) -> Response:
    """Roll out signed images."""
    fleet = call.client.fleet
    order = fleet.start_images([each.opened().read() for each in body.images], body.plan)
    location = f"/v1/rollouts/{order.rollout_id}"
    return as_json(fleet.status(order.rollout_id), HTTPStatus.ACCEPTED, Location=location)


@rollouts.get("/v1/rollouts", response_model=RolloutList)
def list_rollouts(call: Call, query: Annotated[_Listing, Query()]) -> Response:
    """List your rollouts, the newest first."""
    return as_json(call.client.fleet.rollouts(query.limit))


@rollouts.get(_ROLLOUT, response_model=RolloutStatus)
def get_rollout(call: Call, id: str) -> Response:
    """Show how a rollout and each of its devices stand."""
    return as_json(call.client.fleet.status(id))


@rollouts.get(f"{_ROLLOUT}/order", response_model=RolloutOrder)
def get_rollout_order(call: Call, id: str) -> Response:
    """Show what a rollout was started with."""
    return as_json(call.client.fleet.order(id))


@rollouts.post(f"{_ROLLOUT}/commands", response_model=RolloutStatus)
def steer_rollout(call: Call, id: str, body: RolloutCommand) -> Response:
    """Have a rollout pause, resume, stop or go back.

    If no device server answers within ten seconds, the command stays stored for it.
    """
    return as_json(call.client.fleet.steer(id, body.command))


@rollouts.delete(_ROLLOUT, response_model=RolloutStatus)
def stop_rollout(call: Call, id: str) -> Response:
    """Stop a rollout; devices keep what they run."""
    return as_json(call.client.fleet.steer(id, Command.STOP))


@rollouts.get(f"{_ROLLOUT}/events", **media(EVENTS))
def follow_rollout(call: Call, id: str) -> Response:
    """Follow a rollout as server-sent events: those of a job, with a RolloutSummary as data."""
    fleet = call.client.fleet
    return stream(call, _events(fleet, fleet.status(id).summary()))


def _events(fleet: Fleet, last: RolloutSummary) -> Iterator[bytes]:
    yield event("status", last)
    while True:
        try:
            for status in fleet.watch(last.rollout_id, QUIET_SECONDS):
                if status.summary() != last:
                    last = status.summary()
                    yield event("status", last)
        except NotFinished:
            yield b":\n\n"
        else:
            yield event("end", last)
            return
