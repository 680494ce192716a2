"""Connects a client to the farm that runs inside this process, with a folder as its store."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING

from tinymlaas.client.delivery.written_modules import OutputGuard
from tinymlaas.client.jobs.embedded.engine import REPLY, InProcessFarm
from tinymlaas.client.jobs.events import EventDispatcher, EventKey, Inbox
from tinymlaas.client.orders.compile_order import make_order
from tinymlaas.client.orders.model_files import Source, UserModelFile
from tinymlaas.contract.accelerators import COMPILER_OF
from tinymlaas.contract.compiler_names import RACES
from tinymlaas.contract.envelope import Event
from tinymlaas.contract.errors import InvalidBoard, UnknownBoard, UsageError
from tinymlaas.contract.job.client_messages import CompileRequested
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.names import module_name
from tinymlaas.contract.progress import Progress
from tinymlaas.contract.requests.options import Options
from tinymlaas.module.signing.provenance import LOCAL_BUILDER
from tinymlaas.module.signing.ready import new_key_notice
from tinymlaas.module.signing.trust import Trust
from tinymlaas.module.signing.verify import TrustedKey
from tinymlaas.scheduler.runtime.service import QueueRole
from tinymlaas.storage import keys
from tinymlaas.storage.port import ObjectNotFound
from tinymlaas.system.settings import LOCAL_TENANT, Settings
from tinymlaas.targets import catalog
from tinymlaas.workers.compilers.built_in_table import BUILT_IN

if TYPE_CHECKING:
    from tinymlaas.workers.boards.owned_board import OwnedBoard


class LocalConnection(EventDispatcher):
    """A client's `SchedulerChannel` to the scheduler that runs inside this process."""

    reply = REPLY
    # It counts reconnections, of which there are none within a process.
    epoch = 1

    def __init__(
        self,
        settings: Settings,
        remark: Callable[[str], None],
        progress: Progress,
        board: OwnedBoard | None = None,
    ) -> None:
        """Create the in-process scheduler and workers; threads start with the first request."""
        super().__init__()
        self.engine = InProcessFarm(settings, self, remark, progress, board)

    def send(self, event: Event, tenant: str | None) -> None:
        """Hand a request to the in-process scheduler; see `SchedulerChannel.send`."""
        requests = isinstance(event, CompileRequested)
        self.engine.submit_event(event, QueueRole.REQUESTS if requests else QueueRole.CONTROL)

    @contextlib.contextmanager
    def open_job_inbox(self, key: EventKey, *, events: bool) -> Iterator[Inbox]:
        """Yield an inbox that receives all replies and events about a job."""
        with self.subscribe(key) as inbox:
            yield inbox

    def count_unread_requests(self) -> int | None:
        """Return 0: the in-process scheduler has no queue of unread requests."""
        return 0

    def queue_depths(self, pools: Iterable[str]) -> tuple[int | None, dict[str, int]]:
        """Return empty queue depths: the in-process farm has no message queues."""
        return 0, {}

    def use_dead_letter(
        self, is_wanted: Callable[[bytes], bool], use: Callable[[bytes, str], None]
    ) -> bool:
        """Return False: the in-process farm has no dead-letter queue."""
        return False

    def close(self, *, wait: bool) -> None:
        """Stop the in-process scheduler, and kill its running tasks."""
        self.engine.close(wait=wait)


class LocalFarm:
    """The `Farm` that runs inside this process, for one user; `remarks` collects user notes."""

    tenant = LOCAL_TENANT
    patience = 30.0

    def __init__(
        self, settings: Settings, progress: Progress, board: OwnedBoard | None = None
    ) -> None:
        """Open the store and the compilers that `settings` name. `board` is the one attached here.

        Raises:
            UsageError: a folder of compilers is malformed.
            StoreError: the store cannot be used.
        """
        self.remarks: list[str] = []
        self.url = settings.store.absolute().as_uri()
        self.connection = LocalConnection(settings, self.remarks.append, progress, board)
        self._settings = settings
        self._engine = self.connection.engine
        self.store = self._engine.store
        # The path that each model was read from, by its digest and its file name.
        self._origins: dict[tuple[str, str], Path] = {}

    def wake_device_server(self) -> None:
        """Do nothing: this machine's device server polls its folder."""

    def read(self, key: keys.Key) -> bytes:
        """Read an object from the local store, or a job's record from memory; see `Farm.read`."""
        # The key of a job's record begins with jobs/TENANT/JOB_ID.
        prefix, *rest = key.path.split("/")
        if prefix != "jobs":
            return self.store.get(self._to_shared_key(key))
        record = self._engine.records.read_job_record(rest[0], rest[1])
        if record is None:
            raise ObjectNotFound(
                f"there is no record of job {rest[1]}. 'tinymlaas jobs' lists the jobs"
            )
        return record.to_json()

    def has(self, key: keys.Key) -> bool:
        """Return whether the local store has a file of a module; see `Farm.has`."""
        return self.store.head(self._to_shared_key(key)) is not None

    def _to_shared_key(self, key: keys.Key) -> keys.Key:
        """Return where the local store, which makes no copies for its one user, has an object."""
        return keys.Key(key.path.removeprefix(f"tenants/{self.tenant}/"))

    def make_order(self, model: Source, options: Options) -> CompileOrder:
        """Build and check the order for a local job, whose files are read in place, not uploaded.

        Raises:
            UsageError: the order is malformed, or its compiler cannot be used.
            StoreError: the signing key cannot be used.
        """
        order, files = make_order(self.tenant, model, options)
        self._engine.register_workers(order.compiler)
        self._engine.signer.public_key  # noqa: B018 - fails now if the key cannot be used
        self._engine.files.update({file.digest: file for file in files})
        # The first file is the model.
        if isinstance(files[0], UserModelFile) and files[0].origin is not None:
            self._origins[order.model.digest, order.model.filename] = files[0].origin
        # With a limit on the loss, the job itself begins by checking the samples.
        if order.data is not None and order.race.limits.loss is None:
            sample_notes = self._engine.check_labelled_samples(order)
            self.remarks += sample_notes
        if order.calibration is not None and order.calibration.only and not options.quantised_only:
            name = files[0].name or "the model"
            self.remarks.append(
                f"{name} is compiled as int8: for a float module leave out --calibration"
            )
        if order.compiler in RACES:  # a choice that tries several compilers
            self.remarks += [
                f"compiler {name} was not tried: {reason}"
                for name, reason in sorted(self._engine.registry.unavailable.items())
                # The result names missing built-in compilers in one line. That is enough, unless
                # something else does not work `without` this one.
                if name not in BUILT_IN or BUILT_IN[name].without
            ]
            self._add_accelerator_compiler(order)
        self.remarks += new_key_notice(self._engine.signer.new_key_report)
        return order

    def _add_accelerator_compiler(self, order: CompileOrder) -> None:
        """Add the compiler for the board's NPU or GPU, or note why it is unusable."""
        try:
            board = order.device or catalog.get(order.board or "")
            if board.accelerator in COMPILER_OF:
                self._engine.register_workers(COMPILER_OF[board.accelerator])
        except (UnknownBoard, InvalidBoard):
            return  # the scheduler rejects the job for it
        except UsageError as error:
            self.remarks += error.reasons

    def trust(self) -> Trust:
        """Return the only key trusted for local modules: the one that signs on this machine."""
        key = self._engine.signer.public_key
        return Trust((TrustedKey(key, frozenset({LOCAL_BUILDER})),))

    def output_guard(self, module: Path, order: CompileOrder) -> OutputGuard | None:
        """Return the guard against overwriting another model's module; see `Farm.output_guard`."""
        origin = self._origins.get((order.model.digest, order.model.filename))
        if origin is None:  # a model that came from memory
            return None
        has_explicit_name = order.name != module_name(origin.stem)
        return OutputGuard(self._settings.store, module, origin, has_given_name=has_explicit_name)
