import pytest

from tests.support.scheduler.candidate_reports import BUILT, FAILED, REJECTED, VERIFIED, report
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.results.report import (
    ResultStatus,
)
from tinymlaas.scheduler.rules.race_rules import make_compile_result, rank


@pytest.mark.parametrize(
    ("objective", "best"), [(Objective.LATENCY, 0), (Objective.FLASH, 1), (Objective.RAM, 2)]
)
def test_objective_decides_the_winning_candidate(objective: Objective, best: int) -> None:
    candidates = [report(VERIFIED, 1, 9, 9), report(VERIFIED, 9, 1, 8), report(VERIFIED, 8, 8, 1)]
    assert rank(candidates, objective).chosen == best


@pytest.mark.parametrize("objective", Objective)
def test_verified_and_measured_candidates_rank_first(objective: Objective) -> None:
    assert rank([report(BUILT, 1, 1, 1), report(VERIFIED, 9, 9, 9)], objective).chosen == 1
    assert rank([report(VERIFIED), report(VERIFIED, 9, 9, 9)], objective).chosen == 1
    assert rank([report(FAILED, 1, 1, 1), report(REJECTED, 1, 1, 1)], objective).chosen is None
    assert rank([], objective).chosen is None


def test_accurate_candidate_ranks_above_a_faster_inaccurate_one() -> None:
    off = report(VERIFIED, 1).model_copy(update={"max_rel_error": 0.07, "bit_exact": False})
    rounded = report(VERIFIED, 9).model_copy(update={"max_rel_error": 4e-7, "bit_exact": False})
    exact = report(VERIFIED, 10).model_copy(update={"max_rel_error": 0.0, "bit_exact": True})
    assert rank([off, exact], Objective.LATENCY).chosen == 1
    assert rank([off, exact, rounded], Objective.LATENCY).chosen == 2
    assert rank([off], Objective.LATENCY).chosen == 0


def test_ties_are_broken_by_other_metrics_and_then_by_name() -> None:
    assert (
        rank([report(VERIFIED, 5, 9, 1), report(VERIFIED, 5, 8, 1)], Objective.LATENCY).chosen == 1
    )
    assert rank([report(compiler="b"), report(compiler="a")], Objective.LATENCY).chosen == 1
    assert rank([report(), report()], Objective.LATENCY).chosen == 0


def test_job_is_done_with_a_winner_even_if_other_candidates_failed() -> None:
    result = make_compile_result([report(FAILED, reasons=("broke",)), report()], Objective.LATENCY)
    assert (result.status, result.chosen, result.reasons) == (ResultStatus.DONE, 1, ())
    assert result.action_digest == "a" * 64


def test_job_without_a_winner_fails_if_any_candidate_failed_else_is_rejected() -> None:
    no, broke = report(REJECTED, reasons=("no",)), report(FAILED, reasons=("broke",))
    failed = make_compile_result([no, broke], Objective.LATENCY)
    assert (failed.status, failed.reasons, failed.chosen) == (ResultStatus.FAILED, ("broke",), None)
    rejected = make_compile_result([no, no], Objective.LATENCY)
    assert (rejected.status, rejected.reasons) == (ResultStatus.REJECTED, ("no",))


@pytest.mark.parametrize(
    ("stops_int8", "reasons"), [(False, {"stop"}), (True, {"a: stop", "b: no floats"})]
)
def test_a_stop_for_the_answers_hides_refusals_that_it_would_have_hit_too(stops_int8, reasons):
    stop = {"shortfalls": ("stop",), "quantised": stops_int8}
    candidates = [
        report(compiler="a").model_copy(update=stop),
        report(REJECTED, compiler="b", reasons=("no floats",)),
        report(REJECTED, compiler="c", reasons=("no int8",)).model_copy(update={"quantised": True}),
    ]
    assert set(make_compile_result(candidates, Objective.LATENCY).reasons) == reasons


def test_reasons_name_the_compiler_where_there_are_several() -> None:
    candidates = [
        report(REJECTED, compiler="a", reasons=("x",)),
        report(REJECTED, compiler="b", reasons=("y", "z")),
    ]
    assert make_compile_result(candidates, Objective.RAM).reasons == ("a: x", "b: y", "b: z")


def test_reasons_of_the_closest_candidate_come_first() -> None:
    facts = report(REJECTED, compiler="a", reasons=("does not read it",))
    facts = facts.model_copy(update={"action_digest": None})
    tried = report(REJECTED, compiler="b", reasons=("refused in compiling",))
    large = report(REJECTED, flash=9, compiler="c", reasons=("does not fit",))
    found = make_compile_result([facts, tried, large], Objective.LATENCY).reasons
    assert found == ("c: does not fit", "b: refused in compiling", "a: does not read it")
