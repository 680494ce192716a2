"""The routes of devices and rollouts; each is a call of the Python client's `fleet`.

A rollout sends an update to a tenant's devices. Calls of `fleet` with ``limit=0`` ask for its state
without the list of its devices.
"""

from __future__ import annotations

import json
from collections.abc import Generator, Iterable, Iterator
from http import HTTPStatus
from typing import Annotated

from fastapi import Path, Query, Response
from pydantic import ConfigDict, Field

from tinymlaas.client.fleet.fleet import Fleet
from tinymlaas.client.fleet.fleet_devices import MAX_VALUE, SEED_BYTES
from tinymlaas.contract.base import Model
from tinymlaas.contract.client_errors import NotFinished
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.fleets.device_keys import FleetKeys, NewKeyList
from tinymlaas.contract.fleets.device_report import NewReport, ReportAnswer
from tinymlaas.contract.fleets.devices import (
    MAX_DEVICES,
    DeviceList,
    DeviceStatus,
    Enrolled,
    Enrolment,
    ImportedKeys,
)
from tinymlaas.contract.fleets.rollout_order import RolloutOrder, RolloutPlan
from tinymlaas.contract.fleets.rollout_status import (
    Command,
    RolloutCommand,
    RolloutList,
    RolloutStatus,
    RolloutSummary,
)
from tinymlaas.contract.patterns import DEVICE, IDENTITY, ROLLOUT
from tinymlaas.farm.web.api.bodies import File
from tinymlaas.farm.web.api.errors import JSON
from tinymlaas.farm.web.api.routing import (
    EVENTS,
    QUIET_SECONDS,
    Call,
    as_json,
    event,
    make_router,
    media_type_arguments,
    stream_events,
)
from tinymlaas.farm.web.status.http import ClosingStream

devices = make_router("devices")
rollouts = make_router("rollouts")
# a name may have slashes
_DEVICE = "/v1/devices/{name:path}"
_ROLLOUT = "/v1/rollouts/{id}"
_BYTES = "application/octet-stream"
_PIECE_BYTES = 32 << 10
_MAX_PAGE_SIZE = 1000

_Name = Annotated[str, Field(pattern=rf"^{DEVICE}$")]
_After = Annotated[_Name | None, Field(description="The `next` of the page before.")]


class NewRollout(Model):
    """Images of one version, one for each class of devices, signed by `tinymlaas image`.

    Or else a `firmware` for LwM2M's object 5; devices with `firmware_version` are left alone.
    An image for MCUboot is taken out of a HEX, S-record, UF2 or zip file, unless `firmware_as_is`.
    """

    model_config = ConfigDict(
        json_schema_extra={"if": {"required": ["firmware"]}, "else": {"required": ["images"]}}
    )

    images: Annotated[tuple[File, ...], Field(min_length=1, max_length=32)] = Field(
        default_factory=tuple
    )
    firmware: File | None = None
    firmware_version: Annotated[str, Field(max_length=MAX_VALUE)] | None = None
    firmware_as_is: bool = False
    plan: RolloutPlan = RolloutPlan()


class Labels(Model):
    """Labels to set; an empty value removes its label."""

    labels: dict[str, str] = {}


class NewDevices(Labels):
    """Devices to give keys for DTLS. `key`, in hexadecimal, replaces that of a single one.

    `identity` is the PSK identity of a single one, if that is not its name.
    With a `seed`, 32 random and secret bytes in hexadecimal, the request can be repeated if its
    answer is lost: it shows the same keys again.
    """

    names: Annotated[tuple[_Name, ...], Field(min_length=1, fail_fast=True)]
    key: str | None = None
    identity: Annotated[str, Field(pattern=rf"^({IDENTITY})?$")] | None = None
    seed: Annotated[str, Field(pattern=rf"^[0-9a-fA-F]{{{2 * SEED_BYTES}}}$")] | None = None


class NewKeys(Model):
    """Keys and labels by the names of their devices. With `replace`, other keys are replaced."""

    devices: Annotated[
        dict[str, Enrolled], Field(min_length=1, max_length=MAX_DEVICES, fail_fast=True)
    ]
    replace: bool = False


class _Page(Model):
    limit: Annotated[
        int | None,
        Field(ge=0, le=_MAX_PAGE_SIZE, description="Devices in a page; without it, all are sent."),
    ] = None
    after: _After = None


class _Conditions(_Page):
    limit: Annotated[
        int | None,
        Field(ge=1, le=_MAX_PAGE_SIZE, description="Devices in a page; without it, all are sent."),
    ] = None
    to: Annotated[tuple[str, ...], Field(description="Conditions such as board=nucleo-*.")] = ()


class _Listing(Model):
    limit: Annotated[int, Field(ge=1, le=200)] = 50
    after: Annotated[
        Annotated[str, Field(pattern=rf"^{ROLLOUT}$")] | None,
        Field(description="The last id of the page before."),
    ] = None


@devices.get("/v1/devices", response_model=DeviceList)
def list_devices(call: Call, query: Annotated[_Conditions, Query()]) -> Response:
    """List your devices that meet all conditions.

    A page may be short, or empty, and still have a `next`.
    """
    fleet = call.client.fleet
    if query.limit is not None:
        return as_json(fleet.devices(query.to, after=query.after, limit=query.limit))
    head, device_stream = fleet.each_device(query.to, after=query.after)
    return _stream_json_response(
        head, "devices", "[]", (device.model_dump_json() for device in device_stream)
    )


@devices.post("/v1/devices", response_model=Enrolment)
def add_devices(call: Call, body: NewDevices) -> Response:
    """Give each device a key, unless it has one.

    A key is shown once, in the answer that makes it: that of a device which had one is empty.
    """
    add = call.client.fleet.add
    seed = bytes.fromhex(body.seed or "")
    return as_json(
        add(
            body.names, body.labels, body.key, new_keys_only=True, identity=body.identity, seed=seed
        )
    )


@devices.patch("/v1/devices", response_model=ImportedKeys)
def import_keys(call: Call, body: NewKeys) -> Response:
    """Give devices the keys that they got at the factory: all of them, or none."""
    return as_json(call.client.fleet.import_keys(body.devices, replace=body.replace))


@devices.get(_DEVICE, response_model=DeviceStatus)
def get_device(call: Call, name: str) -> Response:
    """Show a device."""
    return as_json(call.client.fleet.device(name))


@devices.patch(_DEVICE, response_model=DeviceStatus)
def label_device(call: Call, name: str, body: Labels) -> Response:
    """Set labels of a device, even one that has not registered yet."""
    call.client.fleet.label([name], body.labels)
    return get_device(call, name)


@devices.delete(_DEVICE, response_model=DeviceStatus)
def remove_device(call: Call, name: str) -> Response:
    """Forget a device with its key and labels; the answer shows it as it was."""
    before = get_device(call, name)
    call.client.fleet.remove([name])
    return before


@devices.get("/v1/device-keys", response_model=FleetKeys)
def get_device_keys(call: Call) -> Response:
    """Show your devices by the keys that they trust, and the key lists stored for them."""
    return as_json(call.client.fleet.keys())


@devices.post("/v1/device-keys", response_model=FleetKeys)
def add_key_list(call: Call, body: NewKeyList) -> Response:
    """Send your devices a signed list of the keys that they are to trust."""
    return as_json(call.client.fleet.add_key_list(bytes.fromhex(body.list)))


@devices.post("/v1/device-reports", response_model=ReportAnswer)
def add_device_report(call: Call, body: NewReport) -> Response:
    """Hand in a device's report, and learn what the device is to do.

    A forged report gets 400, and one that is older than the device's last gets 409.
    """
    return as_json(call.client.fleet.report(bytes.fromhex(body.report)))


@devices.get("/v1/device-images/{digest}", **media_type_arguments(_BYTES))
def get_device_image(
    call: Call, digest: Annotated[str, Path(pattern="^[0-9a-f]{64}$")]
) -> Response:
    """Download the signed image that the answer to a report names."""
    return Response(call.client.fleet.image(digest), media_type=_BYTES)


@rollouts.post("/v1/rollouts", response_model=RolloutStatus, status_code=202)
def start_rollout(call: Call, body: NewRollout) -> Response:
    """Roll out signed images, or a firmware."""
    fleet = call.client.fleet
    file = body.firmware
    version = body.firmware_version
    if bool(body.images) == (file is not None):
        raise UsageError(
            "images: give either module images or a firmware for the rollout. This request has "
            "both, or neither"
        )
    if file is None:
        order = fleet.start_images([image.as_stream().read() for image in body.images], body.plan)
    else:
        name = file.filename.replace("\\", "/").rpartition("/")[2] or "firmware"
        order = fleet.start_firmware(
            file.as_stream().read(),
            body.plan,
            name=name,
            version=version,
            as_is=body.firmware_as_is,
        )
    location = f"/v1/rollouts/{order.rollout_id}"
    return _status_response(call, order.rollout_id, _Page(), HTTPStatus.ACCEPTED, Location=location)


@rollouts.get("/v1/rollouts", response_model=RolloutList)
def list_rollouts(call: Call, query: Annotated[_Listing, Query()]) -> Response:
    """List your rollouts, the newest first."""
    return as_json(call.client.fleet.rollouts(query.limit, after=query.after))


@rollouts.get(_ROLLOUT, response_model=RolloutStatus)
def get_rollout(call: Call, id: str, page: Annotated[_Page, Query()]) -> Response:
    """Show the state of a rollout and of each of its devices."""
    return _status_response(call, id, page)


@rollouts.get(f"{_ROLLOUT}/order", response_model=RolloutOrder)
def get_rollout_order(call: Call, id: str) -> Response:
    """Show what a rollout was started with."""
    return as_json(call.client.fleet.order(id))


@rollouts.delete(f"{_ROLLOUT}/order", response_model=RolloutOrder)
def delete_rollout(call: Call, id: str) -> Response:
    """Delete a rollout that has ended, with its files; devices keep what they run."""
    return as_json(call.client.fleet.delete(id))


@rollouts.post(f"{_ROLLOUT}/commands", response_model=RolloutStatus)
def steer_rollout(
    call: Call, id: str, body: RolloutCommand, page: Annotated[_Page, Query()]
) -> Response:
    """Have a rollout pause, resume, stop or go back.

    If no device server answers within ten seconds, the command stays stored for it.
    """
    call.client.fleet.steer(id, body.command, limit=0)
    return _status_response(call, id, page)


@rollouts.delete(_ROLLOUT, response_model=RolloutStatus)
def stop_rollout(call: Call, id: str, page: Annotated[_Page, Query()]) -> Response:
    """Stop a rollout; devices keep what they run."""
    call.client.fleet.steer(id, Command.STOP, limit=0)
    return _status_response(call, id, page)


@rollouts.get(f"{_ROLLOUT}/events", **media_type_arguments(EVENTS))
def follow_rollout(call: Call, id: str) -> Response:
    """Follow a rollout as server-sent events: those of a job, with a RolloutSummary as data."""
    fleet = call.client.fleet
    return stream_events(call, _rollout_events(fleet, fleet.status(id, limit=0).summary()))


def _status_response(
    call: Call, rollout_id: str, page: _Page, status: HTTPStatus = HTTPStatus.OK, **headers: str
) -> Response:
    """Answer with a rollout's status and one page of its devices, or stream all of them."""
    fleet = call.client.fleet
    if page.limit is not None:
        return as_json(fleet.status(rollout_id, after=page.after, limit=page.limit))
    head, device_progress = fleet.each_progress(rollout_id, after=page.after)
    members = (
        f"{json.dumps(name)}:{progress.model_dump_json()}" for name, progress in device_progress
    )
    return _stream_json_response(head, "progress", "{}", members, status, **headers)


def _stream_json_response(
    head: Model,
    field: str,
    brackets: str,
    members: Iterable[str],
    status: HTTPStatus = HTTPStatus.OK,
    **headers: str,
) -> Response:
    """Stream a JSON response of `head` plus one long `field`, without holding it in memory.

    `brackets` is "[]" for an array or "{}" for an object, and `members` are its items as JSON.
    """

    def pieces() -> Iterator[bytes]:
        # Reopen the object of `head` by dropping its closing brace.
        piece = f'{head.model_dump_json(exclude={field})[:-1]},"{field}":{brackets[0]}'
        for index, member in enumerate(members):
            piece += f",{member}" if index else member
            if len(piece) > _PIECE_BYTES:
                yield piece.encode()
                piece = ""
        yield f"{piece}{brackets[1]}}}\n".encode()

    # An answer that fits one piece is sent whole, and a failing store then gives a clear error.
    rest = pieces()
    first = next(rest)

    def whole() -> Iterator[bytes]:
        yield first
        yield from rest

    # Only the last piece ends with a newline.
    if first.endswith(b"\n"):
        return Response(first, status, headers, JSON)
    return ClosingStream(whole(), JSON, status, headers)


def _rollout_events(fleet: Fleet, last: RolloutSummary) -> Generator[bytes]:
    """Yield server-sent events: the summary `last`, each change of it, and the rollout's end."""
    yield event("status", last)
    while True:
        try:
            for status in fleet.watch(last.rollout_id, QUIET_SECONDS, limit=0):
                if status.summary() != last:
                    last = status.summary()
                    yield event("status", last)
        except NotFinished:
            yield b":\n\n"  # a comment, which keeps the stream open
        else:
            yield event("end", last)
            return
