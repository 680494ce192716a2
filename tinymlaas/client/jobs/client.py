"""`Client` sends jobs to a farm, follows them and downloads their modules."""

from __future__ import annotations

import contextlib
import time
import uuid
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Unpack

from tinymlaas.client.jobs import job_replay, module_download
from tinymlaas.client.jobs.access import SOURCE, Farm, JobAccess
from tinymlaas.client.jobs.events import EventKey, is_refusal
from tinymlaas.client.jobs.job_client import PATIENCE_SECONDS, Job, JobClient
from tinymlaas.client.jobs.job_watch import JobWatcher
from tinymlaas.client.jobs.trace_context import current_traceparent, is_valid_traceparent
from tinymlaas.client.orders.compile_order import deadline_seconds, takes_options
from tinymlaas.client.orders.keywords import Keywords
from tinymlaas.client.orders.model_files import Source
from tinymlaas.contract.client_errors import NoScheduler, NotFinished, Refused
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.job.client_messages import (
    CancelRequested,
    CandidateStanding,
    CompileRequested,
    JobEnded,
    JobName,
)
from tinymlaas.contract.job.job_filter import JobFilter, When, parse_job_filter
from tinymlaas.contract.job.job_status import FetchedModule, JobStatus
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.job.queue_messages import (
    MAX_LISTED,
    FarmView,
    JobList,
    QueueAsked,
    QueueOverview,
    QueueQuestion,
    QueueReport,
    QueueStatusReply,
)
from tinymlaas.contract.job.usage import Usage
from tinymlaas.contract.progress import Progress, Silent
from tinymlaas.contract.python_interface import python_interface, with_cli_flags
from tinymlaas.contract.requests.options import Options, unalias
from tinymlaas.contract.results.report import name_of
from tinymlaas.module.signing.trust import MAX_KEY_BYTES
from tinymlaas.sandbox.configuration import require_job_runner
from tinymlaas.storage import keys
from tinymlaas.storage.port import ObjectNotFound
from tinymlaas.system.inputs import read_input
from tinymlaas.system.settings import FarmSettings, Settings, farm_from_environment, valid_tenant
from tinymlaas.system.settings import from_environment as own_settings

if TYPE_CHECKING:
    from tinymlaas.client.fleet.fleet import Fleet
    from tinymlaas.client.jobs.pins import Pins

_ANSWER_SECONDS = 5.0
# How long `result` waits for the final event of a job before it begins to poll.
_QUICK_END_SECONDS = 0.5


class Client(JobClient):
    """Submits and follows one tenant's compile jobs on a farm. Thread-safe; reconnects by itself.

    Every method may raise `BrokerUnavailable` or `StoreUnavailable` (`error.retryable`) if RabbitMQ
    or the object store do not answer within `patience` seconds, and `BrokerError` or `StoreError`
    if they refuse a request. Use the client as a context manager, or `close` it.
    """

    def __init__(
        self,
        settings: FarmSettings | None = None,
        *,
        tenant: str | None = None,
        patience: float = PATIENCE_SECONDS,
    ) -> None:
        """Use the farm of `settings` (default: the environment's), as `tenant` if given.

        Nothing is connected yet.

        Raises:
            UsageError: variables are missing or malformed; all are named.
            BrokerError: the broker's URL is malformed.
        """
        from tinymlaas.client.jobs.farms.remote import RemoteFarm

        farm_settings = settings or farm_from_environment()
        if tenant is not None:
            farm_settings = replace(farm_settings, tenant=valid_tenant(tenant, "--tenant"))
        self._attach_farm(RemoteFarm(farm_settings, patience))

    @classmethod
    def local(cls, settings: Settings | None = None, *, progress: Progress | None = None) -> Client:
        """Return a client that compiles inside this process and needs no services.

        It uses the store, keys and compilers of `settings` (default: the environment's). Closing
        the client ends its jobs, whose models it keeps in memory until then. `progress` receives
        the build stages of each candidate.

        Raises:
            UsageError: a variable is malformed.
            StoreError: the store cannot be used.
        """
        require_job_runner()
        from tinymlaas.client.jobs.farms.local import LocalFarm

        return cls.on(LocalFarm(settings or own_settings(), progress or Silent()))

    @classmethod
    def on(cls, farm: Farm, *, promising: bool = False) -> Client:
        """Return a client that uses the connections of `farm`; closing the client closes them.

        With `promising`, the latest request that has passed `check` is sure to get a job record.
        """
        client = cls.__new__(cls)
        client._attach_farm(farm)
        client._access.promising = promising
        return client

    def _attach_farm(self, farm: Farm) -> None:
        self._farm = farm
        self._access = JobAccess(farm)

    def __exit__(self, kind: type[BaseException] | None = None, *_: object) -> None:
        # After Ctrl-C or SystemExit, which are not an `Exception`, closing does not wait.
        self._access.connection.close(wait=kind is None or issubclass(kind, Exception))

    def close(self) -> None:
        """Close the client's connections. Jobs on a remote farm keep running."""
        self._access.connection.close(wait=True)

    @property
    def tenant(self) -> str:
        """The name of the tenant whose jobs this client submits and reads."""
        return self._farm.tenant

    @property
    def remarks(self) -> tuple[str, ...]:
        """Notes and warnings for the user, collected from all calls of this client."""
        return tuple(dict.fromkeys(self._farm.remarks))

    @property
    def fleet(self) -> Fleet:
        """The interface for managing the tenant's devices and rollouts."""
        from tinymlaas.client.fleet.fleet import Fleet
        from tinymlaas.client.jobs.fleet_images import ImageMaker
        from tinymlaas.storage.fleet_store import FleetStore

        farm = self._farm
        maker = ImageMaker(
            with_cli_flags(self.submit), lambda *_: farm.read, farm.trust, farm.remarks
        )
        store = FleetStore(farm.store, self.tenant, farm.wake_device_server)
        return Fleet(store, maker, farm.remarks)

    @property
    def pins(self) -> Pins:
        """The interface for keeping the tenant's modules in the store."""
        from tinymlaas.client.jobs.pins import Pins

        return Pins(self._farm, self.status)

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
        """Submit `model`, a file or its bytes, to be compiled for `board`.

        The call returns once RabbitMQ has the request. The `keywords` are the fields of `Options`.
        Submitting the same order under the same `job_id` gives the same job, which runs again if it
        has failed.

        `traceparent` is the W3C trace context. By default it is that of the caller's OpenTelemetry
        span, or a new one. A deadline such as ``"30m"`` counts from when the scheduler reads the
        request, and restarts when another scheduler takes over.

        Raises:
            UsageError: an argument is malformed; the message says which.
        """
        if traceparent is not None and not is_valid_traceparent(traceparent):
            raise UsageError("traceparent must be W3C trace context: 00-<32>-<16>-<2> of 0-9a-f")
        options = Options(board, device, **unalias(keywords))
        order = self._farm.make_order(model, options)
        return self._send(order, job_id, traceparent, deadline_seconds(options))

    def check(self, job_id: str) -> None:
        """Check that the scheduler accepts the job that this client has submitted with this id.

        An id belongs to the first order that was sent with it; `watch`, `result` and `fetch` of a
        later one are refused. If no scheduler answers soon, the request waits for one.

        Raises:
            Refused: the id belongs to another order.
            FarmBusy: a limit is reached for now; submit it again later.
        """
        self._access.check_accepted(self._access.job_key(job_id))

    def _send(
        self,
        order: CompileOrder,
        job_id: str | None = None,
        traceparent: str | None = None,
        seconds: float | None = None,
    ) -> Job:
        # `seconds` is the job's deadline. Without a `job_id`, a random one is made.
        # A job's key is the pair of its tenant and its id.
        key = self._access.job_key(uuid.uuid4().hex if job_id is None else job_id)
        self._access.connection.forget_refusal(key)
        event = CompileRequested(
            id=key[1],
            source=SOURCE,
            time=datetime.now(UTC),
            traceparent=traceparent or current_traceparent(),
            deadlineseconds=seconds,
            data=order,
        )
        self._access.submit(key, event, new=job_id is None)
        return Job(key[1], self)

    def status(self, job_id: str, timeout: float = _ANSWER_SECONDS) -> JobStatus:
        """Return a compile job's current status, including what a waiting job is waiting for.

        Raises:
            UnknownJob: there is no such job of this tenant.
            NoScheduler: the job has not ended, and no scheduler answers within `timeout` seconds.
        """
        return self._access.status(self._access.job_key(job_id), timeout)

    def watch(self, job_id: str, timeout: float | None = None) -> Iterator[JobStatus]:
        """Yield a compile job's status now and whenever it changes, until the job has ended.

        Raises:
            UnknownJob: there is no such job of this tenant.
            Refused: the request, sent by this client, was not taken as a job.
            FarmBusy: the request was refused for now; submit it again later.
            NoScheduler: the job has no record, and no scheduler answers.
            NotFinished: `timeout` seconds have passed.
        """
        accepted = self._access.has_sent(self._access.job_key(job_id))
        return JobWatcher(self._access, self._access.job_key(job_id), accepted, timeout).statuses()

    def result(self, job_id: str, timeout: float | None = None) -> JobStatus:
        """Wait for a compile job to end, and return its final status. Raises as `watch` does."""
        key = self._access.job_key(job_id)
        start_time = time.monotonic()
        if self._access.has_sent(key):  # the sender gets the final event without asking for it
            quick_wait_seconds = (
                _QUICK_END_SECONDS if timeout is None else min(_QUICK_END_SECONDS, timeout)
            )
            end = self._wait_for_end(key, quick_wait_seconds)
            if end is not None:
                return self._access.to_status(end)
        seconds_left = None if timeout is None else timeout - (time.monotonic() - start_time)
        for status in self.watch(job_id, seconds_left):
            if status.final:
                return status
        raise NotFinished(
            f"job {job_id} has not ended. 'tinymlaas watch' follows it further"
        )  # pragma: no cover - `watch` ends final

    def _wait_for_end(self, key: EventKey, seconds: float) -> JobEnded | None:
        """Wait up to `seconds` for a job's final event; None leaves the decision to `watch`."""
        with self._access.connection.open_job_inbox(key, events=False) as inbox:
            end = self._access.connection.end_of(key)
            deadline = time.monotonic() + seconds
            while end is None and (received := inbox.get(deadline - time.monotonic())) is not None:
                end = received.event if isinstance(received.event, JobEnded) else None
        if end is not None and (end.retryafter is not None or not self._access.is_latest(key, end)):
            return None  # a refusal as busy, or the end of an earlier attempt
        if end is not None and is_refusal(end):
            raise Refused(*end.data.reasons)
        if end is not None:  # it may be the end of an earlier order with the same id
            self._access.check_end_matches_order(key, end)
        return end

    def cancel(self, job_id: str, timeout: float = PATIENCE_SECONDS) -> JobStatus:
        """Cancel a compile job unless it has ended, and return its final status.

        Raises:
            UnknownJob: there is no such job of this tenant.
            NoScheduler: none answers; the cancellation waits for one.
            NotFinished: it has not ended within `timeout`.
        """
        key = self._access.job_key(job_id)
        try:
            status = self._access.status(key, _ANSWER_SECONDS)
        except NoScheduler as error:
            self._cancel(key)
            raise NoScheduler(
                *error.reasons,
                "the cancellation is queued too, and takes effect when a scheduler runs",
            ) from None
        if status.final:
            return status
        self._cancel(key)
        return self.result(job_id, timeout)

    def _cancel(self, key: EventKey) -> None:
        name = JobName(tenant=key[0], job_id=key[1])
        event = CancelRequested(
            id=uuid.uuid4().hex, source=SOURCE, time=datetime.now(UTC), data=name
        )
        self._access.connection.send(event, key[0])

    def fetch(
        self, job_id: str, directory: Path | str, key: Path | bytes | None = None
    ) -> FetchedModule:
        """Verify a finished job's module, and write it and its provenance into `directory`.

        `key` is the public key to trust, a PEM file or its bytes; default: the keyring that
        TINYMLAAS_KEYRING names, or the user's own keys.

        Raises:
            NoModule: the job has none, or not yet.
            Refused: this client has submitted another order under that id.
            VerificationError: the module is not what those keys have signed.
            UsageError: `directory` cannot be written or has another model's module of that name,
                or there is no key.
        """
        trust = self._farm.trust() if key is None else None
        end = self._access.find_end_event(self._access.job_key(job_id))
        if end is not None:
            self._access.check_end_matches_order(self._access.job_key(job_id), end)
        status = self.status(job_id)
        if trust is None:
            assert key is not None  # noqa: S101 - for the type checker
            pem = key if isinstance(key, bytes) else read_input(key, "public key", MAX_KEY_BYTES)
            trust = module_download.trust_single_key(pem, status)
        order = end.data.order if end is not None else None
        fetched, remarks = module_download.fetch(self._farm, status, trust, Path(directory), order)
        self._farm.remarks.extend(remarks)
        return fetched

    def order(self, job_id: str) -> CompileOrder | None:
        """Return the order (model, board and options) of a finished job, or None if unknown."""
        end = self._access.find_end_event(self._access.job_key(job_id))
        return None if end is None else end.data.order

    def candidates(self, job_id: str) -> tuple[CandidateStanding, ...]:
        """Return the status of each candidate build of a job. Raises as `status` does."""
        return self.order_and_candidates(job_id)[1]

    def order_and_candidates(
        self, job_id: str
    ) -> tuple[CompileOrder | None, tuple[CandidateStanding, ...]]:
        """Return a job's order and the status of its candidate builds, even while it runs."""
        details = self._access.details(self._access.job_key(job_id), _ANSWER_SECONDS)
        if not isinstance(details, JobEnded):
            return (None, ()) if details is None else (details.order, details.candidates)
        reports = details.data.result.candidates if details.data.result else ()
        order = details.data.order
        return order and job_replay.with_current_compiler(order, details.data.result), tuple(
            CandidateStanding(name=name_of(report), status=report.status, report=report)
            for report in reports
        )

    def log(self, job_id: str) -> str | None:
        """Return the log of the build that failed a job, or the latest lines of a running build.

        The result is None if there is neither. Raises as `status` does.
        """
        details = self._access.details(self._access.job_key(job_id), _ANSWER_SECONDS)
        if not isinstance(details, JobEnded):
            return None if details is None else details.tail
        if details.data.log is not None:
            with contextlib.suppress(ObjectNotFound):
                data = self._farm.read(keys.tenant_log(self.tenant, details.data.log))
                return data.decode(errors="replace")
        return None

    def replay(self, job_id: str) -> Job:
        """Submit a finished job's order again, and return the new job.

        The order comes from the job's record, or from the dead-letter queue, from which it is then
        removed.

        Raises:
            UnknownJob: there is no such job of this tenant.
            Rejection: the job has not ended, or its order is lost.
        """
        sent: list[Job] = []
        job_replay.replay(
            self._access, self._access.job_key(job_id), lambda order: sent.append(self._send(order))
        )
        return sent[0]

    def jobs(
        self,
        most: int = 50,
        timeout: float = _ANSWER_SECONDS,
        *,
        state: Iterable[str] | str = (),
        board: str | None = None,
        labels: Mapping[str, str] | Sequence[str] | str | None = None,
        since: When | None = None,
        until: When | None = None,
        search: str | None = None,
        cursor: str | None = None,
    ) -> JobList:
        """List up to `most` unfinished and up to `most` finished jobs of the tenant.

        Only those are listed that are in a `state`, for `board`, have all `labels`, and ended from
        `since` to before `until`: a time with its zone, a day, or an age such as ``"12h"``.
        `search` is the beginning of an id, or words from the names of the module, the model's file,
        the board and its chip, as in ``"digits Raspberry Pi Pico"``.
        For earlier jobs, call it again with the answer's `next` as `cursor`.

        Raises:
            UsageError: an argument is malformed.
            NoScheduler: none answers within `timeout` seconds.
        """
        job_filter = parse_job_filter(datetime.now(UTC), state, board, labels, since, until, search)
        if job_filter.search:
            from tinymlaas.targets.known_boards import all_boards

            titles = {x.name: f"{x.title} {x.mcu}" for x in all_boards()}
            job_filter = job_filter.with_titles(titles)

        def view(count: int, only: JobFilter) -> FarmView:
            farm_view = self._query_farm_view(timeout, jobs=count, job_filter=only)
            if farm_view is None:
                raise self._access.no_scheduler_error("jobs cannot be listed without one")
            return farm_view

        from tinymlaas.client.jobs import job_lists

        return job_lists.list_jobs(
            self._farm, view, job_filter, cursor, max(0, min(most, MAX_LISTED))
        )

    def usage(self) -> Usage:
        """Return the tenant's monthly use of the farm and its limits. The data lags by a second."""
        from tinymlaas.client.jobs import job_lists

        return job_lists.usage(self._farm)

    def queue(self, timeout: float = _ANSWER_SECONDS, *, everybody: bool = False) -> QueueReport:
        """Report the tenant's waiting jobs, the load of the worker pools, and unread messages.

        Only an operator may see the jobs of all tenants, with `everybody`.
        """
        overview = self._query_farm_view(timeout, everybody=everybody)
        queue_state = overview or QueueOverview()
        unread, dead = self._access.connection.queue_depths(
            [pool.pool for pool in queue_state.pools]
        )
        return QueueReport(
            tenants=queue_state.tenants,
            pools=queue_state.pools,
            unsafe_broker=queue_state.unsafe_broker,
            scheduler=overview is not None,
            unread=unread or 0,
            dead=dead,
        )

    def _query_farm_view(
        self,
        timeout: float,
        *,
        jobs: int = 0,
        everybody: bool = False,
        job_filter: JobFilter | None = None,
    ) -> FarmView | None:
        """Ask the scheduler which jobs wait; return None if it does not answer."""
        connection = self._access.connection
        only = job_filter.model_dump_json() if job_filter and job_filter != JobFilter() else None
        name = uuid.uuid4().hex

        def ask() -> None:
            question_body = QueueQuestion(reply=connection.reply, jobs=jobs)
            question = QueueAsked(id=name, source=SOURCE, data=question_body, jobfilter=only)
            connection.send(question, None if everybody else self.tenant)

        # The answer belongs to no job, so its key has no tenant, and the question's id.
        with connection.open_job_inbox(("", name), events=False) as inbox:
            received = next(self._access.await_answers(ask, inbox, timeout), None)
        if received is None or not isinstance(received.event, QueueStatusReply):
            return None
        return received.event.data
