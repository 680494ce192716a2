import pytest

from tests.support.scheduler.candidate_reports import FAILED, REJECTED, VERIFIED, report
from tests.support.scheduler.facts import BOARD, compiler, inspection, summary
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.job.jobs import CandidateJob
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.results.history import RaceRecord
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus
from tinymlaas.contract.tensors import DType
from tinymlaas.scheduler.rules.candidate_jobs import make_job
from tinymlaas.scheduler.rules.candidates import Candidate
from tinymlaas.scheduler.rules.race_history import (
    core_kind_digest,
    make_record,
    merge_race_records,
    model_similarity,
    rank_by_history,
)
from tinymlaas.scheduler.runtime.race_records import read_race_records, store_race_record
from tinymlaas.storage import keys
from tinymlaas.storage.memory import MemoryStore

LATENCY = {Objective.LATENCY: 1.0}
CONV = summary(Conv=DType.FLOAT32, Relu=DType.FLOAT32).model_copy(update={"macs": 1000})
DENSE = summary(Gemm=DType.FLOAT32, Softmax=DType.FLOAT32).model_copy(update={"macs": 1000})


def job(name: str, facts=CONV) -> CandidateJob:
    candidate = Candidate(compiler(name), "generated")
    return make_job(candidate, inspection(facts), name="m", target=BOARD, shapes={}, service="s")


def past(facts, *reports: CandidateReport) -> RaceRecord:
    record = make_record([(facts, report) for report in (*reports, report(REJECTED, compiler="x"))])
    assert record is not None
    return record


def order(jobs: list[str], *records: RaceRecord, facts=CONV, weights=None) -> list[str]:
    return [
        jobs[i] for i in rank_by_history([job(n, facts) for n in jobs], records, weights or LATENCY)
    ]


def test_past_winner_on_a_similar_model_goes_first() -> None:
    record = past(CONV, report(VERIFIED, 300, 1, 9, "a"), report(VERIFIED, 100, 9, 1, "b"))
    assert order(["a", "b"]) == ["a", "b"]
    assert order(["a", "b"], record) == ["b", "a"]
    assert order(["a", "b"], record, weights={Objective.FLASH: 1.0}) == ["a", "b"]
    assert order(["a", "b"], record, weights={Objective.RAM: 1.0}) == ["b", "a"]


def test_past_races_are_weighted_by_model_similarity() -> None:
    convolutions = past(CONV, report(VERIFIED, 900, 1, 1, "a"), report(VERIFIED, 100, 1, 1, "b"))
    dense = past(DENSE, report(VERIFIED, 100, 1, 1, "a"), report(VERIFIED, 900, 1, 1, "b"))
    assert order(["a", "b"], convolutions, dense) == ["b", "a"]
    assert order(["a", "b"], convolutions, dense, facts=DENSE) == ["a", "b"]


def test_untried_candidates_rank_between_past_winners_and_losers() -> None:
    record = past(
        CONV,
        report(VERIFIED, 900, 1, 1, "slow"),
        report(VERIFIED, 100, 1, 1, "fast"),
        report(REJECTED, None, None, None, "refused"),
    )
    found = order(["slow", "refused", "new", "fast"], record)
    assert found == ["fast", "new", "slow", "refused"]


def test_failed_build_does_not_overwrite_race_history() -> None:
    """The reason may have been a full disk."""
    good, bad = report(VERIFIED, 100, 1, 1, "a"), report(FAILED, None, None, None, "a")
    before = past(CONV, good, report(VERIFIED, 900, 1, 1, "b"))
    now = past(CONV, bad, report(VERIFIED, 900, 1, 1, "b"))
    assert [entry.compiler for entry in now.forms[0].entries] == ["b", "x"]
    assert merge_race_records(before, now).forms == before.forms
    assert make_record([(CONV, bad), (CONV, bad), (CONV, good)]) is None


@pytest.mark.parametrize("instructions", [-1, 1 << 61])
def test_implausible_numbers_are_not_recorded_in_race_history(instructions: int) -> None:
    reports = report(VERIFIED, instructions, 1, 1, "a"), report(VERIFIED, 900, 1, 1, "b")
    assert make_record([(CONV, each) for each in reports]) is None


def test_model_similarity_uses_operators_macs_and_dtype() -> None:
    (form,) = past(CONV, report()).forms
    assert model_similarity(CONV, form) == pytest.approx(1.0)
    assert model_similarity(DENSE, form) == 0.0
    tenfold = CONV.model_copy(update={"macs": 10_000})
    assert 0.2 < model_similarity(tenfold, form) < 0.5
    other = CONV.model_copy(update={"dtype": DType.INT8})
    assert model_similarity(other, form) == pytest.approx(0.25)


def test_candidate_rejected_without_a_build_is_not_recorded() -> None:
    facts_alone = report(REJECTED, compiler="r").model_copy(update={"action_digest": None})
    record = past(CONV, facts_alone, report(VERIFIED, 1, 2, 3, "v"))
    (form,) = record.forms
    (entry, _) = form.entries
    assert (entry.compiler, entry.instructions, entry.flash_bytes, entry.ram_bytes) == (
        "v",
        1,
        2,
        3,
    )
    assert form.operators == {"Conv": 1, "Relu": 1}
    assert RaceRecord.model_validate_json(record.model_dump_json()) == record


def test_incomplete_or_single_candidate_race_is_not_recorded() -> None:
    """Otherwise a slow candidate that was verified first would always stay first."""
    done, skipped = report(VERIFIED, 9, 9, 9, "a"), report(CandidateStatus.SKIPPED, compiler="s")
    assert make_record([(CONV, done), (CONV, done), (CONV, skipped)]) is None
    assert make_record([(CONV, done)]) is None


def test_race_history_compares_float_and_quantised_candidates() -> None:
    whole = DENSE.model_copy(update={"digest": "9" * 64, "dtype": DType.INT8})
    results = [(DENSE, report(VERIFIED, 900, 1, 1, "a")), (whole, report(VERIFIED, 100, 1, 1, "b"))]
    record = make_record(results)
    assert record is not None
    jobs = [job("a", DENSE), job("b", whole)]
    assert rank_by_history(jobs, [record], LATENCY) == [1, 0]


def test_race_records_ignore_order_and_merge_for_the_same_model() -> None:
    a, b, c = (report(VERIFIED, n, n, n, name) for n, name in enumerate("abc", 1))
    assert past(CONV, a, b) == past(CONV, b, a)
    assert merge_race_records(past(CONV, a, b), past(CONV, c)) == past(CONV, a, b, c)
    faster = report(VERIFIED, 1, 1, 1, "b")
    assert merge_race_records(past(CONV, a, b), past(CONV, faster)) == past(CONV, a, faster)
    another = CONV.model_copy(update={"digest": "8" * 64})
    assert merge_race_records(past(CONV, a), past(another, b)) == past(another, b)


def test_race_history_is_bounded_and_skips_damaged_records() -> None:
    store, core = MemoryStore(), core_kind_digest(BOARD)
    for number in range(300):
        digest = sha256(f"{number}".encode())
        store_race_record(core, past(CONV.model_copy(update={"digest": digest}), report()), store)
    kept = read_race_records(core, store)
    assert 100 < len(kept) <= 256
    newest = [record for record in kept if record.model_digest == digest]
    assert len(newest) == 1
    key = keys.race_record_key(core, digest)
    bad = newest[0].model_dump_json().replace('"Conv":1', '"Conv":-1')
    store.delete(key)
    store.put_if_absent(key, bad.encode())
    assert len(read_race_records(core, store)) == len(kept) - 1
    store_race_record(core, newest[0], store)
    assert read_race_records(core, store) == kept
