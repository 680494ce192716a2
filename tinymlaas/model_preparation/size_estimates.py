"""Estimates a model's flash and RAM on many cores with the local compilers, for ``fit``.

A candidate is one way to compile the model: a compiler with its kernels and options. A race is a
compile that builds several. Spare kernels are tried only if the compiler's others reject the model.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from tinymlaas.contract.compiler_names import AUTO
from tinymlaas.contract.device import CapabilityClass, DeviceProfile
from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.job.jobs import Inspection
from tinymlaas.contract.module.compiler import CompilerDescription
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.requests.options import Options
from tinymlaas.scheduler.rules.candidate_jobs import make_job
from tinymlaas.scheduler.rules.candidates import Candidate, list_candidates
from tinymlaas.scheduler.rules.compiler_choice import chosen_compilers
from tinymlaas.scheduler.rules.fitting import CandidateEstimate, fit
from tinymlaas.scheduler.rules.rejections import find_rejection
from tinymlaas.system.sandbox_choice import bind_choice
from tinymlaas.workers.build.compiling.size_estimate import checked_estimates
from tinymlaas.workers.compilers.registry import CompilerRegistry

_THREADS = 2
# Starting a sandbox job costs more than estimating a small model, so estimates are batched. A
# larger batch would bring a large model near the job's time limit.
_BATCH = 24
# The rounds in which candidates are asked: ordinary ones, those with spare kernels, compilers that
# cannot estimate sizes, and compilers that cannot win.
_FIRST, _SPARE, _WITHOUT_SIZES, _RESERVE = range(4)


@dataclass(eq=False)
class _EstimateRequest:
    """A request to estimate one candidate on one core. `answer` stays None if it is skipped."""

    candidate: Candidate
    target: CapabilityClass
    answer: CandidateEstimate | None = None


@dataclass(frozen=True)
class CandidateEstimator:
    """Estimates the flash and RAM of one model's candidates without building them.

    `model` is the model's file with static shapes, and `name` is the module's symbol prefix.
    """

    registry: CompilerRegistry
    options: Options
    inspection: Inspection
    model: bytes
    name: str

    def estimate(
        self, descriptions: Sequence[CompilerDescription], groups: Sequence[Sequence[DeviceProfile]]
    ) -> list[list[CandidateEstimate]]:
        """Return the candidates' estimates for each group of boards that have the same core.

        `descriptions` are those of the compilers that the options select.
        As in a race, fallback candidates are tried only if the earlier ones reject the model. A
        compiler that cannot estimate sizes is asked whether it accepts the model only if that could
        change a board's verdict.
        """
        compilers = chosen_compilers(self.options.compiler, descriptions)
        cores = [self._make_requests(compilers, boards[0].capability_class()) for boards in groups]
        pool = ThreadPoolExecutor(_THREADS, thread_name_prefix="estimate")
        try:
            for turn in (_FIRST, _SPARE, _WITHOUT_SIZES, _RESERVE):
                due = [
                    request
                    for requests, boards in zip(cores, groups, strict=True)
                    for request in self._requests_for_round(requests, boards, turn)
                ]
                list(pool.map(bind_choice(self._estimate_batch), _batch_by_compiler(due)))
        finally:
            pool.shutdown(wait=False, cancel_futures=True)  # Ctrl-C waits for nothing
        return [[request.answer for request in requests if request.answer] for requests in cores]

    def _make_requests(
        self, compilers: Sequence[CompilerDescription], target: CapabilityClass
    ) -> list[_EstimateRequest]:
        """Return a request for each candidate on the core of `target`, without memory limits."""
        summary = self.inspection.summary
        target = target.model_copy(update={"memory": ()})
        candidates = list_candidates(
            compilers,
            options=self.options["options"] or {},
            race=True,
            # Variants that need a minimum of multiply-accumulates (`least_macs`) are for large
            # models, and only make them faster.
            suits=lambda variant: not variant.least_macs and variant.suits(summary, target),
        )
        return [
            _EstimateRequest(candidate, target)
            for candidate in sorted(candidates, key=self._round_of)
        ]

    def _round_of(self, candidate: Candidate) -> int:
        description = candidate.compiler
        summary = self.inspection.summary
        sits_out = description.cannot_win(summary, [*Objective]) or description.can.emulates(
            summary
        )
        if self.options.compiler == AUTO and sits_out:
            return _RESERVE
        if candidate.kernels in description.can.spare_kernels:
            return _SPARE
        return _FIRST if description.estimates else _WITHOUT_SIZES

    def _requests_for_round(
        self, requests: Sequence[_EstimateRequest], boards: Sequence[DeviceProfile], turn: int
    ) -> list[_EstimateRequest]:
        """Return the size estimates for one core that are still needed in the round `turn`."""
        answers = [request.answer for request in requests if request.answer]
        accepting = {answer.candidate.compiler.name for answer in answers if not answer.reasons}
        if turn == _RESERVE and accepting:
            return []
        due = [
            request
            for request in requests
            if self._round_of(request.candidate) == turn
            and request.candidate.compiler.name not in accepting
        ]
        # Skip this round if one more accepting compiler would change no board's verdict.
        if turn == _WITHOUT_SIZES and due:
            if_accepted = [*answers, CandidateEstimate(due[0].candidate)]
            if all(
                fit(board, answers).verdict is fit(board, if_accepted).verdict for board in boards
            ):
                return []
        return due

    def _estimate_batch(self, batch: Sequence[_EstimateRequest]) -> None:
        """Have one compiler estimate the sizes of a batch of candidates; set each `answer`."""
        open_requests = []
        tasks = []
        for request in batch:
            if rejected := find_rejection(
                request.candidate, self.inspection.summary, request.target
            ):
                request.answer = CandidateEstimate(request.candidate, reasons=rejected.reasons)
                continue
            job = make_job(  # only its task is used, which has neither shapes nor our version
                request.candidate,
                self.inspection,
                name=self.name,
                target=request.target,
                shapes={},
                service="",
            )
            open_requests.append(request)
            tasks.append(job.task)
        compiler = self.registry.get(batch[0].candidate.compiler.name)
        for request, size_estimate in zip(
            open_requests, checked_estimates(tasks, self.model, compiler), strict=True
        ):
            if isinstance(size_estimate, Rejection):
                request.answer = CandidateEstimate(request.candidate, reasons=size_estimate.reasons)
            else:
                request.answer = CandidateEstimate(request.candidate, size_estimate)


def _batch_by_compiler(requests: Sequence[_EstimateRequest]) -> list[list[_EstimateRequest]]:
    by_compiler: dict[str, list[_EstimateRequest]] = {}
    # Those with the same options follow each other, and so share the first stages.
    for request in sorted(
        requests, key=lambda queued_request: sorted(queued_request.candidate.options.items())
    ):
        by_compiler.setdefault(request.candidate.compiler.name, []).append(request)
    return [
        batch
        for compiler_requests in by_compiler.values()
        for batch in _split_evenly(compiler_requests)
    ]


def _split_evenly(requests: list[_EstimateRequest]) -> list[list[_EstimateRequest]]:
    """Return batches of at most `_BATCH`; if there are several, all threads get equally many."""
    count = math.ceil(len(requests) / _BATCH)
    if count > 1:
        # Round up to a multiple of the number of threads.
        count += -count % _THREADS
    return [requests[start::count] for start in range(count)]
