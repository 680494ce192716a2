"""Sends one small job through each pool of a farm, and verifies the module that comes back.

The pool ``prepare`` inspects and quantises a model before any compiler gets it, and trains models.
"""

from __future__ import annotations

import contextlib
import secrets
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from enum import Enum
from itertools import product
from typing import Any

from tinymlaas.client.diagnostics.doctor import sample_model
from tinymlaas.client.jobs.client import Client
from tinymlaas.client.jobs.http.client import HttpClient
from tinymlaas.client.jobs.job_client import Job, JobClient
from tinymlaas.client.jobs.module_download import Module, load
from tinymlaas.client.jobs.timeouts import run_within
from tinymlaas.contract.accelerators import COMPILER_OF
from tinymlaas.contract.client_errors import FarmBusy, NotFinished
from tinymlaas.contract.codes import Code
from tinymlaas.contract.compiler_names import (
    CMSIS_NN,
    CMSIS_NN_SOURCE,
    NATIVE,
    TFLM,
    TFLM_ARM,
    TFLM_SOURCE,
)
from tinymlaas.contract.errors import (
    Failure,
    RetryableFailure,
    TinymlaasError,
    UsageError,
)
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.job_status import JobStatus
from tinymlaas.contract.job.pool_messages import PREPARE_POOL
from tinymlaas.contract.job.training import Training
from tinymlaas.contract.python_interface import with_cli_flags
from tinymlaas.contract.results.report import CandidateStatus, name_of
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.module.signing.provenance import builder_name, pool_builder
from tinymlaas.system.settings import API_URL_VARIABLE, farm_from_environment, valid_tenant
from tinymlaas.targets import catalog

LABELS = {"tinymlaas": "doctor"}
_BOARDS = ("mps2-an386", "host")  # the second is for compilers that have no Cortex-M4
# A job's deadline is this much later than the test's. It ends the job if this process is killed.
_GRACE_SECONDS = 30.0
_ANSWER_SECONDS = 5.0  # the wait for the farm to answer a request
_BUSY_SECONDS = 2.0  # the pause before a job is submitted again to a busy farm
_CANCEL_SECONDS = 3.0  # the wait for a job to be cancelled
_POLL_SECONDS = 0.5
# A farm runs few trainings at once, so the test does not wait long behind those of its users.
_TRAINING_SECONDS = 120.0
_TRAINING_EFFORT = 0.05
_NO_TRAINING_LIBRARY = "scikit-learn is not installed"
# The values of --compiler for vendors' pools. Without a source tree, two give only source code.
_CHOICES = {
    "tvm": ("tvm/alone",),
    CMSIS_NN: (f"{CMSIS_NN}/arm", f"{CMSIS_NN}/{CMSIS_NN_SOURCE}"),
    TFLM: (f"{TFLM}/{TFLM_ARM}", f"{TFLM}/{TFLM_SOURCE}"),
}


class PoolVerdict(Enum):
    """The outcome of testing a worker pool. `UNTRIED` means that its compiler declined the job."""

    PASSED = "passed"
    UNTRIED = "untried"
    FAILED = "failed"


@dataclass(frozen=True)
class PoolResult:
    """The result of testing one worker pool; `detail` says what was verified, or what failed."""

    pool: str
    verdict: PoolVerdict
    detail: str


@dataclass(frozen=True)
class FarmUnderTest:
    """A reachable farm under test. `answer` describes its reply; `pools` are its compiler pools.

    `load` downloads a job's module and verifies it.
    """

    client: JobClient
    load: Callable[[JobStatus], Module]
    pools: tuple[str, ...]
    answer: str

    def test(self, pools: Sequence[str], seconds: float, board: str | None) -> list[PoolResult]:
        """Send a trial job through each of the worker `pools`, or all if none is named.

        Each job also passes through the pool ``prepare``, whose own test is a training.

        Raises:
            Rejection: there is no such pool or `board`.
        """
        if unknown := sorted({*pools} - {*self.pools, PREPARE_POOL}):
            pool_list = ", ".join((*self.pools, PREPARE_POOL))
            raise UsageError(f"the farm has no pool {unknown[0][:80]}; its pools are {pool_list}")
        if not self.pools:
            return [
                PoolResult(PREPARE_POOL, PoolVerdict.FAILED, "the farm lists no compiler's pool")
            ]
        trial_pools = [pool for pool in self.pools if pool in pools or not pools]
        # Only a job for a compiler reaches `prepare`.
        trial_pools = trial_pools or [NATIVE if NATIVE in self.pools else self.pools[0]]
        trains = PREPARE_POOL in pools or not pools
        return _PoolTester(self, seconds, board).test(trial_pools, trains=trains)


@contextlib.contextmanager
def open_http(url: str) -> Iterator[FarmUnderTest]:
    """Yield the farm whose HTTP API is at `url`. Raises TinymlaasError if it cannot be used."""
    with HttpClient(url, patience=_ANSWER_SECONDS) as client:
        # Listing one job shows that the API answers and accepts the token.
        client.jobs(1)
        pools = tuple(compiler.pool for compiler in client.compilers().compilers)
        answer = f"answers at {API_URL_VARIABLE}, and accepts your token"
        yield FarmUnderTest(
            client, lambda job: client.module(job, client.trust(), None), pools, answer
        )


@contextlib.contextmanager
def connect_by_broker(tenant: str | None) -> Iterator[FarmUnderTest]:
    """Yield the farm of the configured RabbitMQ broker; raise TinymlaasError if it is unusable."""
    from tinymlaas.client.jobs.farms.remote import RemoteFarm

    settings = farm_from_environment()
    if tenant is not None:
        settings = replace(settings, tenant=valid_tenant(tenant, "--tenant"))
    remote = RemoteFarm(settings, _ANSWER_SECONDS)
    with Client.on(remote) as client:
        report = client.queue(_ANSWER_SECONDS)
        if not report.scheduler:
            raise Failure(
                "the farm's broker answers, but no scheduler does: start one with 'python -m "
                "tinymlaas.scheduler'"
            )
        names = [pool_load.pool for pool_load in report.pools]
        pools = tuple(name for name in names if name != PREPARE_POOL)
        answer = f"answers; pools: {', '.join(names) or 'none'}"
        yield FarmUnderTest(
            client, lambda job: load(remote.read, job, remote.trust()), pools, answer
        )


class _PoolTester:
    """Tests worker pools with a model that the farm has never seen, so no result is cached."""

    def __init__(self, farm: FarmUnderTest, seconds: float, board: str | None) -> None:
        self._client = farm.client
        self._load = farm.load
        self._seconds = seconds
        self._until = time.monotonic() + seconds
        self._board = None if board is None else catalog.find(board)
        self._name = f"doctor_{secrets.token_hex(8)}"
        self._model = sample_model.make_onnx_model(self._name)

    def test(self, pools: Sequence[str], *, trains: bool) -> list[PoolResult]:
        """Send a trial job to each of the worker `pools` in parallel, and return the results.

        If it `trains`, a training follows.
        """
        threads = ThreadPoolExecutor(len(pools), "doctor")
        try:
            tests = list(threads.map(self._test_pool, pools))
            if passed_pools := [test.pool for test in tests if test.verdict is PoolVerdict.PASSED]:
                builder = NATIVE if NATIVE in passed_pools else passed_pools[0]
                tests.append(threads.submit(self._test_prepare, builder, trains=trains).result())
        finally:
            self._until = 0.0  # after Ctrl-C the threads cancel their jobs
            threads.shutdown(wait=False)
        return tests

    def _test_prepare(self, builder: str, *, trains: bool) -> PoolResult:
        """Report on ``prepare``, which has served a job of the pool `builder`; try a training."""
        verdict, detail = PoolVerdict.PASSED, "inspected and quantised the model"
        if trains:
            verdict, outcome = self._try_training(builder)
            detail = f"{detail}, {outcome}"
        return PoolResult(PREPARE_POOL, verdict, detail)

    def _try_training(self, builder: str) -> tuple[PoolVerdict, str]:
        """Return the verdict of a small training, and the end of a sentence about it."""
        self._seconds = min(self._seconds, _TRAINING_SECONDS)
        self._until = min(self._until, time.monotonic() + _TRAINING_SECONDS)
        # A new seed keeps the farm from using a stored training.
        training = Training(table=True, effort=_TRAINING_EFFORT, seed=secrets.randbits(31))
        table = replace(UserFile.of(sample_model.make_table(), "doctor.csv"), training=training)
        board = self._boards_for(builder)[0]
        try:
            status = self._run_trial_job(table, board, compiler=_choices_for(builder)[-1])
        except TinymlaasError as error:
            return PoolVerdict.PASSED, f"but training was not tested: {error}"
        reasons = "; ".join(status.reasons)
        if status.training is not None:
            return PoolVerdict.PASSED, "and trained one"
        if _NO_TRAINING_LIBRARY in reasons:  # the operator may have left it out on purpose
            return PoolVerdict.PASSED, f"but cannot train: {reasons}"
        if status.status is JobState.FAILED:
            return PoolVerdict.FAILED, f"but its training {status.job_id} failed: {reasons}"
        return PoolVerdict.PASSED, f"but training was not tested: {reasons}"

    def _test_pool(self, pool: str) -> PoolResult:
        """Try kernels and boards in turn until `pool` accepts the job, and verify its module."""
        start_time = time.monotonic()
        declined = list[str]()
        try:
            for choice, board in product(_choices_for(pool), self._boards_for(pool)):
                samples = sample_model.make_calibration_samples()
                status = self._run_trial_job(
                    self._model, board, compiler=choice, calibration=samples
                )
                if status.status is not JobState.REJECTED:
                    detail = (
                        f"{self._verify(pool, status)}, in {time.monotonic() - start_time:.0f} s"
                    )
                    return PoolResult(pool, PoolVerdict.PASSED, detail)
                declined += status.reasons
        except TinymlaasError as error:
            return PoolResult(pool, PoolVerdict.FAILED, str(error))
        return PoolResult(
            pool, PoolVerdict.UNTRIED, f"not tried: {'; '.join(dict.fromkeys(declined))}"
        )

    def _boards_for(self, pool: str) -> list[catalog.Board]:
        """Return the boards to try, in order. An accelerator's compiler needs a board with it."""
        if self._board is not None:
            return [self._board]
        accelerator_boards = [
            board.name
            for board in catalog.all_boards()
            if COMPILER_OF.get(board.accelerator) == pool
        ]
        return [catalog.find(name) for name in accelerator_boards[:1] or _BOARDS]

    def _run_trial_job(
        self, model: bytes | UserFile, board: catalog.Board, **options: Any
    ) -> JobStatus:
        """Run a trial job and return its final status; retry while the farm is busy."""
        while True:
            try:
                # A farm knows the boards that ship with tinymlaas by name. Others are sent whole.
                job = with_cli_flags(self._client.submit)(
                    model,
                    board.profile.name if board.shipped else None,
                    device=None if board.shipped else board.profile,
                    name=self._name,
                    labels=LABELS,
                    deadline=max(self._seconds_left(), 0.0) + _GRACE_SECONDS,
                    **options,
                )
                return self._poll_until_ended(job)
            except FarmBusy:
                if self._seconds_left() < _BUSY_SECONDS:
                    raise
                time.sleep(_BUSY_SECONDS)

    def _seconds_left(self) -> float:
        return self._until - time.monotonic()

    def _poll_until_ended(self, job: Job) -> JobStatus:
        """Poll a trial job until it ends, and return its final status.

        Raises:
            Failure: time is up, or the job waits for the farm's operator; it is cancelled then.
        """
        self._client.check(job.id)
        while True:
            try:
                status = job.status()
            except RetryableFailure as error:  # as while another scheduler takes over
                if isinstance(error, FarmBusy) or self._seconds_left() <= 0:
                    raise
            else:
                if status.final:
                    return status
                self._give_up_if_stuck(job, status)
            time.sleep(_POLL_SECONDS)

    def _give_up_if_stuck(self, job: Job, status: JobStatus) -> None:
        """Cancel a trial job and raise `Failure` if it has timed out or needs the operator."""
        doing = f"waits for {', '.join(status.waits_for)}" if status.waits_for else ""
        if any(map(Code.NEEDS_OPERATOR.matches, status.waits_for)):
            reason = f"job {job.id} {doing}"
        elif self._seconds_left() <= 0:
            doing = doing or f"is {status.status}"
            reason = f"job {job.id} has not ended within {self._seconds:g} s: it {doing}"
        else:
            return
        # A farm with a fault may be unable to store the job's end, so that is not awaited long.
        with contextlib.suppress(TinymlaasError):
            run_within(_CANCEL_SECONDS, job.cancel, NotFinished())
        raise Failure(reason)

    def _verify(self, pool: str, status: JobStatus) -> str:
        """Verify the module of a trial job, and return a sentence on what was verified.

        Raises:
            Failure: a step has failed, or the module is not what `pool` has built for this job.
            Rejection: it cannot be downloaded, or no trusted key has signed it.
        """
        for candidate in status.candidates:
            if candidate.status is CandidateStatus.FAILED:
                raise Failure(
                    f"job {status.job_id}: {name_of(candidate)} failed", *candidate.reasons
                )
        if status.status is not JobState.DONE or status.chosen is None:
            raise Failure(f"job {status.job_id} ended as {status.status}", *status.reasons)
        if status.quantisation is None:
            raise Failure(
                f"job {status.job_id}: pool {PREPARE_POOL} did not quantise the model. Check the "
                "logs of the farm's scheduler and workers"
            )
        module = self._load(status)
        winner = status.candidates[status.chosen]
        provenance = module.verified.statement.predicate
        # The name is new and signed, so the module was built after this test began.
        if provenance.build_definition.external_parameters.name != self._name:
            raise Failure(
                f"job {status.job_id} returned the module of another job. Check the logs of the "
                "farm's scheduler and workers"
            )
        builder = provenance.run_details.builder.id
        if builder != pool_builder(pool):
            raise Failure(
                f"job {status.job_id} was built by {builder_name(builder)} instead. Check the logs "
                "of the farm's scheduler and workers"
            )
        if winner.status is CandidateStatus.VERIFIED:
            achievement = f"built and verified a module for {status.board}"
        else:
            achievement = (
                f"built a module of {winner.compiler}/{winner.kernels} for {status.board}, "
                "which the farm cannot run or verify"
            )
        return f"{achievement}, signed by the trusted key {module.signer[:16]}"


def _choices_for(pool: str) -> Sequence[str]:
    """Return the values of ``--compiler`` to try, from the most that `pool` may do to the least."""
    return _CHOICES.get(pool, (pool,))
