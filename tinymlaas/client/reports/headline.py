"""Words the headline of a job's page and report: whether it fits, its check, and its compiler."""

from __future__ import annotations

from tinymlaas.client.reports.report_text import describe_compiler
from tinymlaas.contract.module.manifest import Level
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus


def describe_outcome(winner: CandidateReport, *, is_trained: bool, has_reasons: bool) -> str:
    """Return the headline of a job whose module is `winner`.

    `has_reasons` means that the job's result lists reasons for a failure. If a training has them
    although it gave a module, its model has learnt nothing, or misses the required accuracy.
    """
    model = "The trained model" if is_trained else "The model"
    if is_trained and has_reasons:
        return f"{model} is not accurate enough."
    code_sentences = (
        f"{_describe_verification(winner)} The compiler was {describe_compiler(winner)}."
        f"{_describe_quantisation(winner)}"
    )
    # A computer with an operating system has no memory map, so nothing was shown to fit.
    if not winner.regions or any(region.free < 0 for region in winner.regions):
        return f"{model} was compiled. {code_sentences}"
    basis = "" if winner.size_level is Level.LINKED else ", going by estimated sizes"
    return f"{model} fits the board{basis}. {code_sentences}"


def _describe_verification(winner: CandidateReport) -> str:
    if (own_arithmetic := winner.own_arithmetic) is not None:
        loss_note = (
            "Its loss of accuracy was measured."
            if own_arithmetic.loss
            else "Add samples to judge it."
        )
        return f"Its code cannot be verified, since the chip rounds in its own way. {loss_note}"
    if winner.status is not CandidateStatus.VERIFIED:
        return "Its code is not verified, since it was not run on this kind of processor."
    is_weak = winner.coverage is not None and winner.coverage.weak
    verified = f"Its code was {'only weakly ' if is_weak else ''}verified against the model"
    if not winner.equal:
        return f"{verified}: the outputs are close, but not equal."
    return f"{verified}."


def _describe_quantisation(winner: CandidateReport) -> str:
    if winner.int8_weights:
        return " The job has quantised its weights to int8."
    if winner.mixed:
        return " The job has quantised it, and kept some layers in a wider type."
    return " The job has quantised it to int8." if winner.quantised else ""
