"""`HttpFleet` manages devices and rollouts like `Fleet`, but through a farm's HTTP API."""

from __future__ import annotations

import contextlib
import json
import secrets
from collections.abc import Callable, Iterator, Mapping, Sequence
from http import HTTPStatus
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import quote, urlencode

from tinymlaas.client.fleet import firmware_file, fleet_keys
from tinymlaas.client.fleet.covered_journal import warn_of_covered_journal
from tinymlaas.client.fleet.fleet import (
    next_image_version,
    select_rollout_devices,
)
from tinymlaas.client.fleet.fleet_devices import SEED_BYTES
from tinymlaas.client.fleet.fleet_room import warn_of_uncompared_devices
from tinymlaas.client.fleet.rollout_images import (
    Modules,
    make_images,
    with_limits,
    with_linked_ids,
)
from tinymlaas.client.jobs.http.events import WatchTarget, follow
from tinymlaas.client.jobs.http.requests import Errors, RequestBody, Requests, multipart
from tinymlaas.contract.client_errors import UnknownDevice, UnknownRollout
from tinymlaas.contract.errors import Rejection, UsageError
from tinymlaas.contract.fleets.device_keys import FleetKeys
from tinymlaas.contract.fleets.device_report import ReportAnswer
from tinymlaas.contract.fleets.devices import (
    DeviceList,
    DeviceStatus,
    Enrolled,
    Enrolment,
    ImportedKeys,
)
from tinymlaas.contract.fleets.rollout_order import RolloutOrder, RolloutPlan
from tinymlaas.contract.fleets.rollout_status import Command, RolloutList, RolloutStatus
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.requests.options import SAMPLE_LIMITS, Options
from tinymlaas.module import image

if TYPE_CHECKING:
    from tinymlaas.client.jobs.fleet_images import ImageMaker
    from tinymlaas.client.orders.model_files import Source
from tinymlaas.contract.requests.options import Samples

_DEVICE_ERRORS: Errors = {HTTPStatus.NOT_FOUND: UnknownDevice}
_ROLLOUT_ERRORS: Errors = {HTTPStatus.NOT_FOUND: UnknownRollout}
_MAX_LISTED = 200
_MAX_PAGE_SIZE = 1000
_MAX_ANSWER_BYTES = 512 << 20  # enough for a list of all devices
_KEYS_AT_ONCE_BYTES = 7 << 20  # the API takes 8 MiB
_MAX_ROLLOUT_IMAGES = 32  # that the API takes for a rollout
_KEYS = "/v1/device-keys"


class HttpFleet:
    """Manages a tenant's devices and rollouts over HTTP, with the methods of `Fleet`."""

    def __init__(self, requests: Requests, maker: ImageMaker, remarks: list[str]) -> None:
        """Use `requests` to reach the farm; `remarks` collects notes for the user."""
        self._requests = requests
        self._maker = maker
        self.remarks = remarks

    def devices(
        self, to: Sequence[str] = (), *, after: str | None = None, limit: int | None = None
    ) -> DeviceList:
        """List the devices that meet the conditions `to`; see `Fleet.devices`."""
        path = "/v1/devices" + _to_query(to=to or None, after=after, limit=_clamp(limit))
        return self._requests.parse(
            self._requests.call("GET", path, limit=_MAX_ANSWER_BYTES), DeviceList
        )

    def device(self, name: str) -> DeviceStatus:
        """Return the status of one device; see `Fleet.device`."""
        answer = self._requests.call("GET", _device_url_path(name), errors=_DEVICE_ERRORS)
        return self._requests.parse(answer, DeviceStatus)

    def add(
        self,
        names: Sequence[str],
        labels: Mapping[str, str] | None = None,
        key: str | None = None,
        *,
        identity: str | None = None,
    ) -> Enrolment:
        """Enrol devices with DTLS keys; see `Fleet.add`. Existing keys are returned empty."""
        # With a seed, the repetition after a lost answer shows the keys that were made.
        seed = secrets.token_hex(SEED_BYTES)
        body = _json(names=names, labels=dict(labels or {}), key=key, identity=identity, seed=seed)
        answer = self._requests.call("POST", "/v1/devices", body)
        return self._requests.parse(answer, Enrolment)

    def import_keys(
        self, devices: Mapping[str, Enrolled], *, replace: bool = False
    ) -> ImportedKeys:
        """Import devices' factory keys; see `Fleet.import_keys`.

        More than 7 MiB are sent in parts, and only each part is atomic.
        """
        body = _json(
            devices={n: enrolment.model_dump() for n, enrolment in devices.items()}, replace=replace
        )
        if len(devices) == 1 or sum(map(len, body.pieces)) <= _KEYS_AT_ONCE_BYTES:
            answer = self._requests.call("PATCH", "/v1/devices", body)
            return self._requests.parse(answer, ImportedKeys)
        items = list(devices.items())
        half = len(devices) // 2
        parts = [
            self.import_keys(dict(batch), replace=replace) for batch in (items[:half], items[half:])
        ]
        # Add up the counts of both halves. Iterating over a model yields (field, value).
        return ImportedKeys(**{name: count + getattr(parts[1], name) for name, count in parts[0]})

    def label(self, names: Sequence[str], labels: Mapping[str, str]) -> None:
        """Set or remove labels of devices; see `Fleet.label`."""
        for name in names:
            self._requests.call("PATCH", _device_url_path(name), _json(labels=dict(labels)))

    def remove(self, names: Sequence[str]) -> None:
        """Delete devices; see `Fleet.remove`. If one is unknown, none is removed."""
        for name in names:
            self.device(name)
        for name in dict.fromkeys(names):
            self._requests.call("DELETE", _device_url_path(name), errors=_DEVICE_ERRORS)

    def start(
        self,
        model: Source,
        plan: RolloutPlan | None = None,
        *,
        compiler: str = "auto",
        objective: Objective | str = Objective.LATENCY,
        calibration: Samples | None = None,
        meaning: str | None = None,
        say: Callable[[str], None] = lambda _: None,
        sign_with: str | None = None,
        data: Samples | None = None,
        modules: Modules = (),
        **limits: Any,
    ) -> RolloutOrder:
        """Compile a model for the plan's devices, and roll it out; see `Fleet.start`."""
        plan = plan or RolloutPlan()
        base_options = Options(
            compiler=compiler, objective=objective, calibration=calibration, data=data
        )
        options = with_limits(base_options, limits, modules)
        target_devices = select_rollout_devices(self.devices(plan.to).devices, plan)
        # Choose the signing keys that these devices trust.
        lists = fleet_keys.stored_key_lists(self.keys())
        signers = fleet_keys.signers_for(target_devices, lists, sign_with, self.remarks)
        new_images = make_images(
            self._maker, model, target_devices, modules, plan, options, say, meaning
        )
        plan = self._maker.compare_with_running(self, new_images, target_devices, plan, options)
        warn_of_uncompared_devices(self, new_images, target_devices, plan)
        if len(signers) > 1 and (count := len(new_images) * len(signers)) > _MAX_ROLLOUT_IMAGES:
            raise UsageError(
                f"the {len(signers)} keys that devices may trust need {count} images, but a farm "
                f"takes {_MAX_ROLLOUT_IMAGES}. Choose fewer devices with --to, or one key with "
                "--sign-with FINGERPRINT"
            )
        # The new version number follows those of earlier rollouts and of the devices.
        used_versions = (rollout.version for rollout in self.rollouts(_MAX_LISTED).rollouts)
        return self._send(
            self._maker.sign(
                new_images, next_image_version(used_versions, target_devices), signers
            ),
            with_linked_ids(plan, modules),
        )

    def start_images(
        self,
        files: Sequence[bytes],
        plan: RolloutPlan | None = None,
        *,
        data: Samples | None = None,
        modules: Modules = (),
        **limits: Any,
    ) -> RolloutOrder:
        """Roll out module images that are already signed; see `Fleet.start_images`."""
        self._maker.check_keys(files, self.keys)
        plan = plan or RolloutPlan()
        options = with_limits(Options(data=data), limits, modules, SAMPLE_LIMITS)
        self._maker.check_weights(map(image.decode, files), modules, options)
        if data is not None:
            target_devices = select_rollout_devices(self.devices(plan.to).devices, plan)
            plan = self._maker.compare_with_running(
                self, map(image.decode, files), target_devices, plan, options
            )
        # The farm names what is wrong with the request, and a warning is no reason to fail.
        with contextlib.suppress(Rejection):
            matching = (device.facts for device in self.devices(plan.to).devices)
            warn_of_uncompared_devices(self, [*map(image.decode, files)], matching, plan)
        return self._send(files, with_linked_ids(plan, modules))

    def _send(self, files: Sequence[bytes], plan: RolloutPlan) -> RolloutOrder:
        parts = (("images", "image.tmi", data) for data in files)
        return self._post_rollout(multipart({"plan": plan.model_dump_json()}, parts))

    def start_firmware(
        self,
        file: bytes,
        plan: RolloutPlan | None = None,
        *,
        name: str = "firmware",
        version: str | None = None,
        as_is: bool = False,
    ) -> RolloutOrder:
        """Roll out a firmware file to the plan's devices; see `Fleet.start_firmware`."""
        fields = {"plan": (plan or RolloutPlan()).model_dump_json()}
        fields |= {} if version is None else {"firmware_version": version}
        fields |= {"firmware_as_is": "true"} if as_is else {}
        file = firmware_file.prepare(file, self.remarks, as_is=as_is)  # here, for its remarks
        order = self._post_rollout(multipart(fields, [("firmware", name, file)]))
        kinds = order.firmware.hardware if order.firmware else ()
        boards = [kind.rpartition(" ")[2] for kind in kinds]  # see `DeviceFacts.hardware`
        self.remarks.extend(warn_of_covered_journal(file, boards))
        return order

    def report(self, report: bytes) -> ReportAnswer:
        """Hand in a device's report, and return what it is to do; see `Fleet.report`."""
        answer = self._requests.call("POST", "/v1/device-reports", _json(report=report.hex()))
        return self._requests.parse(answer, ReportAnswer)

    def image(self, digest: str) -> bytes:
        """Download a rollout's signed image by its SHA-256; see `Fleet.image`."""
        path = f"/v1/device-images/{quote(digest, safe='', errors='replace')}"
        return self._requests.call("GET", path, errors=_ROLLOUT_ERRORS, limit=_MAX_ANSWER_BYTES)

    def keys(self) -> FleetKeys:
        """Group the devices by the signing keys that they trust; see `Fleet.keys`."""
        answer = self._requests.call("GET", _KEYS)
        return self._requests.parse(answer, FleetKeys)

    def trust(self, keys: Sequence[str] = (), *, former_root: Path | None = None) -> FleetKeys:
        """Make the devices trust exactly the signing `keys`; see `Fleet.trust`."""
        return fleet_keys.publish_key_list(self, keys, former_root)

    def add_key_list(self, data: bytes) -> FleetKeys:
        """Upload a signed list of keys for devices to trust; see `Fleet.add_key_list`."""
        answer = self._requests.call("POST", _KEYS, _json(list=data.hex()))
        return self._requests.parse(answer, FleetKeys)

    def status(
        self, rollout_id: str, *, after: str | None = None, limit: int | None = None
    ) -> RolloutStatus:
        """Return the state of a rollout and of its devices; see `Fleet.status`."""
        return self._status("GET", _route(rollout_id, _to_query(after=after, limit=_clamp(limit))))

    def order(self, rollout_id: str) -> RolloutOrder:
        """Return the plan and images that a rollout was started with; see `Fleet.order`."""
        answer = self._requests.call("GET", _route(rollout_id, "/order"), errors=_ROLLOUT_ERRORS)
        return self._requests.parse(answer, RolloutOrder)

    def watch(
        self, rollout_id: str, timeout: float | None = None, *, limit: int | None = None
    ) -> Iterator[RolloutStatus]:
        """Yield a rollout's status whenever it changes; see `Fleet.watch`."""
        rollout = WatchTarget(
            events=_route(rollout_id, "/events"),
            status=_route(rollout_id, _to_query(limit=0)),
            errors=_ROLLOUT_ERRORS,
            has_ended=lambda data: self._requests.parse(data, RolloutStatus).has_ended,
            provisional=True,  # its status does not show a command that is still to be carried out
        )
        unfinished = f"rollout {rollout_id} has not ended yet"
        last = None
        for _ in follow(self._requests, rollout, timeout, unfinished):
            status = self.status(rollout_id, limit=limit)  # an event has only the summary
            if status.summary() != last:
                last = status.summary()
                yield status

    def rollouts(self, most: int = 50, *, after: str | None = None) -> RolloutList:
        """List the tenant's rollouts, the newest first; see `Fleet.rollouts`."""
        path = "/v1/rollouts" + _to_query(limit=min(most, _MAX_LISTED), after=after)
        return self._requests.parse(self._requests.call("GET", path), RolloutList)

    def steer(
        self, rollout_id: str, command: Command | str, *, limit: int | None = None
    ) -> RolloutStatus:
        """Pause, resume, stop or roll back a rollout; see `Fleet.steer`."""
        path = _route(rollout_id, "/commands" + _to_query(limit=_clamp(limit)))
        return self._status("POST", path, _json(command=str(command)))

    def delete(self, rollout_id: str) -> RolloutOrder:
        """Delete a rollout that has ended; see `Fleet.delete`."""
        answer = self._requests.call("DELETE", _route(rollout_id, "/order"), errors=_ROLLOUT_ERRORS)
        return self._requests.parse(answer, RolloutOrder)

    def _post_rollout(self, body: RequestBody) -> RolloutOrder:
        path = "/v1/rollouts"
        answer = self._requests.call("POST", path, body, repeatable=False, limit=_MAX_ANSWER_BYTES)
        return self.order(self._requests.parse(answer, RolloutStatus).rollout_id)

    def _status(self, method: str, path: str, body: RequestBody | None = None) -> RolloutStatus:
        answer = self._requests.call(
            method, path, body, errors=_ROLLOUT_ERRORS, limit=_MAX_ANSWER_BYTES
        )
        return self._requests.parse(answer, RolloutStatus)


def _clamp(limit: int | None) -> int | None:
    return limit and min(limit, _MAX_PAGE_SIZE)


def _to_query(**values: object) -> str:
    parameters = {name: value for name, value in values.items() if value is not None}
    return f"?{urlencode(parameters, doseq=True, errors='replace')}" if parameters else ""


def _device_url_path(name: str) -> str:
    return f"/v1/devices/{quote(name, safe='', errors='replace')}"


def _route(rollout_id: str, part: str = "") -> str:
    return f"/v1/rollouts/{quote(rollout_id, safe='', errors='replace')}{part}"


def _json(**fields: object) -> RequestBody:
    return RequestBody("application/json", (json.dumps(fields).encode(),))
