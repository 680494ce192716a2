"""Records how candidates ranked in past jobs, so that likely winners are built first.

One such comparison of candidates is a *race*. Each kind of CPU core has 256 slots for races, and a
model's digest selects the slot. So storage is bounded, and a new race replaces an old one.

A *form* is the original or a quantised version of the model. A cost is a logarithm, so log(10)
means ten times the cost of the best candidate.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from math import log, log1p, sqrt

from pydantic import ValidationError

from tinymlaas.contract.compiler_names import RAM_LIMIT
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.digest import digest_of
from tinymlaas.contract.errors import ReasonCode
from tinymlaas.contract.job.jobs import CandidateJob
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.requests.race import objective_value
from tinymlaas.contract.results.history import PastCandidateResult, PastVariantResults, RaceRecord
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus

_UNUSABLE_COST = log(10)  # cost of a candidate that did not work, relative to the best
_UNTRIED_COST = log(1.5)  # cost of a candidate that was never tried with a similar model
# The similarity of two models is multiplied by this if their formats or element types differ.
_OTHER_DTYPE = 0.25


def core_kind_digest(target: CapabilityClass) -> str:
    """Return a digest that identifies a board's kind of core: its capabilities without memory."""
    return digest_of(target.model_dump(mode="json", exclude={"memory"}))


def make_record(results: Sequence[tuple[ModelSummary, CandidateReport]]) -> RaceRecord | None:
    """Return the history record of a job's candidate comparison, or None if it is of no use.

    That is so if nothing was compared, if some candidates were skipped (the winner may not be the
    best), or if a number is out of range, as when a faulty module has overwritten its counter.
    Failed candidates are left out: the fault may be ours, such as a full disk.
    """
    if any(report.status is CandidateStatus.SKIPPED for _, report in results):
        return None
    forms: dict[str, tuple[ModelSummary, list[CandidateReport]]] = {}
    for summary, report in results:
        is_recorded = report.action_digest is not None  # otherwise it was rejected without a build
        is_recorded &= RAM_LIMIT not in report.options  # each limit would add an entry
        is_recorded &= (
            report.cause is not ReasonCode.OVER_LIMIT
        )  # that says nothing about other jobs
        if is_recorded and report.status is not CandidateStatus.FAILED:
            forms.setdefault(summary.digest, (summary, []))[1].append(report)
    if sum(len(reports) for _, reports in forms.values()) < 2:
        return None
    try:
        return RaceRecord(
            model_digest=next(iter(forms)),
            forms=tuple(_raced_variant(summary, reports) for summary, reports in forms.values()),
        )
    except ValidationError:
        return None


def _raced_variant(summary: ModelSummary, reports: Iterable[CandidateReport]) -> PastVariantResults:
    """Return the record of one form of the model, with the results of its candidates."""
    entries = (
        PastCandidateResult(
            compiler=report.compiler,
            kernels=report.kernels,
            options=report.options,
            status=report.status,
            instructions=report.instructions,
            flash_bytes=report.flash_bytes,
            ram_bytes=report.ram_bytes,
        )
        for report in reports
    )
    return PastVariantResults(
        format=summary.format,
        dtype=summary.dtype,
        macs=summary.macs,
        operators=_count_operators(summary),
        entries=tuple(sorted(entries, key=_candidate_identity)),
    )


def _candidate_identity(entry: PastCandidateResult) -> tuple[str, str, list[tuple[str, str]]]:
    return entry.compiler, entry.kernels, sorted(entry.options.items())


def merge_race_records(old: RaceRecord, new: RaceRecord) -> RaceRecord:
    """Merge two records of candidate results for the same model, preferring `new`'s entries."""
    if (old.model_digest, len(old.forms)) != (new.model_digest, len(new.forms)):
        return new
    forms = []
    for old_form, new_form in zip(old.forms, new.forms, strict=True):
        new_identities = [_candidate_identity(entry) for entry in new_form.entries]
        old_entries = [
            entry for entry in old_form.entries if _candidate_identity(entry) not in new_identities
        ]
        entries = tuple(sorted([*new_form.entries, *old_entries], key=_candidate_identity))
        forms.append(new_form.model_copy(update={"entries": entries}))
    return new.model_copy(update={"forms": tuple(forms)})


def rank_by_history(
    jobs: Sequence[CandidateJob],
    records: Sequence[RaceRecord],
    weights: Mapping[Objective, float],
) -> list[int]:
    """Return the indices of the candidates, ordered by how well they did with similar models.

    Without history the order is unchanged. A candidate's expected cost is the mean logarithm of its
    cost relative to the best in each past comparison. More similar models have more weight.
    """
    scores = [_score_from_history(job, records, weights) for job in jobs]
    return sorted(range(len(jobs)), key=lambda index: (scores[index], index))


def _score_from_history(
    job: CandidateJob, records: Sequence[RaceRecord], weights: Mapping[Objective, float]
) -> float:
    weighted_costs = total_similarity = 0.0
    for record in records:
        for form, costs in _relative_costs(record, weights):
            similarity = model_similarity(job.task.summary, form)
            for entry, cost in zip(form.entries, costs, strict=True):
                if _is_same_candidate(entry, job):
                    weighted_costs += similarity * cost
                    total_similarity += similarity
    return weighted_costs / total_similarity if total_similarity else _UNTRIED_COST


def _is_same_candidate(entry: PastCandidateResult, job: CandidateJob) -> bool:
    task = job.task
    job_identity = (job.compiler, task.kernels, task.options)
    return (entry.compiler, entry.kernels, entry.options) == job_identity


def _relative_costs(
    record: RaceRecord, weights: Mapping[Objective, float]
) -> list[tuple[PastVariantResults, list[float]]]:
    """Return the cost of each candidate in a race, relative to the best."""
    raw = [[_cost(entry, weights) for entry in form.entries] for form in record.forms]
    least = min((cost for form in raw for cost in form if cost is not None), default=0.0)
    return [
        (
            form,
            [
                _UNUSABLE_COST if cost is None else min(cost - least, _UNUSABLE_COST)
                for cost in costs
            ],
        )
        for form, costs in zip(record.forms, raw, strict=True)
    ]


def _cost(entry: PastCandidateResult, weights: Mapping[Objective, float]) -> float | None:
    """Return Σ weight × log(time, flash or RAM), or None if the candidate cannot be compared."""
    if entry.status is not CandidateStatus.VERIFIED:
        return None
    cost = 0.0
    for objective, weight in weights.items():
        number = objective_value(entry, objective)
        if number is None:
            return None
        cost += weight * log(max(number, 1))
    return cost


def model_similarity(summary: ModelSummary, form: PastVariantResults) -> float:
    """Return the similarity of two models from 0 to 1, by operators, MACs and element type.

    similarity = type factor × cosine / (1 + |log(ratio of MACs)|). The cosine is that between the
    two vectors of log(1 + count), which have an element for each kind of operator.
    """
    type_factor = (
        1.0 if (summary.format, summary.dtype) == (form.format, form.dtype) else _OTHER_DTYPE
    )
    log_mac_ratio = abs(log(max(summary.macs, 1) / max(form.macs, 1)))
    return (
        type_factor
        * _cosine_similarity(_count_operators(summary), form.operators)
        / (1 + log_mac_ratio)
    )


def _count_operators(summary: ModelSummary) -> dict[str, int]:
    counts: dict[str, int] = defaultdict(int)
    for use in summary.operators:
        counts[use.name] += len(use.indices)
    return dict(counts)


def _cosine_similarity(first: Mapping[str, int], other: Mapping[str, int]) -> float:
    dot = sum(log1p(first[name]) * log1p(other[name]) for name in first.keys() & other.keys())
    lengths = [sqrt(sum(log1p(n) ** 2 for n in counts.values())) for counts in (first, other)]
    return dot / (lengths[0] * lengths[1]) if all(lengths) else 0.0
