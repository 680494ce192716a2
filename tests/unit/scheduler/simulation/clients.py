"""The client of one job, which checks all that it hears. It reads only JSON and the bucket."""

from __future__ import annotations

import json
import math
from typing import TYPE_CHECKING, Any

from tests.unit.scheduler.simulation.compilers import CRASH
from tests.unit.scheduler.simulation.rabbitmq import NAMES, Connection
from tests.unit.scheduler.simulation.schedule import Job
from tests.unit.scheduler.world import request
from tinymlaas.broker.publisher import Message
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.job.client_messages import CancelRequested, JobName
from tinymlaas.storage import keys

if TYPE_CHECKING:
    from tests.unit.scheduler.simulation.faulty_world import FaultyWorld


class Client:
    """Sends, repeats and cancels a job. `ends` are the final events that it has heard, by id."""

    def __init__(self, world: FaultyWorld, job: Job) -> None:
        self.job = job
        self.ends: dict[str, dict[str, Any]] = {}
        self.is_waiting = False
        self.sent_at = math.inf
        self._world = world
        self._sendings = 0
        self._may_be_cancelled = False
        self._request = b""
        self._cancellation = b""
        self._cancelled_through: Connection | None = None
        self._overtaken_through: list[Connection] = []
        self._last_state = ""
        self._releases: set[str] = set()
        steps = (
            (job.at, self._send_anew),
            (job.cancel_at, self._cancel),
            (job.resend_at, self._resend),
        )
        self._steps = sorted((step for step in steps if step[0] is not None), key=lambda x: x[0])
        world.at(job.at, self._take_step)

    @property
    def is_finished(self) -> bool:
        return not self._steps and not self.is_waiting

    def _take_step(self) -> None:
        world = self._world
        _, step = self._steps[0]
        awaits_failure = step == self._resend and self.job.fails_once and self.is_waiting
        if awaits_failure or world.broker.has_alarm or not world.broker.majority:
            world.at(world.now + 1, self._take_step)
            return
        del self._steps[0]
        step()
        if self._steps:
            world.at(max(world.now + 0.01, self._steps[0][0]), self._take_step)

    def _send_anew(self) -> None:
        job = self.job
        model = job.model.encode()
        self._world.store.put(keys.tenant_blob(job.tenant, sha256(model)), model)
        event = request(job.tenant, job.job_id, job.model, compiler="cc", name=job.model)
        self._request = event.model_copy(update={"time": self._world.utc()}).to_json()
        self.is_waiting = True
        self.sent_at = self._world.now
        self._may_be_cancelled = False
        self._releases = self._world.list_releases()
        if self.ends and job.retry_delay:
            self._world.at(self._world.now + 0.01, self._cancel)
            self.sent_at += job.retry_delay
            self._world.at(self.sent_at, self._send)
        else:
            self._send()

    def _resend(self) -> None:
        """Try a failed job again. Repeat any other, as a client does that has got no confirm."""
        if self._last_state == "failed":
            self._send_anew()
        else:
            self._send()

    def _send(self) -> None:
        self._sendings += 1
        self._publish("compile", self._request)

    def _cancel(self) -> None:
        self._may_be_cancelled = True
        name = JobName(tenant=self.job.tenant, job_id=self.job.job_id)
        event = CancelRequested(id="cancel", source="test", time=self._world.utc(), data=name)
        self._cancellation = event.to_json()
        self._publish("cancel", self._cancellation)

    def _publish(self, verb: str, body: bytes) -> None:
        self._world.note(f"client: {verb} {self.job.job_id} ({self.job.model})")
        key = f"{verb}.{self.job.tenant}"
        self._world.broker.publish(Message(NAMES.requests, key, body, reply_to="reply.client"))

    def on_delivery(self, connection: Connection, body: bytes) -> None:
        """Note whether the cancellation of a retry reaches a scheduler before the retry does."""
        if not self.job.retry_delay:
            return
        if body == self._cancellation:
            self._cancelled_through = connection
        elif body == self._request and self._cancelled_through is not None:
            self._overtaken_through += [self._cancelled_through, connection]

    @property
    def _must_be_cancelled(self) -> bool:
        """A scheduler keeps such a cancellation only in memory, so a takeover may lose it."""
        connections = self._overtaken_through
        return bool(connections) and all(x.is_open and x.is_served for x in connections)

    def on_end(self, event: dict[str, Any]) -> bool:
        """Check a final event, and return whether it is news."""
        name = self.job.job_id
        end = event["data"]
        self._world.note(f"client: {name} is {end['state']}")
        if event["id"] in self.ends:
            assert end == self.ends[event["id"]]["data"], f"{name} has two results with one id"
            return False
        assert self._last_state != "done", f"{name} has another result after it was done"
        self.ends[event["id"]] = event
        self._last_state = end["state"]
        self.is_waiting = False
        assert len(self.ends) <= self._sendings, f"{name} has more results than sendings"
        assert self._is_justified(end), f"{name} is {end['state']} without cause: {end['reasons']}"
        is_cancelled = end["state"] == "cancelled"
        assert is_cancelled or not self._must_be_cancelled, f"{name} has lost its cancellation"
        self.check_stored_result()
        return True

    def _is_justified(self, end: dict[str, Any]) -> bool:
        match end["state"]:
            case "cancelled":
                return self._may_be_cancelled
            case "failed":
                return self.job.fails_once and CRASH in " ".join(end["reasons"])
            case "quarantined":  # the documented limit: two of its workers have fallen silent
                named = {name for name in self._world.silenced if f"{name} " in end["reasons"][0]}
                return len(named) >= 2
        return end["state"] == "done"

    def check_stored_result(self) -> None:
        """Check that a result that is done can be fetched, and is the right module."""
        if self._last_state != "done":
            return
        name = self.job.job_id
        store = self._world.store
        *_, event = self.ends.values()
        key = keys.job_result(self.job.tenant, name)
        assert store.head(key), f"{name} was done, and its record is gone"
        assert json.loads(store.get(key))["data"] == event["data"], f"{name} has another record"
        model, release = store.get(keys.Key(event["data"]["result"]["module"])).decode().split()
        assert model == self.job.model, f"{name} has the module of another model"
        is_outdated = release < min(self._releases)
        is_told = "pool-not-woken" in (event.get("notecodes") or "")
        assert is_told or not is_outdated, f"{name} has a module from before the upgrade"
