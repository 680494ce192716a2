"""Reads finished work from one user's store for the scheduler, and keeps job records in memory.

An action is the work of a task, named by a digest of its inputs. A race is the comparison of a
job's candidate builds.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Mapping, Sequence

from tinymlaas import sandbox
from tinymlaas.contract.errors import StoreError
from tinymlaas.contract.job.client_messages import JobEnded
from tinymlaas.contract.job.jobs import Inspection, Outcome
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.job.pool_messages import PoolDescription
from tinymlaas.contract.module.board_times import BoardTime, TimingConditions
from tinymlaas.contract.module.timing import Times
from tinymlaas.contract.results.history import RaceRecord
from tinymlaas.module.signing.keys import Signer
from tinymlaas.module.signing.stored_module import find_envelope
from tinymlaas.scheduler.phases.measured_times import with_stored_times
from tinymlaas.scheduler.ports import OrderFacts
from tinymlaas.scheduler.runtime.race_records import read_race_records, store_race_record
from tinymlaas.scheduler.work_items import inspection_hash
from tinymlaas.storage import keys
from tinymlaas.storage.finished_work import read_finished
from tinymlaas.storage.port import ObjectStore


class LocalStore:
    """The `scheduler.ports.SchedulerStore` for local compilation, where a store has one user.

    Models and samples stay where the user has them, and modules are stored once: there is no
    tenant to keep apart from others. A job's record is kept for as long as the process lives.

    Where the store cannot be read nothing counts as known: a worker then meets the same error, and
    its job ends with the reason.
    """

    def __init__(self, store: ObjectStore, signer: Signer, remark: Callable[[str], None]) -> None:
        """Read finished work from `store`; `remark` receives notes for the user."""
        self._store = store
        self._signer = signer
        self._remark = remark
        self._records: dict[tuple[str, str], JobEnded] = {}

    def store_files(self, tenant: str, files: Sequence[bytes]) -> None:
        """Do nothing: the local engine already has a job's input files."""

    def read_facts(
        self, tenant: str, job_id: str, order: CompileOrder, service: str, repair: bool = False
    ) -> OrderFacts:
        """Return the job's record and stored model inspection; see `SchedulerStore.read_facts`."""
        inspection = None
        # The model's own inspection is needed only if it is also built without quantising.
        if order.float_races and not repair:
            facts = inspection_hash(order, service)
            key = keys.model_summary(order.model.digest, facts[:40])
            with contextlib.suppress(StoreError):
                inspection = read_finished(self._store, key, Inspection)
        return OrderFacts(record=self.read_job_record(tenant, job_id), inspection=inspection)

    def read_outcomes(self, actions: Mapping[str, str]) -> Mapping[str, Outcome]:
        """Return the stored outcomes of these builds; see `SchedulerStore.read_outcomes`."""
        outcomes = {
            action: self._reusable_outcome(pool, action) for action, pool in actions.items()
        }
        return with_stored_times(outcomes, self._read_timings)

    def read_board_times(
        self, pool: str, modules: Sequence[str], conditions: TimingConditions
    ) -> Mapping[str, BoardTime]:
        """Return no stored timings: a board attached to this machine is always timed anew."""
        return {}

    def _read_timings(self, _pool: str, modules: Sequence[str]) -> Times | None:
        try:
            return read_finished(self._store, keys.timings_key(keys.LOCAL_POOL, modules), Times)
        except StoreError:
            return None

    def _reusable_outcome(self, pool: str, action: str) -> Outcome | None:
        """Return a build's stored outcome if it can be reused without a worker, or else None.

        A module that the user's current key has not signed goes to a worker, which signs it. A
        module that was built without a sandbox is built again if a sandbox is in use now.
        """
        outcome = None
        with contextlib.suppress(StoreError):
            outcome = read_finished(self._store, keys.action_outcome(pool, action), Outcome)
        if outcome is None or not outcome.is_valid_for(pool, action):
            return None
        if outcome.report.sandbox == sandbox.NONE and not sandbox.settings().unsafe:
            return None
        if outcome.archive_digest is not None:
            signer = self._signer.public_key
            if find_envelope(self._store, outcome.archive_digest, signer) is None:
                return None
        return outcome

    def read_job_record(self, tenant: str, job_id: str) -> JobEnded | None:
        """Return the in-memory record of a finished job; see `SchedulerStore.read_job_record`."""
        return self._records.get((tenant, job_id))

    def read_pools(self, names: Sequence[str]) -> Sequence[PoolDescription]:
        """Return no stored pool descriptions: local compilers describe themselves."""
        return ()

    def store_pool_description(self, description: PoolDescription) -> None:
        """Do not store a pool's description: local compilers describe themselves."""

    def read_race_records(self, core: str) -> Sequence[RaceRecord]:
        """Return the stored results of earlier comparisons of compilers for this processor core."""
        try:
            return read_race_records(core, self._store)
        except StoreError:
            return ()

    def store_race_record(self, core: str, record: RaceRecord, is_new: bool = False) -> None:
        """Store the result of a comparison of candidates; a failure only adds a note."""
        try:
            store_race_record(core, record, self._store, is_new)
        except StoreError as error:
            self._remark(f"the results were not saved for later jobs: {error}")

    def save_final(
        self,
        record: JobEnded,
        log: bytes | None = None,
        body: bytes = b"",
        replaces: JobEnded | None = None,
    ) -> JobEnded:
        """Keep a finished job's record in memory, unless it has one; return the record kept."""
        key = record.data.tenant, record.data.job_id
        if replaces is not None and self._records.get(key) == replaces:
            self._records[key] = record
        return self._records.setdefault(key, record)
