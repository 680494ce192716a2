"""`JobClient` is what `Client` and `HttpClient` have in common, and `Job` a handle on one job."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Protocol, Self, Unpack, runtime_checkable

from tinymlaas.client.orders.keywords import Keywords
from tinymlaas.client.orders.model_files import Source
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.job.job_filter import When
from tinymlaas.contract.job.job_status import FetchedModule, JobStatus
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.job.queue_messages import JobList
from tinymlaas.contract.job.usage import Usage
from tinymlaas.contract.python_interface import python_interface
from tinymlaas.system.sandbox_choice import takes_choice

if TYPE_CHECKING:
    from tinymlaas.client.compiled_model import CompiledModel

PATIENCE_SECONDS = 30.0


@runtime_checkable
class JobClient(Protocol):
    """The interface that `Client`, `Client.local()` and `HttpClient` share.

    Use it as the type of an argument that may be any of them. They also all have `fleet` and
    `pins`.
    """

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None = None, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the client's connections. Jobs on a remote farm keep running."""

    @property
    def tenant(self) -> str:
        """The name of the tenant whose jobs this client submits and reads."""

    @property
    def remarks(self) -> tuple[str, ...]:
        """Notes and warnings for the user, collected from all calls of this client."""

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
        """Submit `model`, a file or its bytes, to be compiled for `board`."""

    def check(self, job_id: str) -> None:
        """Check that the scheduler accepts the job that this client has submitted with this id."""

    def status(self, job_id: str) -> JobStatus:
        """Return a compile job's current status."""

    def watch(self, job_id: str, timeout: float | None = None) -> Iterator[JobStatus]:
        """Yield a compile job's status whenever it changes, until the job has ended."""

    def result(self, job_id: str, timeout: float | None = None) -> JobStatus:
        """Wait for a compile job to end, and return its final status."""

    def cancel(self, job_id: str) -> JobStatus:
        """Cancel a compile job, and return its final status."""

    def order(self, job_id: str) -> CompileOrder | None:
        """Return the order (model, board and options) of a finished job, or None if unknown."""

    def log(self, job_id: str) -> str | None:
        """Return the log of the build that failed a job, or the latest lines of a running build."""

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
        """List up to `most` unfinished and up to `most` finished jobs of the tenant."""

    def usage(self) -> Usage:
        """Return the tenant's monthly use of the farm and its limits."""

    def fetch(
        self, job_id: str, directory: Path | str, key: Path | bytes | None = None
    ) -> FetchedModule:
        """Verify a finished job's module, and write it and its provenance into `directory`."""

    @python_interface
    @takes_choice
    def load(
        self,
        job_id: str,
        directory: Path | str = ".",
        key: Path | bytes | None = None,
        *,
        timeout: float | None = None,
        sandbox: bool | None = None,
    ) -> CompiledModel:
        """Wait for a job, `fetch` its module, and return it as `tinymlaas.compile` would.

        `sandbox` is for the module's `predict` and `export`. Raises as `result` and `fetch` do.
        """
        from tinymlaas.client.compiled_model import load_fetched_module

        status = self.result(job_id, timeout)
        fetched = self.fetch(job_id, directory, key)
        return load_fetched_module(fetched, status, self.order(job_id), self)


@dataclass(frozen=True)
class Job:
    """A handle on a submitted compile job, with the client's methods for that job."""

    id: str
    client: JobClient = field(repr=False, compare=False)

    def status(self) -> JobStatus:
        """Return this job's current status; see `Client.status`."""
        return self.client.status(self.id)

    def watch(self, timeout: float | None = None) -> Iterator[JobStatus]:
        """Yield this job's status whenever it changes; see `Client.watch`."""
        return self.client.watch(self.id, timeout)

    def result(self, timeout: float | None = None) -> JobStatus:
        """Wait for this job to end, and return its final status; see `Client.result`."""
        return self.client.result(self.id, timeout)

    def cancel(self) -> JobStatus:
        """Cancel this job; see `Client.cancel`."""
        return self.client.cancel(self.id)

    def fetch(self, directory: Path | str, key: Path | bytes | None = None) -> FetchedModule:
        """Download this job's compiled module into `directory`; see `Client.fetch`."""
        return self.client.fetch(self.id, directory, key)

    def load(
        self,
        directory: Path | str = ".",
        key: Path | bytes | None = None,
        *,
        timeout: float | None = None,
        sandbox: bool | None = None,
    ) -> CompiledModel:
        """Wait for this job, and return its module; see `JobClient.load`."""
        return self.client.load(self.id, directory, key, timeout=timeout, sandbox=sandbox)
