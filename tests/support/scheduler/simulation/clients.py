"""The client of one job, which checks all that it hears. It reads only JSON and the bucket."""

from __future__ import annotations

import base64
import json
import math
import re
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any

from pika.spec import BasicProperties

from tests.support.s3_stand_in.client import DirectClient
from tests.support.scheduler.simulation.compilers import CRASH, INTERRUPTED
from tests.support.scheduler.simulation.queues import AmqpMessage
from tests.support.scheduler.simulation.rabbitmq import NAMES
from tests.support.scheduler.simulation.s3 import BUCKET
from tests.support.scheduler.simulation.schedule import Job, Kind
from tinymlaas.contract.digest import sha256

if TYPE_CHECKING:
    from tests.support.scheduler.simulation.faulty_world import FaultyWorld

REPLY_QUEUE = "reply.clients"
FORGERY = b"forged"
_BOARD = "nucleo-l4r5zi"
_EXPIRATION_MILLISECONDS = "86400000"
_BUSY_PAUSE_SECONDS = 8.0
_PATIENCE_SECONDS = 3600
_REUSED = "reused"
_REPEATABLE = ("failed", "quarantined")

Event = dict[str, Any]


class Client:
    """Sends, repeats and cancels a job.

    Attributes:
        ends: The final results that it has heard, by their ids.
        is_waiting: Whether its present try has no result yet.
        sent_at: When the request of that try has reached the broker, or will.
        cancelled_at: When that try was cancelled.
        deadline_at: When that try's deadline passes, unless a takeover starts it again.
        refusals: How often the farm was too busy for it.
        awaits_state: Whether it has asked a calm farm for the job's state.
        record_ids: The ids of all results that were ever stored for the job.
    """

    def __init__(self, world: FaultyWorld, job: Job) -> None:
        self.job = job
        self.ends: dict[str, Event] = {}
        self.is_waiting = False
        self.sent_at = math.inf
        self.cancelled_at = math.inf
        self.deadline_at = math.inf
        self.refusals = 0
        self.awaits_state = False
        self.record_ids: set[str] = set()
        self._world = world
        self._bucket = world.s3.buckets[BUCKET]
        self._sendings = 0
        self._unanswered: set[str] = set()  # correlation ids that the reply queue has not had
        self._refusal_ids: set[str] = set()
        self._request = b""
        self._cancellation = b""
        self._cancellation_acked_at = math.inf
        self._first_end_at = math.inf
        self._last_state = ""
        self._stored_state = ""
        self._releases: set[str] = set()
        self._steps = [(job.at, self._send_anew)]
        for at, step in (
            (job.cancel_at, self._cancel),
            (job.resend_at, self._resend),
            (job.query_at, self._query),
            (job.forgery_at, self._forge_cancellation),
        ):
            if at is not None:
                self._steps.append((max(at, job.at), step))
        self._steps.sort(key=lambda step: step[0])
        world.at(job.at, self._take_step)

    @property
    def has_steps(self) -> bool:
        """Whether it has yet to send something."""
        return bool(self._steps)

    @property
    def is_finished(self) -> bool:
        return not self.has_steps and not self.is_waiting

    @property
    def may_fail(self) -> bool:
        job = self.job
        is_unsound = job.fails_once or job.kills_worker or job.interruptions
        return bool(is_unsound) or job.deadline is not None or self._is_too_long

    @property
    def _is_too_long(self) -> bool:
        """Whether the build may exceed its time limit, in which a frozen worker's time counts."""
        faults = self._world.schedule.faults
        frozen_seconds = sum(fault.seconds for fault in faults if fault.kind is Kind.FREEZE)
        return self.job.seconds + frozen_seconds + 1.5 > self._world.policy.build_seconds

    # What it sends

    def _take_step(self) -> None:
        world = self._world
        if not self._steps:
            return
        at, step = self._steps[0]
        is_open = self.is_waiting and (self.may_fail or world.now <= self.sent_at)
        must_wait = step == self._resend and is_open
        if at > world.now or must_wait or world.broker.has_alarm or not world.broker.majority:
            world.at(max(at, world.now + 1), self._take_step)
            return
        del self._steps[0]
        step()
        if self._steps:
            world.at(max(world.now + 0.01, self._steps[0][0]), self._take_step)

    def _send_anew(self) -> None:
        world = self._world
        job = self.job
        is_first_try = not self.ends
        delay = job.request_delay if is_first_try else job.retry_delay
        self._request = self._encode_request(job.deadline if is_first_try else None)
        self.is_waiting = True
        world.waiting[self] = None
        self.sent_at = world.now + delay
        self.cancelled_at = self._cancellation_acked_at = self.deadline_at = math.inf
        self._cancellation = b""
        if is_first_try and job.deadline is not None:
            self.deadline_at = (
                world.now if job.has_fixed_deadline else self.sent_at
            ) + job.deadline
        self._releases = world.list_releases()
        self._unanswered.clear()  # a client that tries again has heard the answer
        if delay:
            world.after(0.01, self._cancel)
        world.after(delay, self._send)

    def _resend(self) -> None:
        """Try a failed job again. Repeat any other, as a client does that has got no confirm."""
        if self._last_state in _REPEATABLE:
            self._send_anew()
        else:
            self._send()

    def _encode_request(self, deadline: float | None) -> bytes:
        job = self.job
        model = self._world.read_model(job.model)
        payload = {"digest": sha256(model)}
        if job.inline_bytes:
            payload["inline"] = base64.b64encode(model).decode()
        else:
            key = payload["reference"] = f"tenants/{job.tenant}/blobs/{sha256(model)}"
            DirectClient(self._world.s3).put_object(Bucket=BUCKET, Key=key, Body=model)
        order = {"tenant": job.tenant, "model": payload, "board": _BOARD, "compiler": "cc"}
        order |= {"name": job.model.replace("-", "_"), "priority": job.priority}
        event = {"type": "tinymlaas.compile.request.v1", "id": job.job_id, "data": order}
        if deadline is not None and job.has_fixed_deadline:
            order["deadline"] = (self._world.utc() + timedelta(seconds=deadline)).isoformat()
        elif deadline is not None:
            event["deadlineseconds"] = deadline
        return self._encode_event(event)

    def _encode_event(self, event: Event) -> bytes:
        envelope = {"specversion": "1.0", "source": "test", "time": self._world.utc().isoformat()}
        return json.dumps(envelope | event).encode()

    def _send(self) -> None:
        self._sendings += 1
        self._unanswered.add(self._correlation_id)
        self._world.admitted.add(self)
        self._publish("compile", self._request, self._correlation_id)

    def _cancel(self) -> None:
        self._steps = [step for step in self._steps if step[1] != self._send_anew]
        self.cancelled_at = min(self.cancelled_at, self._world.now)
        self._cancellation = self._encode_about_job("cancel")
        self._publish("cancel", self._cancellation, self._correlation_id)

    def _query(self) -> None:
        self.awaits_state = self._world.properties.is_calm
        self._publish("status", self._encode_about_job("query"), self._correlation_id)

    def _forge_cancellation(self) -> None:
        body = self._encode_about_job("cancel", event_id=FORGERY.decode())
        self._publish("cancel", body, self._correlation_id, sender="stranger")

    def _reuse_id(self) -> None:
        event = json.loads(self._request)
        event["data"]["name"] = _REUSED
        event["time"] = self._world.utc().isoformat()
        correlation_id = f"{self.job.tenant} {self.job.job_id} {_REUSED}"
        self._unanswered.add(correlation_id)
        self._publish("compile", json.dumps(event).encode(), correlation_id)

    def _encode_about_job(self, verb: str, event_id: str = "1") -> bytes:
        name = {"tenant": self.job.tenant, "job_id": self.job.job_id}
        return self._encode_event(
            {"type": f"tinymlaas.job.{verb}.v1", "id": event_id, "data": name}
        )

    @property
    def _correlation_id(self) -> str:
        return f"{self.job.tenant} {self.job.job_id} {self._sendings}"

    def _publish(self, verb: str, body: bytes, correlation_id: str, sender: str = "") -> None:
        job = self.job
        self._world.note(f"{sender or 'client'}: {verb} {job.tenant}/{job.job_id} ({job.model})")
        properties = BasicProperties(reply_to=REPLY_QUEUE, correlation_id=correlation_id)
        if job.expires and verb == "compile":
            properties.expiration = _EXPIRATION_MILLISECONDS
        encoded = b"".join(properties.encode())
        self._world.broker.host.publish(
            AmqpMessage(NAMES.requests, f"{verb}.{sender or job.tenant}", body, encoded)
        )

    # What it observes

    def on_acknowledged(self, message: AmqpMessage) -> None:
        """A request may leave the broker only once it is answered, or if a copy of it stays."""
        name = self.job.job_id
        if message.body == self._cancellation:
            self._cancellation_acked_at = min(self._cancellation_acked_at, self._world.now)
        elif not message.key.startswith("compile"):
            return
        elif message.properties.expiration is None:
            assert self.ends or self.refusals, f"{name} is acknowledged before it has ended"
            is_answered = message.properties.correlation_id not in self._unanswered
            assert is_answered, f"{name} is acknowledged, and its reply queue has no result"
            if not self.is_waiting:
                self._world.admitted.discard(self)

    def on_reply(self, event: Event, correlation_id: str) -> None:
        """Check a result in the reply queue."""
        self._unanswered.discard(correlation_id)
        if correlation_id.endswith(_REUSED):
            assert event["data"]["state"] == "rejected", f"the id {self.job.job_id} is used again"
        elif event.get("retryafter") is None:
            is_published = event["data"] == self.ends.get(event["id"], {}).get("data")
            assert is_published, f"{self.job.job_id} has a reply that was not published"

    def on_state(self, standing: Event) -> None:
        """Check a job's state in the reply queue."""
        is_admitted = self.is_waiting and self.sent_at < self._world.now - 1
        is_known = standing["state"] is not None or self._stored_state
        assert is_known or not (self.awaits_state and is_admitted), f"{self.job.job_id} is unknown"
        self.awaits_state = False
        # A request that its cancellation has overtaken becomes a job only once its record is read.
        is_job = is_admitted and (standing["state"] is not None or self.cancelled_at == math.inf)
        if is_job and (cause := self._world.properties.find_cause_of_waiting(self)):
            reasons = " ".join(standing.get("waits_for") or ())
            assert re.search(cause, reasons), f"{self.job.job_id} does not say why: {reasons!r}"

    def on_record_stored(self, record: Event | None) -> None:
        """Check a write to the job's record, or its deletion."""
        name = self.job.job_id
        assert record is not None, f"the record of {name} is deleted"
        is_replaceable = self._stored_state in ("", *_REPEATABLE)
        assert is_replaceable, f"the record of {name} is replaced after {self._stored_state}"
        assert record["id"] not in self.record_ids, f"a record of {name} is written again"
        self.record_ids.add(record["id"])
        self._stored_state = record["data"]["state"]

    def on_end(self, event: Event) -> bool:
        """Check a final event, and return whether it is news."""
        name = self.job.job_id
        end = event["data"]
        if event.get("retryafter") is not None:
            if event["id"] not in self._refusal_ids:  # any event may be repeated
                self._refusal_ids.add(event["id"])
                self._on_refusal(event)
            return False
        self._world.note(f"client: {self.job.tenant}/{name} is {end['state']}")
        if event["id"] in self.ends:
            assert end == self.ends[event["id"]]["data"], f"{name} has two results with one id"
            return False
        assert event["id"] in self.record_ids, f"{name} has a result that is not stored"
        is_open = self._last_state in ("", *_REPEATABLE)
        assert is_open, f"{name} has another result after it was {self._last_state}"
        ended_at = self._world.seconds_at(datetime.fromisoformat(event["time"]))
        is_justified = self._is_justified(end, ended_at)
        assert is_justified, f"{name} is {end['state']} without cause: {end['reasons']}"
        is_too_late = ended_at > self._cancellation_acked_at and not self.refusals
        is_refused = end["state"] in ("cancelled", "rejected")
        assert is_refused or not is_too_late, f"{name} has lost its cancellation"
        self.ends[event["id"]] = event
        self._first_end_at = min(self._first_end_at, self._world.now)
        assert len(self.ends) <= self._sendings, f"{name} has more results than sendings"
        self._last_state = end["state"]
        self._stop_waiting()
        self._steps = [step for step in self._steps if step[1] != self._send_anew]
        self.check_stored_result()
        if end["state"] == "done" and self.job.reuses_id:
            self._steps.append((self._world.now, self._reuse_id))
            self._world.after(1.0, self._take_step)
        return True

    def _stop_waiting(self) -> None:
        self.is_waiting = False
        self._world.waiting.pop(self, None)

    def _on_refusal(self, event: Event) -> None:
        """Send the job again after a pause, unless that is long or the job is no longer wanted.

        A refusal is judged by when its request reached the scheduler, with which its id ends. That
        scheduler may be cut off from the broker for long, while its successor does the job.
        """
        world = self._world
        world.note(f"client: {self.job.job_id} is refused")
        age = world.read_monotonic_clock() - float(event["id"].rpartition("-")[2])
        had_ended = self._first_end_at < world.now - age
        assert not had_ended, f"{self.job.job_id} is refused after it has ended"
        others = world.properties.list_recently_admitted(age) - {self}
        own = sum(other.job.tenant == self.job.tenant for other in others)
        is_full = own >= world.policy.waiting or len(others) >= world.policy.total
        is_over_quota = world.properties.has_used_quota(self.job.tenant, others)
        assert is_full or is_over_quota, f"{self.job.job_id} is refused although there is room"
        self.refusals += 1
        is_wanted = self.is_waiting and self.cancelled_at == math.inf
        if is_wanted and event["retryafter"] < _PATIENCE_SECONDS:
            self._steps.append((world.now + _BUSY_PAUSE_SECONDS, self._send_anew))
            self._steps.sort(key=lambda step: step[0])
            world.after(_BUSY_PAUSE_SECONDS, self._take_step)
        self._stop_waiting()

    def _is_justified(self, end: Event, ended_at: float) -> bool:
        job = self.job
        policy = self._world.policy
        reasons = " ".join(end["reasons"])
        is_served = policy.tenants is None or job.tenant in policy.tenants
        match end["state"]:
            case _ if not is_served:
                return end["state"] == "rejected"
            case "cancelled":
                return self.cancelled_at <= ended_at
            case "failed" if "its deadline passed" in reasons:
                return self.deadline_at <= ended_at + 0.001
            case "failed" if "took longer than" in reasons:
                return self._is_too_long
            case "failed" if INTERRUPTED in reasons:
                return self._world.properties.builds[job.model] > policy.retries
            case "failed":
                return job.fails_once and CRASH in reasons
            case "quarantined":  # the documented limit: two of its workers have fallen silent
                return sum(f"{name} " in reasons for name in self._world.silenced) >= 2
        return end["state"] == "done" and job.seconds < policy.build_seconds + 2

    def check_stored_result(self) -> None:
        """Check that a result that is done can be fetched, and is the right module."""
        if self._last_state != "done":
            return
        name = self.job.job_id
        *_, event = self.ends.values()
        record = self._bucket.get(f"jobs/{self.job.tenant}/{name}/result.json")
        assert record, f"{name} was done, and its record is gone"
        assert json.loads(record.body) == event, f"{name} has another record"
        path = event["data"]["result"]["module"]
        assert path.startswith(f"tenants/{self.job.tenant}/"), f"{name} names another's module"
        assert path in self._bucket, f"the module of {name} is missing"
        envelope = f"{path.rpartition('/')[0]}/provenance/{self._world.signer}.intoto.jsonl"
        assert envelope in self._bucket, f"the module of {name} has no signature"
        model, release = self._bucket[path].body.decode().split()
        assert model == self.job.model, f"{name} has the module of another model"
        assert release >= min(self._releases), f"{name} has a module from before the upgrade"
