"""The operations on jobs; each is a call of the Python client."""

from __future__ import annotations

import contextlib
import re
import time
from collections.abc import Callable, Iterator
from http import HTTPStatus
from typing import Annotated

from pydantic import Field

from tinymlaas.client import Client
from tinymlaas.client.errors import NoModule, NotFinished, Refused
from tinymlaas.client.trace_context import sound
from tinymlaas.contract.base import SECONDS, Model
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.errors import TinymlaasError, UnknownBoard, UsageError
from tinymlaas.contract.job_status import JobStatus
from tinymlaas.contract.messages import (
    CompileOrder,
    JobEnd,
    JobId,
    JobState,
)
from tinymlaas.contract.options_model import with_options
from tinymlaas.contract.queue_messages import MOST_LISTED, JobList
from tinymlaas.settings import KEYRING_VARIABLE
from tinymlaas.targets import catalog
from tinymlaas.targets.profile_files import is_profile
from tinymlaas.web.api.bodies import File
from tinymlaas.web.api.operation import (
    EVENTS,
    QUIET_SECONDS,
    Call,
    HttpError,
    Operation,
    as_json,
    event,
    stream,
)
from tinymlaas.web.status.http import HttpResponse
from tinymlaas.web.status.records import Download

_AGAIN_SECONDS = 1.0
_ZIP, _LINES, _BYTES = "application/zip", "application/jsonl", "application/octet-stream"


class NewJob(with_options(File)):  # type: ignore[misc]
    """An order; the fields are the arguments of the Python client's `submit`.

    Give `board`, a name, or `device`, a whole profile. Values may be written as on the command
    line: ``64k``, ``30m``, ``95%``.
    """

    model: File
    board: Annotated[str, Field(max_length=64)] | None = None
    device: DeviceProfile | None = None
    job_id: JobId | None = None


class _Waiting(Model):
    wait: Annotated[
        float, Field(ge=0, le=600, description="Seconds to wait for the job to finish."), SECONDS
    ] = 0


class _Listing(Model):
    limit: Annotated[
        int,
        Field(
            ge=1,
            le=MOST_LISTED,
            description="How many unfinished and how many finished jobs to list.",
        ),
    ] = 50


def submit_job(call: Call) -> HttpResponse:
    """Send a job.

    The answer is 202 once the job cannot be lost any more, or 200 if it ends within `wait`.
    The same order sent again with the same `job_id` is the same job; another order is 409.
    """
    order, trace = call.body, call.headers.get("traceparent", "")
    job = call.client.submit(
        model=order.model.given(),
        board=None if order.board is None else _board(order.board),
        device=order.device,
        job_id=order.job_id,
        traceparent=trace if sound(trace) else None,
        **order.job_options(File.given),
    )
    location = f"/v1/jobs/{job.id}"
    if call.query.wait:
        with contextlib.suppress(NotFinished):
            return as_json(job.result(call.query.wait), Location=location)
    if order.job_id is not None:
        call.client.check(job.id)
    accepted = JobStatus(job_id=job.id, tenant=call.client.tenant, status=JobState.QUEUED)
    return as_json(accepted, HTTPStatus.ACCEPTED, Location=location)


def _board(text: str) -> str:
    """Return the name of the board that the command line would take `text` for."""
    if is_profile(text):  # the catalogue would read that file on this machine
        raise UsageError("board must be a name: send your own profile as JSON in the field device")
    try:
        return catalog.get(text).name
    except UnknownBoard as error:
        raise UsageError(*error.reasons) from None


def list_jobs(call: Call) -> HttpResponse:
    """List your unfinished jobs, and those that ended last."""
    return as_json(call.client.jobs(call.query.limit))


def get_job(call: Call) -> HttpResponse:
    """Show how a job stands, or how it ended."""
    if call.query.wait:
        # A refusal may be of another request with this id; `status` knows.
        with contextlib.suppress(NotFinished, Refused):
            return as_json(call.client.result(call.path["id"], call.query.wait))
    return as_json(call.client.status(call.path["id"]))


def cancel_job(call: Call) -> HttpResponse:
    """Cancel a job; one that has ended stays as it is."""
    return as_json(call.client.cancel(call.path["id"]))


def follow_job(call: Call) -> HttpResponse:
    """Follow a job as server-sent events.

    Each change is an event `status`, the last one is `end`; their data is a JobStatus.
    After `error`, whose data is an ErrorReport, connect again.
    """
    return stream(_events(call.client, call.client.status(call.path["id"])))


def _events(client: Client, last: JobStatus) -> Iterator[bytes]:
    yield event("end" if last.final else "status", last)
    while not last.final:
        try:
            for status in client.watch(last.job_id, QUIET_SECONDS):
                if status != last:
                    last = status
                    yield event("end" if last.final else "status", last)
        except TinymlaasError as error:
            # The job outlasts a service that is away, and a refusal is of another request.
            if not error.retryable and not isinstance(error, Refused):
                raise
            yield b":\n\n"
            time.sleep(0 if isinstance(error, NotFinished) else _AGAIN_SECONDS)


def get_module(call: Call) -> HttpResponse:
    """Download a job's module."""
    return _download(call, call.records.module, _ZIP)


def get_provenance(call: Call) -> HttpResponse:
    """Download the module's signed provenance, which `tinymlaas verify` needs beside it."""
    return _download(call, call.records.provenance, _LINES)


def get_report(call: Call) -> HttpResponse:
    """Download a job's report, as `tinymlaas compile --report` writes it."""
    job = call.client.status(call.path["id"])
    record = call.records.end(job.tenant, job.job_id)
    found = call.records.report(record) if record else None
    if found is None:
        raise NoModule(f"job {job.job_id} is {job.status}: there is no report", *job.reasons)
    return found


def get_image(call: Call) -> HttpResponse:
    """Download the module's unsigned image for devices, by the digest in its provenance."""
    if not re.fullmatch(r"[0-9a-f]{64}", call.path["digest"]):
        raise UsageError("an image's digest has 64 digits of 0-9a-f")
    return _download(call, lambda end: call.records.image(end, call.path["digest"]), _BYTES)


def get_order(call: Call) -> HttpResponse:
    """Show what an ended job was asked to do."""
    order = call.client.order(call.path["id"])
    if order is None:
        raise HttpError(HTTPStatus.NOT_FOUND, f"there is no record of job {call.path['id']}")
    return as_json(order)


def get_keyring(call: Call) -> HttpResponse:
    """Download the farm's keyring, signed by its root: the keys whose modules are the farm's."""
    if call.keyring is None or not call.keyring.is_file():
        reason = f"the scheduler has no keyring: its operator must set {KEYRING_VARIABLE}"
        raise HttpError(HTTPStatus.NOT_FOUND, reason)
    return HttpResponse(HTTPStatus.OK, _LINES, call.keyring.read_bytes())


def _download(call: Call, read: Callable[[JobEnd], Download | None], kind: str) -> HttpResponse:
    job = call.client.status(call.path["id"])
    if job.status is not JobState.DONE:
        when = "" if job.final else " yet"
        raise NoModule(f"job {job.job_id} is {job.status}: there is no module{when}", *job.reasons)
    record = call.records.end(job.tenant, job.job_id)
    found = read(record.data) if record else None
    if found is None:
        reason = f"the module of job {job.job_id} is no longer in the store: send a new job"
        raise HttpError(HTTPStatus.NOT_FOUND, reason)
    headers = {"Content-Disposition": f'attachment; filename="{found.filename}"'}
    return HttpResponse(HTTPStatus.OK, kind, found.pieces, headers, found.length)


_OK = HTTPStatus.OK
OPERATIONS = (
    Operation(
        "POST",
        "/v1/jobs",
        submit_job,
        {_OK: JobStatus, HTTPStatus.ACCEPTED: JobStatus},
        _Waiting,
        NewJob,
    ),
    Operation("GET", "/v1/jobs", list_jobs, {_OK: JobList}, _Listing),
    Operation("GET", "/v1/jobs/{id}", get_job, {_OK: JobStatus}, _Waiting),
    Operation("DELETE", "/v1/jobs/{id}", cancel_job, {_OK: JobStatus}),
    Operation("GET", "/v1/jobs/{id}/events", follow_job, {_OK: EVENTS}),
    Operation("GET", "/v1/jobs/{id}/module", get_module, {_OK: _ZIP}),
    Operation("GET", "/v1/jobs/{id}/provenance", get_provenance, {_OK: _LINES}),
    Operation("GET", "/v1/jobs/{id}/report", get_report, {_OK: "text/html"}),
    Operation("GET", "/v1/jobs/{id}/images/{digest}", get_image, {_OK: _BYTES}),
    Operation("GET", "/v1/jobs/{id}/order", get_order, {_OK: CompileOrder}),
    Operation("GET", "/v1/keyring", get_keyring, {_OK: _LINES}),
)
