"""Estimates a model's flash and RAM on many cores with the local compilers, for ``fit``.

A candidate is one way to compile the model: a compiler with its kernels and options. A race is a
compile that builds several. Spare kernels are tried only if the compiler's others reject the model.

Each core is estimated once, with unlimited memory. For a board with too little RAM for that, the
compiler then plans with the board's own memory, exactly as it does in a compile.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace

from tinymlaas.contract.compiler_names import AUTO
from tinymlaas.contract.device import CapabilityClass, DeviceProfile, MemoryKind
from tinymlaas.contract.errors import Rejection, UsageError
from tinymlaas.contract.front_ends.features import GivenFeatures
from tinymlaas.contract.job.jobs import Inspection
from tinymlaas.contract.module.compiler import CompilerDescription
from tinymlaas.contract.module.planned_sizes import stack_reserve
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.results.fit import Verdict
from tinymlaas.scheduler.rules.board_options import board_options
from tinymlaas.scheduler.rules.candidate_jobs import make_job
from tinymlaas.scheduler.rules.candidates import Candidate, list_candidates
from tinymlaas.scheduler.rules.compiler_choice import chosen_compilers
from tinymlaas.scheduler.rules.fitting import CandidateEstimate, fit, plans_memory
from tinymlaas.scheduler.rules.rejections import find_rejection
from tinymlaas.system.sandbox_choice import bind_choice
from tinymlaas.workers.build.compiling.size_estimate import checked_estimates
from tinymlaas.workers.compilers.registry import CompilerRegistry

_THREADS = 2
# Starting a sandbox job costs more than estimating a small model, so estimates are batched. A
# larger batch would bring a large model near the job's time limit.
_BATCH = 24
_PLANNING_BATCH = 6  # the same with a board's memory, where a search for strips takes longer
# The rounds in which candidates are asked: ordinary ones, those with spare kernels, compilers that
# cannot estimate sizes, and compilers that cannot win.
_FIRST, _SPARE, _WITHOUT_SIZES, _RESERVE = range(4)
# Other kernels may pack the same weights into this share of the bytes.
_MIN_CONSTANT_SHARE = 0.9


@dataclass(eq=False)
class _EstimateRequest:
    """A request to estimate one candidate on one core. `answer` stays None if it is skipped."""

    candidate: Candidate
    target: CapabilityClass
    answer: CandidateEstimate | None = None


@dataclass(eq=False)
class _BoardPlans:
    """The answers for one board. `pending` are the candidates to plan with its own memory."""

    board: DeviceProfile
    answers: list[CandidateEstimate]
    pending: list[_EstimateRequest]

    @property
    def ram_bytes(self) -> int:
        """The board's largest RAM region, in which an arena must lie."""
        return max(x.length for x in self.board.memory if x.kind is MemoryKind.RAM)

    @property
    def planned(self) -> list[CandidateEstimate]:
        """The answers to the `pending` requests, as far as they have one."""
        return [request.answer for request in self.pending if request.answer]

    def take_hopeless_plans(self, other: _BoardPlans) -> None:
        """Take the plans for a board with less RAM, if all of them are too large for this one, too.

        They then have the smallest schedules, which do not depend on the board.
        """
        estimates = [answer.estimate for answer in other.planned]
        if estimates and all(x and x.ram_at_least > self.ram_bytes for x in estimates):
            self.pending = other.pending


@dataclass(frozen=True)
class CandidateEstimator:
    """Estimates the flash and RAM of one model's candidates without building them.

    `model` is the model's file with static shapes, and `name` is the module's symbol prefix.
    """

    registry: CompilerRegistry
    options: Options
    inspection: Inspection
    features: GivenFeatures | None
    model: bytes
    name: str

    def estimate(
        self, descriptions: Sequence[CompilerDescription], groups: Sequence[Sequence[DeviceProfile]]
    ) -> dict[str, list[CandidateEstimate]]:
        """Return the candidates' estimates by board. The boards of a group have the same core.

        `descriptions` are those of the compilers that the options select.
        As in a race, fallback candidates are tried only if the earlier ones reject the model. A
        compiler that cannot estimate sizes is asked whether it accepts the model only if that could
        change a board's verdict.
        """
        compilers = chosen_compilers(self.options.compiler, descriptions)
        cores = [self._make_requests(compilers, boards[0].capability_class()) for boards in groups]
        pool = ThreadPoolExecutor(_THREADS, thread_name_prefix="estimate")

        def answer_requests(requests: Iterable[_EstimateRequest]) -> None:
            due = [request for request in dict.fromkeys(requests) if request.answer is None]
            list(pool.map(bind_choice(self._estimate_batch), _batch_by_compiler(due)))

        try:
            for turn in (_FIRST, _SPARE, _WITHOUT_SIZES, _RESERVE):
                answer_requests(
                    request
                    for requests, boards in zip(cores, groups, strict=True)
                    for request in self._requests_for_round(requests, boards, turn)
                )
            plans = [
                [self._list_board_plans(board, requests) for board in boards]
                for requests, boards in zip(cores, groups, strict=True)
            ]
            _plan_for_boards(plans, answer_requests)
        finally:
            pool.shutdown(wait=False, cancel_futures=True)  # Ctrl-C waits for nothing
        return {x.board.name: [*x.planned, *x.answers] for group in plans for x in group}

    def _list_board_plans(
        self, board: DeviceProfile, requests: Sequence[_EstimateRequest]
    ) -> _BoardPlans:
        """Return the answers for a core that hold for `board`, and requests for the others."""
        answers = [request.answer for request in requests if request.answer]
        try:
            implied_options = board_options(board, self.options["options"] or {})
        except UsageError as error:
            refusals = [CandidateEstimate(x.candidate, reasons=error.reasons) for x in answers]
            return _BoardPlans(board, refusals, [])
        plans = _BoardPlans(board, answers, [])
        room = plans.ram_bytes - stack_reserve(board.core)
        # With 16-bit pointers, a module that has not saved RAM may be refused for its size.
        shrinkable = [
            answer
            for answer in answers
            if plans_memory(answer.candidate) and (answer.estimate or board.core.small)
        ]
        estimates = [answer.estimate for answer in shrinkable]
        if not shrinkable or (estimates[0] and estimates[0].ram_at_least <= room):
            return plans
        target = board.capability_class()
        plans.answers = [answer for answer in answers if answer not in shrinkable]
        flash = target.capacity(MemoryKind.FLASH) or 0
        if all(x and _MIN_CONSTANT_SHARE * x.flash_at_least > flash for x in estimates):
            plans.answers[:0] = (replace(answer, ram_may_shrink=True) for answer in shrinkable)
            return plans
        plans.pending = [
            _EstimateRequest(replace(x, options=x.options | implied_options), target)
            for x in (answer.candidate for answer in shrinkable)
        ]
        return plans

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
            packs=bool(self.inspection.packable),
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
            # A camera's frame that exceeds a board's RAM is no error here, but shows in the sizes.
            inspection = self.inspection.with_features(
                self.features, request.target.without_memory()
            )
            if rejected := find_rejection(request.candidate, inspection.summary, request.target):
                request.answer = CandidateEstimate(request.candidate, reasons=rejected.reasons)
                continue
            job = make_job(  # only its task is used, which has neither shapes nor our version
                request.candidate,
                inspection,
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


def _plan_for_boards(
    groups: Sequence[Sequence[_BoardPlans]],
    answer_requests: Callable[[Iterable[_EstimateRequest]], None],
) -> None:
    """Answer as few of the boards' pending requests as their verdicts need."""
    cramped_groups = [
        sorted((plans for plans in group if plans.pending), key=lambda plans: plans.ram_bytes)
        for group in groups
    ]
    smallest_boards = [group[0] for group in cramped_groups if group]
    _ask_until_fitting(smallest_boards, answer_requests)
    for group in cramped_groups:
        for plans in group[1:]:
            plans.take_hopeless_plans(group[0])
    _ask_until_fitting([plans for group in cramped_groups for plans in group[1:]], answer_requests)


def _ask_until_fitting(
    boards: Sequence[_BoardPlans], answer_requests: Callable[[Iterable[_EstimateRequest]], None]
) -> None:
    """Plan each board's first candidate, and its others unless that one fits."""
    answer_requests(plans.pending[0] for plans in boards)
    unsure = (x for x in boards if fit(x.board, x.planned).verdict is not Verdict.FITS)
    answer_requests(request for plans in unsure for request in plans.pending)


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
    """Return batches of a limited size; if there are several, all threads get equally many."""
    size = _PLANNING_BATCH if any(request.target.memory for request in requests) else _BATCH
    count = math.ceil(len(requests) / size)
    if count > 1:
        # Round up to a multiple of the number of threads.
        count += -count % _THREADS
    return [requests[start::count] for start in range(count)]
