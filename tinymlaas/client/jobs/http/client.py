"""`HttpClient` offers the job methods of `Client` over HTTP, with no extra dependencies."""

from __future__ import annotations

import contextlib
import functools
import json
import os
import uuid
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from http import HTTPStatus
from math import ceil
from pathlib import Path
from typing import TYPE_CHECKING, Unpack
from urllib.parse import urlencode

from tinymlaas.client.delivery.module_files import check_directory
from tinymlaas.client.delivery.written_modules import farm_overwrite_guard
from tinymlaas.client.jobs import module_download
from tinymlaas.client.jobs.access import checked_job_id
from tinymlaas.client.jobs.http.events import WatchTarget, follow
from tinymlaas.client.jobs.http.requests import Errors, RequestBody, Requests, multipart
from tinymlaas.client.jobs.job_client import PATIENCE_SECONDS, Job, JobClient
from tinymlaas.client.jobs.trace_context import current_traceparent, is_valid_traceparent
from tinymlaas.client.orders.compile_order import deadline_seconds, make_http_order, takes_options
from tinymlaas.client.orders.keywords import Keywords
from tinymlaas.client.orders.model_files import Source
from tinymlaas.contract.client_errors import NoModule, Refused, UnknownJob
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.errors import UsageError, VerificationError
from tinymlaas.contract.job.job_filter import When, parse_job_filter
from tinymlaas.contract.job.job_status import FetchedModule, JobStatus
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.job.queue_messages import MAX_LISTED, FarmCompilers, JobList
from tinymlaas.contract.job.usage import Usage
from tinymlaas.contract.python_interface import python_interface, with_cli_flags
from tinymlaas.contract.requests.options import Options, unalias
from tinymlaas.module.signing import dsse, known_farms
from tinymlaas.module.signing.keyring import MAX_KEYRING_BYTES
from tinymlaas.module.signing.trust import MAX_KEY_BYTES, Trust, default_trust
from tinymlaas.module.stored_zip import MAX_ARCHIVE_BYTES
from tinymlaas.storage import keys
from tinymlaas.storage.port import ObjectNotFound, verify_read_bytes
from tinymlaas.system.inputs import read_input
from tinymlaas.system.settings import API_URL_VARIABLE, KEYRING_VARIABLE, from_environment

if TYPE_CHECKING:
    from tinymlaas.client.jobs.http.fleet import HttpFleet
    from tinymlaas.client.jobs.http.pins import HttpPins
    from tinymlaas.client.jobs.http.webhooks import HttpWebhooks

_JOB_ERRORS: Errors = {HTTPStatus.NOT_FOUND: UnknownJob, HTTPStatus.CONFLICT: NoModule}
_FILE_ERRORS: Errors = {HTTPStatus.NOT_FOUND: ObjectNotFound, HTTPStatus.CONFLICT: NoModule}
_MAX_DEADLINE_SECONDS = 999_999  # the longest duration that the API takes
# The API takes all other fields of an order as they are.
_NOT_PLAIN_FIELDS = {
    *("model", "calibration", "data", "student", "index"),
    *("tenant", "deadline", "reply"),
}


class HttpClient(JobClient):
    """Submits and follows a tenant's compile jobs over HTTP, like `Client`. Thread-safe.

    Each method may raise `FarmUnavailable` (`error.retryable`), and `UsageError` for a wrong token.
    """

    def __init__(
        self,
        url: str | None = None,
        token: str | Path | Callable[[], str] | None = None,
        *,
        patience: float = PATIENCE_SECONDS,
    ) -> None:
        """Use the farm at `url` with `token`; by default those that the environment names.

        To have a token renewed, give the `Path` of its file, or a function that returns one.
        A farm that has answered once may be away for `patience` seconds. Nothing is sent yet.

        Raises:
            UsageError: one of them is missing or malformed.
        """
        url = os.environ.get(API_URL_VARIABLE) if url is None else url
        if url is None:
            raise UsageError(f"no farm: give its URL, or set {API_URL_VARIABLE}")
        self._requests = Requests(url, token, patience)
        self._remarks: list[str] = []
        self._tenant: str | None = None

    def close(self) -> None:
        """Do nothing, because the HTTP client keeps no connection open. Jobs keep running."""

    @property
    def url(self) -> str:
        """The base URL of the farm's HTTP API."""
        return self._requests.url

    @property
    def tenant(self) -> str:
        """The name of the tenant that the API token belongs to."""
        if self._tenant is None:
            answer = self._requests.call("GET", "/v1/token", errors=_FILE_ERRORS)
            self._tenant = self._requests.parse(answer, JobList).tenant  # a grant has it too
        return self._tenant

    @property
    def remarks(self) -> tuple[str, ...]:
        """Notes and warnings for the user, collected from all calls of this client."""
        return tuple(dict.fromkeys(self._remarks))

    @property
    def fleet(self) -> HttpFleet:
        """The interface for managing the tenant's devices and rollouts."""
        from tinymlaas.client.jobs.fleet_images import ImageMaker
        from tinymlaas.client.jobs.http.fleet import HttpFleet

        maker = ImageMaker(
            with_cli_flags(self.submit), self._module_reader, self.trust, self._remarks
        )
        return HttpFleet(self._requests, maker, self._remarks)

    @property
    def webhooks(self) -> HttpWebhooks:
        """The interface for managing the tenant's webhooks."""
        from tinymlaas.client.jobs.http.webhooks import HttpWebhooks

        return HttpWebhooks(self._requests)

    @property
    def pins(self) -> HttpPins:
        """The interface for keeping the tenant's modules in the store."""
        from tinymlaas.client.jobs.http.pins import HttpPins

        return HttpPins(self._requests)

    @python_interface
    @takes_options
    def submit(
        self,
        model: Source,
        board: str | None = None,
        *,
        job_id: str | None = None,
        traceparent: str | None = None,
        device: DeviceProfile | None = None,
        **keywords: Unpack[Keywords],
    ) -> Job:
        """Submit a model to be compiled; see `Client.submit`.

        Raises `Refused` at once if `job_id` belongs to another order.
        """
        return self.send(model, Options(board, device, **unalias(keywords)), job_id, traceparent)[0]

    def send(
        self,
        model: Source,
        wish: Options,
        job_id: str | None = None,
        traceparent: str | None = None,
    ) -> tuple[Job, CompileOrder]:
        """Submit a compile job as `submit` does, and also return the order that was sent."""
        if traceparent is not None and not is_valid_traceparent(traceparent):
            raise UsageError("traceparent must be W3C trace context: 00-<32>-<16>-<2> of 0-9a-f")
        # The client chooses the id, so that a repeated request does not make a second job.
        job_id = uuid.uuid4().hex if job_id is None else checked_job_id(job_id)
        order, contents = make_http_order(model, wish)
        seconds = deadline_seconds(wish)
        if not self._requests.has_answered:
            # Test the token with a small request: a refusal during an upload looks like a broken
            # pipe.
            self._keyring()
        trace = traceparent or current_traceparent()
        answer = self._requests.call(
            "POST",
            "/v1/jobs",
            _encode(order, contents, job_id, seconds),
            errors={HTTPStatus.CONFLICT: Refused},
            headers={"traceparent": trace} if trace else None,
        )
        self._tenant = self._requests.parse(answer, JobStatus).tenant
        return Job(job_id, self), order

    def check(self, job_id: str) -> None:
        """Do nothing, because over HTTP `submit` returns only when the farm has checked the job."""

    def status(self, job_id: str) -> JobStatus:
        """Return a compile job's current status; see `Client.status`."""
        answer = self._requests.call("GET", _route(job_id), errors=_JOB_ERRORS)
        return self._requests.parse(answer, JobStatus)

    def watch(self, job_id: str, timeout: float | None = None) -> Iterator[JobStatus]:
        """Yield a compile job's status whenever it changes; see `Client.watch`."""
        job = WatchTarget(
            events=_route(job_id, "/events"),
            status=_route(job_id),
            errors={**_JOB_ERRORS, HTTPStatus.CONFLICT: Refused},
            has_ended=lambda data: self._requests.parse(data, JobStatus).final,
        )
        unfinished = f"job {job_id} has not ended yet; it keeps running"
        last = None
        for data in follow(self._requests, job, timeout, unfinished):
            status = self._requests.parse(data, JobStatus)
            if status != last:
                yield status
            last = status

    def result(self, job_id: str, timeout: float | None = None) -> JobStatus:
        """Wait for a compile job to end, and return its final status; see `Client.result`."""
        *_, last = self.watch(job_id, timeout)
        return last

    def cancel(self, job_id: str) -> JobStatus:
        """Cancel a compile job; see `Client.cancel`."""
        answer = self._requests.call("DELETE", _route(job_id), errors=_JOB_ERRORS)
        return self._requests.parse(answer, JobStatus)

    def jobs(
        self,
        most: int = 50,
        *,
        state: Iterable[str] | str = (),
        board: str | None = None,
        labels: Mapping[str, str] | Sequence[str] | str | None = None,
        since: When | None = None,
        until: When | None = None,
        search: str | None = None,
        cursor: str | None = None,
    ) -> JobList:
        """List the tenant's compile jobs; see `Client.jobs`."""
        job_filter = parse_job_filter(datetime.now(UTC), state, board, labels, since, until, search)
        fields = {
            "limit": max(1, min(most, MAX_LISTED)),
            "state": job_filter.states,
            "board": job_filter.board,
            "label": [f"{name}={value}" for name, value in job_filter.labels.items()],
            "since": job_filter.since and job_filter.since.isoformat(),
            "until": job_filter.until and job_filter.until.isoformat(),
            "search": job_filter.search,
            "cursor": cursor,
        }
        query = urlencode({name: value for name, value in fields.items() if value}, doseq=True)
        job_list = self._requests.parse(self._requests.call("GET", f"/v1/jobs?{query}"), JobList)
        # The route refuses a limit of 0, but only its answer names the token's tenant.
        return job_list if most > 0 else JobList(tenant=job_list.tenant)

    def usage(self) -> Usage:
        """Return the tenant's monthly use of the farm and its limits; see `Client.usage`."""
        return self._requests.parse(self._requests.call("GET", "/v1/usage"), Usage)

    def compilers(self) -> FarmCompilers:
        """Return the farm's compilers, each with its pool and the number of its workers."""
        return self._requests.parse(self._requests.call("GET", "/v1/compilers"), FarmCompilers)

    def order(self, job_id: str) -> CompileOrder | None:
        """Return the model, board and options of a job; see `Client.order`."""
        try:
            answer = self._requests.call("GET", _route(job_id, "/order"), errors=_FILE_ERRORS)
        except ObjectNotFound:
            return None
        return self._requests.parse(answer, CompileOrder)

    def log(self, job_id: str) -> str | None:
        """Return the log of a job's failed or running build; see `Client.log`."""
        try:
            data = self._requests.call("GET", _route(job_id, "/log"), errors=_FILE_ERRORS)
        except ObjectNotFound:
            self.status(job_id)  # raises if it is the job that is missing
            return None
        return data.decode(errors="replace")

    def report(self, job_id: str, *, with_data: bool = False) -> bytes:
        """Return a finished job's report, a page of HTML; `with_data`, it shows some samples."""
        query = "?with_data=true" if with_data else ""
        return self._requests.call("GET", _route(job_id, "/report") + query, errors=_JOB_ERRORS)

    def fetch(
        self, job_id: str, directory: Path | str, key: Path | bytes | None = None
    ) -> FetchedModule:
        """Download and verify a job's module; see `Client.fetch`.

        Without a `key`, the keys that `trust` returns are used.
        """
        check_directory(Path(directory))
        status = self.status(job_id)
        if key is None:
            trust = self.trust()
        else:
            pem = key if isinstance(key, bytes) else read_input(key, "public key", MAX_KEY_BYTES)
            trust = module_download.trust_single_key(pem, status)
        order = self.order(job_id)
        module = self.module(status, trust, order)
        path = Path(directory, module.filename)
        output = None if order is None else farm_overwrite_guard(path, order)
        download, remarks = module_download.write(module, status, path, output)
        self._remarks += remarks
        return download

    def module(
        self, job: JobStatus, trust: Trust, order: CompileOrder | None
    ) -> module_download.Module:
        """Return a finished job's module, verified; see `module_download.load`."""
        read = self._module_reader(job, trust)
        return module_download.with_image(module_download.load(read, job, trust, order), read, job)

    def trust(self) -> Trust:
        """Return the keys that are trusted to sign modules from this farm.

        They come from the keyring that TINYMLAAS_KEYRING names, or else from the farm's own
        keyring, whose root key is pinned at the first contact.

        Raises:
            VerificationError: the farm's keyring is not sound, is older than one seen before, or
                has another root now.
        """
        settings = from_environment()
        if settings.keyring is not None:
            trust = default_trust(settings)
        elif (keyring := self._keyring()) is not None:
            trust = known_farms.trust_on_first_use(settings, self.url, keyring)
            if trust.remarks and self._requests.in_the_clear:
                self._remarks.append(
                    f"{self.url} has no TLS: others can read your token and models"
                )
        else:
            raise VerificationError(
                f"{self.url} serves no keyring. If it is a farm with its HTTP API on, get the "
                f"keyring from its operator, and name the file in {KEYRING_VARIABLE}"
            )
        self._remarks += trust.remarks
        return trust

    def _keyring(self) -> bytes | None:
        with contextlib.suppress(ObjectNotFound):
            return self._requests.call(
                "GET", "/v1/keyring", errors=_FILE_ERRORS, limit=MAX_KEYRING_BYTES
            )
        return None

    def _module_reader(self, job: JobStatus, trust: Trust) -> module_download.Read:
        """Return a function that downloads the parts of a job's module by their store keys."""
        signers = {entry.key.fingerprint: entry.key for entry in trust.trusted}

        @functools.cache
        def download(part: str) -> bytes:
            path = _route(job.job_id, part)
            return self._requests.call("GET", path, errors=_FILE_ERRORS, limit=MAX_ARCHIVE_BYTES)

        def read(key: keys.Key) -> bytes:
            # A provenance file is named after its signer's fingerprint. Any other key is that of an
            # image (.tmi) or of the module's archive.
            stem, _, kind = key.path.rpartition("/")[2].partition(".")
            if stem not in signers:
                return verify_read_bytes(
                    key, download(f"/images/{stem}" if kind == "tmi" else "/module")
                )
            if signed := dsse.signed_by(download("/provenance"), [signers[stem]]):
                return dsse.join_envelopes(signed)
            error = ObjectNotFound(
                f"key {stem[:16]}… has not signed the module. Give a key that has signed it"
            )
            error.hints = ()  # a new job would not add this key's signature
            raise error

        return read


def _route(job_id: str, part: str = "") -> str:
    return f"/v1/jobs/{checked_job_id(job_id)}{part}"


def _encode(
    order: CompileOrder, contents: list[bytes], job_id: str, seconds: float | None
) -> RequestBody:
    """Encode a compile order as the multipart form of the HTTP API.

    `contents` are the bytes of its files. `seconds` is the time until its deadline, if that was
    given as a duration.
    """
    values = order.model_dump(mode="json", exclude=_NOT_PLAIN_FIELDS) | {"job_id": job_id}
    names = ["model"]
    if order.calibration is not None:
        values["activations"] = order.calibration.activations.value
        values["quantised_only"] = order.calibration.only
        names.append("calibration")
    if order.data is not None:
        names.append("data")
    if order.student is not None:
        names.append("student")
    if order.index is not None:
        names.append("index")
    if seconds is not None and seconds < _MAX_DEADLINE_SECONDS:  # counted by the farm's clock
        values["deadline"] = f"{ceil(seconds)}s"
    elif order.deadline is not None:
        values["deadline"] = order.deadline.isoformat()
    fields = {
        name: value if isinstance(value, str) else json.dumps(value)
        for name, value in values.items()
        if value is not None
    }
    return multipart(
        fields, zip(names, (p.filename for p in order.payloads()), contents, strict=True)
    )
