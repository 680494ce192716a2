"""Stands in for botocore and the way to the S3 server, below the product's `S3Store`.

botocore takes ten times as long for a request as all else here. The product's `StoreAttempts` sets
the timeouts and retries. S3 carries out a request that has reached it, whether or not its client
still waits.
"""

from __future__ import annotations

import itertools
import re
from functools import partial

from botocore.exceptions import ReadTimeoutError

from tests.support.s3_stand_in.client import DirectClient, Response
from tests.support.s3_stand_in.server import S3Error, S3Request
from tests.support.scheduler.simulation.schedule import Fault, Kind
from tests.support.scheduler.simulation.threads import current_process, current_thread, sleep
from tinymlaas.storage.attempts import StoreAttempts

BUCKET = "farm"
_READS = ("get_object", "head_object")
_WRITES = ("put_object", "delete_object")
_PACKET_BYTES = 1400
_DIGEST_IN_KEY = re.compile(r"(blobs/[0-9a-f]{64}|\.zip)$")
_NO_ANSWER = S3Error(0, "no answer")


class SimulatedClientFactory:
    """Has what `open_s3` needs of an `S3ClientFactory`."""

    def __init__(self, *_: object) -> None:
        self.attempts = StoreAttempts()
        self._client = SimulatedClient(self.attempts)

    def client(self) -> SimulatedClient:
        return self._client

    def credentials_for_child(self) -> None:
        return None


class SimulatedClient(DirectClient):
    """The S3 client of one process."""

    def __init__(self, attempts: StoreAttempts) -> None:
        self._process = current_process()
        self._world = self._process.world
        self._attempts = attempts
        self._damaged_keys: set[str] = set()
        super().__init__(self._world.s3, self._process.role)

    def exchange(self, request: S3Request) -> tuple[Response, int]:
        """Repeat a request as `storage.s3_timeouts` has botocore do."""
        world = self._world
        process = self._process
        is_only_slow = True
        for attempt in itertools.count(1):
            began = world.now
            is_only_slow = is_only_slow and world.has_only_slow_store(process.slot)
            response = self._send(request, self._attempts.answer_seconds(attempt))
            if response is _NO_ANSWER:
                process.lacks_store_answer = True
                self._attempts.on_no_answer(attempt, world.now - began)
            else:
                process.lacks_store_answer = False
                self._attempts.on_answer(world.now - began)
                if not isinstance(response, S3Error) or response.status < 500:
                    break
                self._attempts.on_doubt()
            if (pause := self._attempts.pause_after(attempt, world.rng.random())) is None:
                break
            sleep(pause)
        if response is not _NO_ANSWER:
            return response, attempt - 1
        if is_only_slow:
            world.fail(f"{process.name} gives up a store that answers")
        raise ReadTimeoutError(endpoint_url=self.meta.endpoint_url)

    def _send(self, request: S3Request, timeout: float) -> Response:
        """Make one attempt."""
        world = self._world
        thread = current_thread()
        faults = world.find_link_faults(self._process.slot, "store")
        responses: list[Response] = []
        began = world.utc()

        def receive(response: Response) -> None:
            if not responses:
                responses.append(response)
                thread.wake()

        def carry_out() -> None:
            response = self._answer(
                S3Request(self.user, request.operation, request.parameters, began)
            )
            if Kind.RESET in faults or (Kind.FLAKY in faults and world.rng.random() < 0.2):
                receive(_NO_ANSWER)
            elif Kind.SLOW in faults:
                world.after(faults[Kind.SLOW], partial(receive, response))
            elif Kind.NO_ANSWERS not in faults:
                receive(response)

        is_too_large = Kind.SMALL_ONLY in faults and len(request.get("Body", b"")) > _PACKET_BYTES
        if not (Kind.SILENT in faults or Kind.NO_REQUESTS in faults or is_too_large):
            delay = world.rng.uniform(0.005, 0.08)
            if Kind.LATE_WRITE in faults and request.operation in _WRITES:
                delay += world.rng.choice((0.0, faults[Kind.LATE_WRITE]))
            world.after(delay, carry_out)
        thread.pause(timeout)
        responses.append(_NO_ANSWER)
        return responses[0]

    def _answer(self, request: S3Request) -> Response:
        world = self._world
        for fault in world.find_faults(self._process.slot):
            if fault.link == "store" and (refusal := self._find_refusal(fault, request)):
                return refusal
        try:
            answer = self.server.handle(request)
        except S3Error as error:
            return error
        if request.operation in _WRITES:
            world.on_stored(request)
        elif "Body" in answer and _DIGEST_IN_KEY.search(request["Key"]):
            answer["Body"] = self._damage_at_times(request["Key"], answer["Body"])
        return answer

    def _damage_at_times(self, key: str, body: bytes) -> bytes:
        """Change a byte, once for each key: else the object itself would count as damaged."""
        if self._world.has_fault(self._process.slot, Kind.DAMAGE) and key not in self._damaged_keys:
            self._damaged_keys.add(key)
            return b"?" + body[1:]
        return body

    def _find_refusal(self, fault: Fault, request: S3Request) -> S3Error | None:
        is_in_folder = request.get("Key", "").startswith(fault.folder)
        if fault.kind is Kind.REFUSE and not fault.folder:
            return S3Error(403, "RequestTimeTooSkewed", "The clocks differ too much")
        if fault.kind is Kind.REFUSE and is_in_folder and request.operation in _WRITES:
            return self.server.make_denial("s3:PutObject")
        if fault.kind is Kind.UNREADABLE and is_in_folder and request.operation in _READS:
            # A refusal that names no action could also mean that the object is missing.
            return S3Error(403, "AccessDenied", "User is not authorized to perform: s3:GetObject")
        if fault.kind is Kind.FULL and len(request.get("Body", b"")) > _PACKET_BYTES:
            return S3Error(*self.server.dialect.full_answer or (507, "InsufficientStorage"))
        is_throttled = fault.kind is Kind.FLAKY and self._world.rng.random() < 0.2
        if is_throttled or fault.kind is Kind.OVERLOADED:
            return S3Error(503, "SlowDown", "Reduce your request rate")
        return None
