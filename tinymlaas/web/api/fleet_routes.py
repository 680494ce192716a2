"""The operations on devices and rollouts; each is a call of the Python client's `fleet`."""

from __future__ import annotations

from collections.abc import Iterator
from http import HTTPStatus
from typing import Annotated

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
from tinymlaas.web.api.operation import (
    EVENTS,
    QUIET_SECONDS,
    Call,
    Operation,
    as_json,
    event,
    stream,
)
from tinymlaas.web.status.http import HttpResponse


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


def list_devices(call: Call) -> HttpResponse:
    """List your devices that meet all conditions."""
    return as_json(call.client.fleet.devices(call.query.to))


def add_devices(call: Call) -> HttpResponse:
    """Give each device a key, unless it has one; the answer has the keys."""
    return as_json(call.client.fleet.add(call.body.names, call.body.labels, call.body.key))


def get_device(call: Call) -> HttpResponse:
    """Show a device."""
    return as_json(call.client.fleet.device(call.path["name"]))


def label_device(call: Call) -> HttpResponse:
    """Set labels of a device, also of a future one."""
    call.client.fleet.label([call.path["name"]], call.body.labels)
    return get_device(call)


def remove_device(call: Call) -> HttpResponse:
    """Forget a device with its key and labels; the answer shows it as it was."""
    before = get_device(call)
    call.client.fleet.remove([call.path["name"]])
    return before


def start_rollout(call: Call) -> HttpResponse:
    """Roll out signed images."""
    fleet = call.client.fleet
    order = fleet.start_images([each.opened().read() for each in call.body.images], call.body.plan)
    location = f"/v1/rollouts/{order.rollout_id}"
    return as_json(fleet.status(order.rollout_id), HTTPStatus.ACCEPTED, Location=location)


def list_rollouts(call: Call) -> HttpResponse:
    """List your rollouts, the newest first."""
    return as_json(call.client.fleet.rollouts(call.query.limit))


def get_rollout(call: Call) -> HttpResponse:
    """Show how a rollout and each of its devices stand."""
    return as_json(call.client.fleet.status(call.path["id"]))


def get_rollout_order(call: Call) -> HttpResponse:
    """Show what a rollout was started with."""
    return as_json(call.client.fleet.order(call.path["id"]))


def steer_rollout(call: Call) -> HttpResponse:
    """Have a rollout pause, resume, stop or go back.

    If no device server answers within ten seconds, the command stays stored for it.
    """
    return as_json(call.client.fleet.steer(call.path["id"], call.body.command))


def stop_rollout(call: Call) -> HttpResponse:
    """Stop a rollout; devices keep what they run."""
    return as_json(call.client.fleet.steer(call.path["id"], Command.STOP))


def follow_rollout(call: Call) -> HttpResponse:
    """Follow a rollout as server-sent events: those of a job, with a RolloutSummary as data."""
    fleet = call.client.fleet
    return stream(_events(fleet, fleet.status(call.path["id"]).summary()))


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


_OK = HTTPStatus.OK
_DEVICE, _ROLLOUT = "/v1/devices/{name}", "/v1/rollouts/{id}"
OPERATIONS = (
    Operation("GET", "/v1/devices", list_devices, {_OK: DeviceList}, _Conditions),
    Operation("POST", "/v1/devices", add_devices, {_OK: Enrolment}, body=NewDevices),
    Operation("GET", _DEVICE, get_device, {_OK: DeviceStatus}),
    Operation("PATCH", _DEVICE, label_device, {_OK: DeviceStatus}, body=Labels),
    Operation("DELETE", _DEVICE, remove_device, {_OK: DeviceStatus}),
    Operation("GET", "/v1/rollouts", list_rollouts, {_OK: RolloutList}, _Listing),
    Operation(
        "POST", "/v1/rollouts", start_rollout, {HTTPStatus.ACCEPTED: RolloutStatus}, body=NewRollout
    ),
    Operation("GET", _ROLLOUT, get_rollout, {_OK: RolloutStatus}),
    Operation("GET", f"{_ROLLOUT}/order", get_rollout_order, {_OK: RolloutOrder}),
    Operation("DELETE", _ROLLOUT, stop_rollout, {_OK: RolloutStatus}),
    Operation(
        "POST", f"{_ROLLOUT}/commands", steer_rollout, {_OK: RolloutStatus}, body=RolloutCommand
    ),
    Operation("GET", f"{_ROLLOUT}/events", follow_rollout, {_OK: EVENTS}),
)
