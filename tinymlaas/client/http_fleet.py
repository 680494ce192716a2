"""`HttpFleet` does what `Fleet` does, by a farm's HTTP API."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from http import HTTPStatus
from typing import TYPE_CHECKING
from urllib.parse import quote, urlencode

from tinymlaas.client.errors import UnknownDevice, UnknownRollout
from tinymlaas.client.fleet import chosen_devices
from tinymlaas.client.http_events import follow
from tinymlaas.client.http_requests import Body, Errors, Requests, form
from tinymlaas.contract.fleet import (
    Command,
    DeviceList,
    DeviceStatus,
    Enrolment,
    RolloutList,
    RolloutOrder,
    RolloutPlan,
    RolloutStatus,
)
from tinymlaas.contract.report import Objective

if TYPE_CHECKING:
    from tinymlaas.client.fleet_images import ImageMaker
    from tinymlaas.client.orders import Source
from tinymlaas.contract.options import Samples

_OF_A_DEVICE: Errors = {HTTPStatus.NOT_FOUND: UnknownDevice}
_OF_A_ROLLOUT: Errors = {HTTPStatus.NOT_FOUND: UnknownRollout}
_MOST_LISTED = 200


class HttpFleet:
    """A tenant's devices and rollouts: `HttpClient.fleet`. Its methods are `Fleet`'s."""

    def __init__(self, requests: Requests, maker: ImageMaker, remarks: list[str]) -> None:
        """Send nothing yet; `remarks` gets lines that the user should read."""
        self._requests, self._maker, self.remarks = requests, maker, remarks

    def devices(self, to: Sequence[str] = ()) -> DeviceList:
        """See `Fleet.devices`."""
        answer = self._requests.call("GET", f"/v1/devices?{urlencode({'to': to}, doseq=True)}")
        return self._requests.parsed(answer, DeviceList)

    def device(self, name: str) -> DeviceStatus:
        """See `Fleet.device`."""
        answer = self._requests.call("GET", _device(name), errors=_OF_A_DEVICE)
        return self._requests.parsed(answer, DeviceStatus)

    def add(
        self, names: Sequence[str], labels: Mapping[str, str] | None = None, key: str | None = None
    ) -> Enrolment:
        """See `Fleet.add`."""
        body = _json(names=names, labels=dict(labels or {}), key=key)
        return self._requests.parsed(self._requests.call("POST", "/v1/devices", body), Enrolment)

    def label(self, names: Sequence[str], labels: Mapping[str, str]) -> None:
        """See `Fleet.label`."""
        for name in names:
            self._requests.call("PATCH", _device(name), _json(labels=dict(labels)))

    def remove(self, names: Sequence[str]) -> None:
        """See `Fleet.remove`; if one is unknown, none is removed."""
        for name in names:
            self.device(name)
        for name in dict.fromkeys(names):
            self._requests.call("DELETE", _device(name), errors=_OF_A_DEVICE)

    def start(
        self,
        model: Source,
        plan: RolloutPlan | None = None,
        *,
        compiler: str = "auto",
        objective: Objective | str = Objective.LATENCY,
        calibration: Samples | None = None,
        say: Callable[[str], None] = lambda _: None,
    ) -> RolloutOrder:
        """See `Fleet.start`."""
        plan = plan or RolloutPlan()
        arguments = {"compiler": compiler, "objective": objective, "calibration": calibration}
        made = self._maker.make(model, chosen_devices(self.devices(plan.to), plan), arguments, say)
        later = (each.version + 1 for each in self.rollouts(_MOST_LISTED).rollouts)
        version = max([int(time.time()), *(each for each in later if each < 1 << 32)])
        return self.start_images([self._maker.signed(each, version) for each in made], plan)

    def start_images(self, files: Sequence[bytes], plan: RolloutPlan | None = None) -> RolloutOrder:
        """See `Fleet.start_images`."""
        fields = {"plan": (plan or RolloutPlan()).model_dump_json()}
        body = form(fields, (("images", "image.tmi", data) for data in files))
        answer = self._requests.call("POST", "/v1/rollouts", body, repeatable=False)
        started = self._requests.parsed(answer, RolloutStatus).rollout_id
        answer = self._requests.call("GET", _rollout(started, "/order"), errors=_OF_A_ROLLOUT)
        return self._requests.parsed(answer, RolloutOrder)

    def status(self, rollout_id: str) -> RolloutStatus:
        """See `Fleet.status`."""
        answer = self._requests.call("GET", _rollout(rollout_id), errors=_OF_A_ROLLOUT)
        return self._requests.parsed(answer, RolloutStatus)

    def watch(self, rollout_id: str, timeout: float | None = None) -> Iterator[RolloutStatus]:
        """See `Fleet.watch`."""
        path, last = _rollout(rollout_id, "/events"), None
        unfinished = f"rollout {rollout_id} has not ended yet"
        for _ in follow(self._requests, path, _OF_A_ROLLOUT, timeout, unfinished):
            status = self.status(rollout_id)  # an event has only the summary
            if status.summary() != last:
                last = status.summary()
                yield status

    def rollouts(self, most: int = 50) -> RolloutList:
        """See `Fleet.rollouts`."""
        answer = self._requests.call("GET", f"/v1/rollouts?limit={min(most, _MOST_LISTED)}")
        return self._requests.parsed(answer, RolloutList)

    def steer(self, rollout_id: str, command: Command | str) -> RolloutStatus:
        """See `Fleet.steer`."""
        path, body = _rollout(rollout_id, "/commands"), _json(command=str(command))
        answer = self._requests.call("POST", path, body, errors=_OF_A_ROLLOUT)
        return self._requests.parsed(answer, RolloutStatus)


def _device(name: str) -> str:
    return f"/v1/devices/{quote(name, safe='', errors='replace')}"


def _rollout(rollout_id: str, part: str = "") -> str:
    return f"/v1/rollouts/{quote(rollout_id, safe='', errors='replace')}{part}"


def _json(**fields: object) -> Body:
    return Body("application/json", (json.dumps(fields).encode(),))
