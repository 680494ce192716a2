"""Compares a job's candidates (the *race*): applies limits, picks the winner, explains why."""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from math import exp, inf, log

from tinymlaas.contract.codes import Code, Message, fields_of, with_text
from tinymlaas.contract.errors import ReasonCode
from tinymlaas.contract.job.jobs import CandidateJob
from tinymlaas.contract.module.compressed_modules import percent
from tinymlaas.contract.module.manifest import Level
from tinymlaas.contract.module.own_arithmetic import UNDECIDED
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.requests.race import NEAR, Limits, Race, objective_value
from tinymlaas.contract.results.quantisation import QuantisationReport
from tinymlaas.contract.results.report import (
    CandidateReport,
    CandidateStatus,
    CompileResult,
    ResultStatus,
    error_against_original,
    name_of,
)
from tinymlaas.data.evaluate.limits import check_part_losses, check_user_limits, largest_error
from tinymlaas.scheduler.rules.real_time import real_time_violations

_ROUNDING = 1e-9  # allows for float rounding, so that a loss of 10 in 1,000 samples meets 1%
_LOST_PARTS = 3  # of the classes or outputs that lose too much, only the worst are named


def broken_limits(report: CandidateReport, limits: Limits, *, unsampled: bool = False) -> list[str]:
    """Return a reason for each of the job's limits that a candidate breaks or may break.

    The accuracy of an `unsampled` one does not count: it is measured if the candidate would win.
    """
    if unsampled:
        limits = limits.model_copy(update={"accuracy": None})
    sizes = _upper_limit_violations(report, limits)
    outputs = _quality_violations(report, limits)
    return [*sizes, *outputs, *real_time_violations(report), *(report.shortfalls or ())]


def _upper_limit_violations(report: CandidateReport, limits: Limits) -> Iterator[str]:
    """Yield a reason for each limit on flash, RAM, instructions or time that is not met."""
    for quantity, number, limit in (
        ("bytes of flash", report.flash_bytes, limits.flash_bytes),
        ("bytes of RAM", report.ram_bytes, limits.ram_bytes),
        ("instructions", report.instructions, limits.instructions),
    ):
        if limit is None:
            continue
        if number is None:
            yield f"its {quantity} are not known, so the limit of {limit:,} cannot be checked"
        elif number > limit:
            yield f"{number:,} {quantity}, more than the {limit:,} allowed"
    if limits.seconds is not None:
        max_ms = 1e3 * limits.seconds
        if (took := report.worst_milliseconds) is None:
            yield (
                f"its time is not known on this board, so the limit of {max_ms:g} ms cannot be "
                "checked"
            )
        elif took > max_ms + _ROUNDING:
            case = "" if took == report.milliseconds else " in the worst case"
            yield f"{took:.6g} ms{case} ({report.cycle_level}), more than the {max_ms:g} ms allowed"


def _quality_violations(report: CandidateReport, limits: Limits) -> Iterator[str]:
    """Yield a reason for each limit on loss, output error or accuracy that is not met."""
    if limits.loss is not None:
        if report.loss is None:  # it is measured if it would win, and judged again then
            return
        if report.loss.value > limits.loss + _ROUNDING:
            actual_text = percent(report.loss.value)
            limit_text = percent(limits.loss)
            yield f"its loss is {actual_text}, up to {limit_text} is allowed"
        if report.loss.evaluation is not None:
            yield from check_part_losses(report.loss.evaluation, limits.loss).broken[:_LOST_PARTS]
            yield from check_user_limits(report.loss.evaluation, limits.metrics or ()).broken[
                :_LOST_PARTS
            ]
        elif limits.metrics:
            yield "what --limit names was not measured"
    # The remaining limits also apply without --max-loss.
    error = error_against_original(report)
    chip_arithmetic = report.own_arithmetic
    if (
        chip_arithmetic is not None
        and chip_arithmetic.calibration_samples
        and chip_arithmetic.loss is None
    ):
        error = None  # it was measured only on the samples that the compiler was given
    if limits.error is not None and (error is None or error > limits.error):
        actual_text = "not known" if error is None else f"{error:.6g} of the output's range"
        yield f"its error is {actual_text}, up to {limits.error:g} is allowed"
    if limits.accuracy is not None and (report.accuracy or 0.0) < limits.accuracy:
        actual_text = "not known" if report.accuracy is None else f"{100 * report.accuracy:.6g}%"
        problem = (
            f"its accuracy is {actual_text}, at least {100 * limits.accuracy:.6g}% is required"
        )
        if report.accuracy is None and report.checked:
            problem += "; only a classifier has one: see --meaning, or use --limit auc=SHARE"
        yield problem


def tag_quantised(report: CandidateReport, quantised: QuantisationReport | None) -> CandidateReport:
    """Mark `report` as quantised and add the quantisation error, if the job quantised the model.

    A build knows only the model that it was given. The job knows whether that was quantised, and
    how far its outputs then were from the original.
    """
    if quantised is None:
        return report
    errors = [output_error.max_error for output_error in quantised.errors]
    if quantised.evaluation is not None:  # it counts each value in its own range
        errors.append(largest_error(quantised.evaluation))
    error = max(errors, default=None)
    facts = {"quantised": True, "mixed": quantised.mixed, "quantisation_error": error}
    facts["int8_weights"] = quantised.int8_weights
    return report.model_copy(update=facts)


@dataclass(frozen=True, slots=True)
class EarlyEndRules:
    """The rules by which a job may end before all its candidates are built.

    With `first`, the first verified candidate within the `limits` ends it. `budget` is the time
    limit for building and measuring, in seconds. Stored candidates are always used, as that takes
    no time, but measuring their accuracy on new samples does.
    """

    first: bool = False
    budget: float | None = None
    limits: Limits = field(default_factory=Limits)

    @property
    def may_end_early(self) -> bool:
        """Whether the job may end before all its candidates are built."""
        return self.first or self.budget is not None

    def is_good_enough(self, report: CandidateReport) -> bool:
        """Return whether this candidate is good enough to end the job without building
        the others.
        """
        checked = report.checked and report.verdict != UNDECIDED
        return self.first and checked and not broken_limits(report, self.limits)

    def skipped_report(
        self, job: CandidateJob, has_begun: bool, done: Iterable[CandidateReport]
    ) -> CandidateReport:
        """Return the report of a candidate that was not finished because the race ended early.

        `done` are the finished candidates: either one of them ended the race, or the time was up.
        """
        state_text = "not finished" if has_begun else "not tried"
        if done := [*filter(self.is_good_enough, done)]:
            verified = any(report.status is CandidateStatus.VERIFIED for report in done)
            reason = f"because another was {'verified' if verified else 'checked'} first"
        else:
            reason = f"within the budget of {self.budget or 0.0:g} s"
        return CandidateReport(
            compiler=job.compiler,
            kernels=job.task.kernels,
            options=job.task.options,
            status=CandidateStatus.SKIPPED,
            reasons=(Message(f"{state_text} {reason}", "skipped"),),
            action_digest=job.action_digest,
        )


@dataclass(frozen=True)
class _RankingMetrics:
    """What candidates are compared by. Speed is `measured` time, `cycles`, or instructions."""

    cycles: bool
    measured: bool = False
    clocks: bool = False  # some have a clock of their own, so that cycles do not compare
    on_board: bool = False  # some were timed on a real board, and only their cycles count

    @classmethod
    def of(cls, reports: Iterable[CandidateReport]) -> _RankingMetrics:
        """Choose how to compare candidates' speed: by cycles only if all counted ones
        report them.
        """
        reports = list(reports)
        measured = any(report.cycle_level is Level.MEASURED for report in reports)
        cycle_counts = [r.cycles for r in reports if (r.cycles, r.instructions) != (None, None)]
        clocks = any(report.chip and report.chip.clock_hz for report in reports)
        on_board = any(report.on_board for report in reports)
        return cls(bool(cycle_counts) and None not in cycle_counts, measured, clocks, on_board)

    def value(self, report: CandidateReport, objective: Objective) -> int | None:
        """Return a candidate's figure for `objective`, in the unit that `label` names."""
        if self.on_board and objective is Objective.LATENCY:
            return report.on_board.cycles if report.on_board else None
        if (self.measured or self.clocks) and objective is Objective.LATENCY:
            return None if report.milliseconds is None else round(1e6 * report.milliseconds)
        by_cycles = self.cycles and objective is Objective.LATENCY
        return report.cycles if by_cycles else objective_value(report, objective)

    def label(self, objective: Objective) -> str:
        if self.on_board and objective is Objective.LATENCY:
            return "measured cycles"
        if self.measured and objective is Objective.LATENCY:
            return "measured nanoseconds"
        if self.clocks and objective is Objective.LATENCY:
            return "nanoseconds"
        if objective is Objective.LATENCY:
            return "cycles" if self.cycles else "instructions"
        return f"bytes of {_MEMORIES[objective]}"

    def describe_best_value(self, objective: Objective) -> str:
        memory = _MEMORIES.get(objective)
        return f"least {memory}" if memory else f"fewest {self.label(objective)}"


_MEMORIES = {Objective.FLASH: "flash", Objective.RAM: "RAM"}
_AS_GOOD = f"as good within {NEAR:.0%}"
_EMULATED = Message("it computes the model's integer layers in float", "emulated")
_NOT_RUN = Message("it was not run, but the chosen one was", "not-run")
_UNDECIDED = Code.NO_SAMPLES_TO_JUDGE()
# A candidate that costs more than this many times the best one is not timed on a board: the cycle
# model's error is too small for it to win.
_OUT_OF_REACH = 2
_ONLY_TIMED = "the only usable candidate of those that were timed on the board"
_NOT_TIMED = "it was not timed on the board, but the chosen one was"
# A candidate with such a status might have worked.
_MIGHT_HAVE = (CandidateStatus.FAILED, CandidateStatus.SKIPPED)
_PLAIN = Race()  # the default settings of a race


@dataclass(frozen=True)
class Ranking:
    """The winner, if any, and the reason. `lost` has the reason why each other candidate lost.

    `contenders` are the winner and its close rivals, which lost only by their cost; best first.
    """

    chosen: int | None
    lost: Mapping[int, str]
    won: str = ""
    contenders: Sequence[int] = ()


def rank(
    candidates: Sequence[CandidateReport],
    objective: Objective,
    race: Race = _PLAIN,
    unsampled: Container[int] = (),
) -> Ranking:
    """Choose the best candidate that keeps the limits, and that quantising has not damaged.

    - A verified candidate beats one that was only built.
    - Integer kernels beat a float emulation of a quantised model. The emulation may round exactly
      as the reference does, but kernels that were verified are right by the format's rules too.
    - A candidate whose outputs equal the reference (to the bit, or to float32 rounding) beats one
      of the same form of the model that is only close. How much accuracy quantising has cost is not
      compared here: the limits are for that. The same holds for a chip's own arithmetic once its
      loss is measured; without samples, it loses to any other candidate that was run.
    - Then the lowest cost wins (`contract.requests.race.Race`). An unknown number counts as the
      worst.
    - Of all candidates within 2% of the lowest cost, the one with the least flash and RAM together
      wins.

    `unsampled` are the indices of those that were not run on the user's samples.
    """
    usable = [
        index
        for index, report in enumerate(candidates)
        if report.status in (CandidateStatus.VERIFIED, CandidateStatus.BUILT)
    ]
    broken = {
        index: broken_limits(candidates[index], race.limits, unsampled=index in unsampled)
        for index in usable
    }
    lost = {index: _join_reasons(reasons) for index, reasons in broken.items()}
    remaining = [index for index in usable if not broken[index]]
    # Each rule below removes candidates only if a better kind remains.
    if any(candidates[index].checked for index in remaining):
        unrun = [index for index in remaining if not candidates[index].checked]
        lost |= dict.fromkeys(unrun, _NOT_RUN)
        remaining = [index for index in remaining if candidates[index].checked]
    # With --max-loss these stay, since the winner's loss is then measured.
    # A candidate is undecided if its chip has its own arithmetic, and no samples could judge that.
    undecided = [index for index in remaining if candidates[index].verdict == UNDECIDED]
    if race.limits.loss is None and undecided != remaining:
        lost |= dict.fromkeys(undecided, _UNDECIDED)
        remaining = [index for index in remaining if index not in undecided]
    if not all(candidates[index].emulated for index in remaining):
        lost |= {index: _EMULATED for index in remaining if candidates[index].emulated}
        remaining = [index for index in remaining if not candidates[index].emulated]
    forms = [(report.quantised, report.int8_weights) for report in candidates]
    forms_with_exact = {forms[index] for index in remaining if candidates[index].equal}
    inexact = [i for i in remaining if forms[i] in forms_with_exact and not candidates[i].equal]
    inexact = [index for index in inexact if candidates[index].own_arithmetic is None]
    lost |= {
        index: Message(_describe_output_error(candidates[index]), "inexact") for index in inexact
    }
    remaining = [index for index in remaining if index not in inexact]
    if not remaining:
        return Ranking(None, lost)
    weights = race.of(objective)
    metrics = _RankingMetrics.of(candidates[index] for index in remaining)
    # Costs are logarithms, so adding log(x) allows x times the cost.
    costs = _log_costs({index: candidates[index] for index in remaining}, weights, metrics)
    lowest_cost = min(costs.values())
    near = [index for index in remaining if costs[index] <= lowest_cost + log(1 + NEAR)]
    winner_index = min(
        near, key=lambda index: (*_sort_key(candidates[index], costs[index], metrics), index)
    )
    given_weights = race.weights or weights  # as the user gave them, not scaled
    for index in remaining:
        log_cost_ratio = 0.0 if index in near else costs[index] - costs[winner_index]
        reason = _explain_loss(
            candidates[index], candidates[winner_index], given_weights, log_cost_ratio, metrics
        )
        lost[index] = Message(reason, "outranked")
    won = Message(
        _explain_why_won(candidates, winner_index, remaining, near, given_weights, metrics),
        "chosen",
    )
    close = (index for index in remaining if costs[index] <= lowest_cost + log(_OUT_OF_REACH))
    contenders = sorted(close, key=lambda index: (index != winner_index, costs[index]))
    return Ranking(winner_index, lost | {winner_index: ""}, won, contenders)


def _join_reasons(reasons: Sequence[str]) -> str:
    """Return the limits that a candidate breaks as one message; a single one keeps its own code."""
    if len(reasons) == 1 and isinstance(reasons[0], Message):
        return reasons[0]
    return Message("; ".join(reasons), "over-limit") if reasons else ""


def _describe_output_error(report: CandidateReport) -> str:
    error_text = (
        "" if report.max_rel_error is None else f" ({report.max_rel_error:.2g} of the range)"
    )
    return (
        f"its outputs are only close to the reference's{error_text}, while another's are identical"
    )


def _log_costs(
    reports: Mapping[int, CandidateReport], weights: Mapping[Objective, float], by: _RankingMetrics
) -> dict[int, float]:
    """Return the logarithm of each candidate's cost.

    This is the weighted product model. With x a candidate's time, flash or RAM, and best the lowest
    x of all candidates, log(cost) = Σ weight × log(x / best), summed over the objectives.

    A number that is unknown makes the cost infinite, unless it is unknown for all candidates.
    """
    costs = dict.fromkeys(reports, 0.0)
    for objective, weight in weights.items():
        known_numbers = [n for r in reports.values() if (n := by.value(r, objective)) is not None]
        for index, report in reports.items():
            number = by.value(report, objective)
            if number is not None:
                costs[index] += weight * log(max(number, 1) / max(min(known_numbers), 1))
            elif known_numbers:
                costs[index] = inf
    return costs


def _flash_plus_ram_bytes(report: CandidateReport) -> int | None:
    if report.flash_bytes is None or report.ram_bytes is None:
        return None
    return report.flash_bytes + report.ram_bytes


def _sort_key(
    report: CandidateReport, cost: float, by: _RankingMetrics
) -> tuple[float, float, float, str]:
    """Return the sort key among candidates of similar cost: size, then cost, then speed."""
    size = _flash_plus_ram_bytes(report)
    speed = by.value(report, Objective.LATENCY)
    return (
        inf if size is None else size,
        cost,
        inf if speed is None else speed,
        report.compiler,
    )


def _explain_loss(
    report: CandidateReport,
    winner: CandidateReport,
    weights: Mapping[Objective, float],
    above: float,
    by: _RankingMetrics,
) -> str:
    """Return why a candidate lost to the `winner`. `above` is the log of their cost ratio."""
    numbers = {
        criterion: (by.value(report, criterion), by.value(winner, criterion))
        for criterion in Objective
    }
    if all(loser_figure == winner_figure for loser_figure, winner_figure in numbers.values()):
        return "the same speed, flash and RAM as the chosen one"
    for objective in weights:
        if numbers[objective][0] is None and numbers[objective][1] is not None:
            untimed = by.on_board and objective is Objective.LATENCY
            return _NOT_TIMED if untimed else f"its {by.label(objective)} are not known"
    if above <= 0:
        unknown = [
            by.label(criterion) for criterion in weights if numbers[criterion] == (None, None)
        ]
        alike = f"{' and '.join(unknown)} are not known for either" if unknown else _AS_GOOD
        size = _flash_plus_ram_bytes(report)
        winner_size = _flash_plus_ram_bytes(winner)
        if size is None or winner_size is None or size <= winner_size:
            return alike
        return f"{alike} but larger: {size:,} bytes of flash and RAM together, not {winner_size:,}"
    filled_numbers = {
        criterion: (number or 0, winner_figure or 0)
        for criterion, (number, winner_figure) in numbers.items()
    }
    if len(weights) > 1:
        parts = (
            f"{number / max(winner_figure, 1):.3g} times the chosen one's {by.label(criterion)}"
            for criterion, (number, winner_figure) in filled_numbers.items()
            if criterion in weights
        )
        return f"{', '.join(parts)}: {exp(above):.3g} times its cost ({_weights_text(weights, by)})"
    (only,) = weights
    loser_figure, winner_figure = filled_numbers[only]
    reason = (
        f"{loser_figure:,} {by.label(only)}, "
        f"{loser_figure / max(winner_figure, 1):.3g} times the chosen one's {winner_figure:,}"
    )
    if only is Objective.LATENCY and (report.instructions or inf) < (winner.instructions or 0):
        reason += ": it executes fewer instructions, but on this board they take longer"
    return reason


def _explain_why_won(
    candidates: Sequence[CandidateReport],
    winner_index: int,
    left: Sequence[int],
    near: Sequence[int],
    weights: Mapping[Objective, float],
    by: _RankingMetrics,
) -> str:
    """Return why the winner won among those `left`. `near` are the candidates of similar cost."""
    if len(left) == 1:
        if any(report.status is CandidateStatus.SKIPPED for report in candidates):
            return "the only usable candidate of those that were tried"
        return f"the only candidate that {'can be used' if len(candidates) > 1 else 'was built'}"
    if len(weights) > 1:
        best = f"least cost ({_weights_text(weights, by)})"
    else:
        (only,) = weights
        numbers = [n for i in left if (n := by.value(candidates[i], only)) is not None]
        if not numbers:
            return f"the smallest, since no candidate's {by.label(only)} are known"
        best = f"{by.describe_best_value(only)} ({min(numbers):,})"
    if len(near) == 1:
        by_board = by.on_board and Objective.LATENCY in weights
        count = sum(1 for index in left if not by_board or candidates[index].on_board)
        return f"the {best} of {count}" if count > 1 else _ONLY_TIMED
    size = _flash_plus_ram_bytes(candidates[winner_index])
    small = "" if size is None else f" ({size:,} bytes of flash and RAM together)"
    return (
        f"{len(near)} candidates are within {NEAR:.0%} of the {best}; this is the smallest{small}"
    )


def _weights_text(weights: Mapping[Objective, float], by: _RankingMetrics) -> str:
    parts = (
        f"{by.label(objective)} {weights[objective]:g}"
        for objective in Objective
        if objective in weights
    )
    return f"by weights: {', '.join(parts)}"


def pareto_front(candidates: Sequence[CandidateReport]) -> set[int]:
    """Return the verified candidates that no other one beats in all of flash, RAM and speed.

    More exactly: no other is at least as good in all three and better in one. Candidates with equal
    numbers are all returned. Two candidates are compared by a board's cycles if both have them.
    """
    on_board = {index: report for index, report in enumerate(candidates) if report.on_board}
    if not on_board:
        dominators = _dominators(dict(enumerate(candidates)))
        return {index for index, better_ones in dominators.items() if not better_ones}
    # Compare all by their modelled cycles, and then correct the pairs that were both measured.
    dominators = _dominators(
        {index: _as_modelled(report) for index, report in enumerate(candidates)}
    )
    for index, board_dominators in _dominators(on_board).items():
        dominators[index] = (dominators.get(index, set()) - on_board.keys()) | board_dominators
    return {index for index, better_ones in dominators.items() if not better_ones}


def _as_modelled(report: CandidateReport) -> CandidateReport:
    if report.on_board is None:
        return report
    cycles = report.on_board.modelled_cycles
    return report.model_copy(update={"cycles": cycles, "cycle_level": None, "on_board": None})


def _dominators(candidates: Mapping[int, CandidateReport]) -> dict[int, set[int]]:
    """Return, for each verified candidate, those that beat it on flash, RAM and speed (Pareto)."""
    by = _RankingMetrics.of(r for r in candidates.values() if r.checked)
    points = {
        index: tuple(n for objective in Objective if (n := by.value(report, objective)) is not None)
        for index, report in candidates.items()
        if report.checked
    }
    complete_points = {
        index: point for index, point in points.items() if len(point) == len(Objective)
    }
    return {
        index: {other for other in complete_points if _dominates(complete_points[other], point)}
        for index, point in complete_points.items()
    }


def _dominates(point: Sequence[int], other: Sequence[int]) -> bool:
    return point != other and all(a <= b for a, b in zip(point, other, strict=True))


def make_compile_result(
    candidates: Sequence[CandidateReport],
    objective: Objective,
    race: Race = _PLAIN,
    unsampled: Container[int] = (),
) -> CompileResult:
    """Return the result of a job from the reports of its candidates; see `rank`.

    If no candidate can be used, the job is `failed` if any candidate failed or was skipped, as that
    one might have worked. Otherwise it is `rejected`.
    """
    ranking = rank(candidates, objective, race, unsampled)
    best = pareto_front(candidates)
    final_reports = tuple(
        report.model_copy(update={"lost": ranking.lost.get(index, ""), "pareto": index in best})
        for index, report in enumerate(candidates)
    )
    if ranking.chosen is not None:
        won = final_reports[ranking.chosen].model_copy(update={"won": ranking.won})
        final_reports = (
            *final_reports[: ranking.chosen],
            won,
            *final_reports[ranking.chosen + 1 :],
        )
        digest = candidates[ranking.chosen].action_digest
        return CompileResult(
            status=ResultStatus.DONE,
            action_digest=digest,
            chosen=ranking.chosen,
            candidates=final_reports,
        )
    failed = any(report.status in _MIGHT_HAVE for report in final_reports)
    return CompileResult(
        status=ResultStatus.FAILED if failed else ResultStatus.REJECTED,
        reasons=_explain_no_winner(final_reports, race.limits, failed),
        candidates=final_reports,
    )


def _explain_no_winner(
    candidates: Sequence[CandidateReport], limits: Limits, failed: bool
) -> tuple[str, ...]:
    """Return why no candidate can be used. The candidate that came closest to working is named
    first.

    Compilers that do not read the model's format are left out, unless none reads it.
    """
    if not failed:
        candidates = _drop_futile_refusals(candidates, limits)
    relevant = sorted((r for r in candidates if _is_cause(r, failed)), key=_closest_to_working_key)
    applicable = [r for r in relevant if r.applicable]
    several = len({report.compiler for report in applicable or relevant}) > 1
    # A compiler's name is not enough if its variants break the limits by different amounts.
    breaches = {(report.compiler, report.lost) for report in relevant if report.lost}
    breach_counts = Counter(compiler for compiler, _ in breaches)
    # The variants of a compiler have many reasons in common. Of its estimates for one memory,
    # keep the smallest.
    reasons: dict[object, tuple[int, str]] = {}
    for report in applicable or relevant:
        for reason in _reasons_against_candidate(report):
            text = with_text(reason, f"{report.compiler}: {reason}") if several else reason
            fields = fields_of(reason) if Code.ESTIMATED_TOO_LARGE.matches(reason) else {}
            kind = (report.compiler, fields.get("memory")) if fields else text
            if report.lost and breach_counts[report.compiler] > 1:
                text = with_text(reason, f"{name_of(report)}: {reason}")
            needed = fields.get("needed_bytes")
            entry = needed if isinstance(needed, int) else 0, text
            reasons[kind] = min(entry, reasons.get(kind, entry))
    return tuple(text for _, text in reasons.values())


def _drop_futile_refusals(
    candidates: Sequence[CandidateReport], limits: Limits
) -> Sequence[CandidateReport]:
    """Leave out the refused candidates that would have been stopped for their answers too.

    Every compiler gives a model the same answers, and quantising does not improve them. A chip with
    its own arithmetic says nothing about the others.
    """
    stopped = [
        report
        for report in candidates
        if report.lost and report.own_arithmetic is None
        if report.shortfalls or any(_quality_violations(report, limits))
    ]
    return [
        report
        for report in candidates
        if report.status is not CandidateStatus.REJECTED
        or not any(report.quantised or not other.quantised for other in stopped)
    ]


def _is_cause(report: CandidateReport, failed: bool) -> bool:
    """Return whether `report` helps to explain why its job has `failed`, or else was rejected."""
    if failed and report.status in _MIGHT_HAVE:
        return True
    if failed:
        return bool(report.lost) or report.cause is ReasonCode.OVER_LIMIT
    return report.status is CandidateStatus.REJECTED or bool(report.lost)


def _reasons_against_candidate(report: CandidateReport) -> Iterable[str]:
    return (report.lost,) if report.lost else report.reasons


def _closest_to_working_key(report: CandidateReport) -> tuple[bool, bool, bool, int]:
    """Return a sort key: the closer a candidate came to working, the more its reason helps the
    user.
    """
    return (
        # False sorts first: usable but over a limit, then with a known size, then built at all.
        not (report.lost or report.cause is ReasonCode.OVER_LIMIT),
        report.flash_bytes is None,
        report.action_digest is None,
        len(report.reasons),
    )
