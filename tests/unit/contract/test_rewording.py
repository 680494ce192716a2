"""Each decision that involves a message is the same when all messages have another wording.

The messages pass through JSON on their way, as they do between processes.
"""

from __future__ import annotations

import re
from unittest.mock import Mock

import pytest

from tests.support.devices.counting_fleet import Counting
from tests.support.project.project import ROOT
from tests.support.rewording import MARK, reword_messages
from tests.support.scheduler import compressing_farm, outages, races
from tests.support.scheduler.world import BOARD, World, ended
from tinymlaas.client.diagnostics.doctor import trial_jobs
from tinymlaas.client.reports.summary import notes_to_show
from tinymlaas.contract.codes import Code, code_of, fields_of
from tinymlaas.contract.errors import DoesNotFit, Failure
from tinymlaas.contract.fleets.rollout_status import (
    KEY_REVOKED,
    Command,
    RolloutDetail,
    RolloutSummary,
)
from tinymlaas.contract.job.client_messages import JobChanged, JobEnded, JobName, JobState
from tinymlaas.contract.job.delivery import Reply
from tinymlaas.contract.job.job_status import unfinished_job_status
from tinymlaas.contract.module.compiler import Estimate, SitsOut
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.requests.race import Limits, Race
from tinymlaas.contract.results.report import CandidateReport, CompileResult
from tinymlaas.contract.wire import parse_stored
from tinymlaas.scheduler.rules.race_rules import make_compile_result
from tinymlaas.workers.build.compiling.size_estimate import check_estimate_fits


@pytest.fixture(params=["as written", "reworded"])
def wording(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if request.param == "reworded":
        reword_messages(monkeypatch)
        assert Code.CANCELLED().startswith(MARK)
        assert Failure("any reason").reasons[0].startswith(MARK)


def received_end(world: World) -> JobEnded:
    return parse_stored(world.events[-1].to_json(), JobEnded)


def rejected_by_estimate(compiler: str, flash: int) -> CandidateReport:
    with pytest.raises(DoesNotFit) as raised:
        check_estimate_fits(Estimate(flash_bytes=flash, flash_at_least=flash, ram_bytes=0), BOARD)
    reasons = raised.value.reasons
    report = CandidateReport(compiler=compiler, kernels="", status="rejected", reasons=reasons)
    return parse_stored(report.model_dump_json().encode(), CandidateReport)


def test_a_rejection_names_the_smallest_estimate_of_each_compiler(wording: None) -> None:
    needs = [("a", 9 << 30), ("a", 7 << 30), ("a", 8 << 30), ("b", 10 << 30)]
    result = make_compile_result([rejected_by_estimate(*each) for each in needs], Objective.LATENCY)
    assert (result.status, len(result.reasons)) == ("rejected", 2)
    assert [fields_of(each)["needed_bytes"] for each in result.reasons] == [7 << 30, 10 << 30]


def test_each_usable_candidate_has_a_code_for_why_it_won_or_lost(wording: None) -> None:
    usual = {"kernels": "", "status": "verified", "bit_exact": True, "ram_bytes": 1, "cycles": 100}
    differences = {
        "chosen": {},
        "outranked": {"cycles": 200},
        "not-run": {"status": "built"},
        "emulated": {"emulated": True},
        "inexact": {"bit_exact": False},
        "over-limit": {"ram_bytes": 3},
    }
    reports = [CandidateReport(compiler=name, **usual | own) for name, own in differences.items()]
    result = make_compile_result(reports, Objective.LATENCY, Race(limits=Limits(ram_bytes=2)))
    read = parse_stored(result.model_dump_json().encode(), CompileResult)
    assert [code_of(each.won or each.lost) for each in read.candidates] == [*differences]


def test_only_details_show_the_compilers_that_did_not_race(wording: None) -> None:
    world = races.farm({"tvm": {"sits_out": (SitsOut(why="too slow"),)}})
    assert races.raced(world) == ["native/portable"]
    notes = received_end(world).user_notes
    assert (len(notes_to_show(notes, details=True)), notes_to_show(notes, details=False)) == (1, [])


def test_a_compressed_module_wins_and_its_note_is_left_to_the_summary(wording: None) -> None:
    world = compressing_farm.Farm()
    world.submit(compressing_farm.lossy("1", 5000))
    end, candidates = ended(world)
    assert (end.state, candidates[end.result.chosen].compression.name) == ("done", "middle")
    notes = received_end(world).user_notes
    hidden = set(notes) - set(notes_to_show(notes, details=False))
    assert [code_of(note) for note in hidden] == ["compressed"]


def test_doctor_gives_up_on_a_job_that_waits_for_the_operator(wording: None) -> None:
    world = outages.begun(World())
    outages.deny(world)
    outages.wait(world, 1)
    world.core.answer_status_query(JobName(tenant="a", job_id="1"), Reply("reply.me"))
    world.settle()
    standing = parse_stored(world.replies[-1][1].to_json(), JobChanged).data
    tester, job = trial_jobs._PoolTester(Mock(), 1e6, None), Mock(id="1")
    with pytest.raises(Failure):
        tester._give_up_if_stuck(job, unfinished_job_status(standing, JobState.COMPILING))
    job.cancel.assert_called_once()


def test_resume_lets_a_restarted_rollout_pass_without_enough_evidence(wording: None) -> None:
    world = Counting(20, inferences=0.01)
    world.start(groups=("5", "100%"))
    assert world.run(200) == [5]
    world.restart()
    (rollout,) = world.rollouts
    assert code_of(rollout.status().detail.why) == "not-enough-evidence"
    assert world.run(50) == []  # until it has heard from its devices again
    assert rollout.status().detail.evidence.waiting
    rollout.apply_command(Command.RESUME, world.now)
    assert rollout.status().gates.approved
    assert world.run(10) == [15]


@pytest.mark.parametrize(
    "counted",
    [
        {"reasons": {"in other words": 3}, "detail": RolloutDetail(revoked=3)},
        {"reasons": {KEY_REVOKED: 3}, "detail": RolloutDetail()},  # by a released server
    ],
)
def test_devices_that_lost_a_module_to_a_revoked_key_are_counted(counted: dict) -> None:
    assert RolloutSummary(rollout_id="r", model="m", version=1, **counted).revoked == 3


MESSAGE = r"\b(?:reason|note|remark|hint|why|doubt|trouble|shortfall)s?(?:\[\w+\])?\)?"
READS_TEXT = re.compile(
    rf"{MESSAGE}\.(?:(?:starts|ends)with|remove(?:pre|suf)fix|replace|r?partition)\("
    rf"|str\({MESSAGE} [=!]= |{MESSAGE} [=!]= _?[A-Z_]+\b"
)
NO_WORDING = {
    "tinymlaas/client/workflows/compilation.py",  # puts the user's file name in place of the farm's
    "tinymlaas/client/ci_gate/checking.py",  # takes a scratch folder out of paths
    "tinymlaas/data/samples/folders/data_sets.py",  # groups notes without their file's name
    "tinymlaas/data/samples/training_sets/path_doubts.py",  # finds its note by its own constant
    "tinymlaas/models/graph/from_onnx/decompositions/table.py",  # takes the operator's name off
    "tinymlaas/sandbox/zygotes.py",  # reads what bubblewrap prints
    "tinymlaas/module/verify/simulators/simavr.py",  # reads what the test firmware prints
}


def test_no_source_searches_or_edits_the_text_of_a_message() -> None:
    folders = ("tinymlaas", "broker", "scheduler", "storage", "workers", "examples", "benchmarks")
    files = (file for folder in folders for file in (ROOT / folder).rglob("*.py"))
    found = {str(f.relative_to(ROOT)) for f in files if READS_TEXT.search(f.read_text("utf-8"))}
    assert found == NO_WORDING
