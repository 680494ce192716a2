"""Tests jobs with a limit on the loss, in the simulated farm."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import pytest

from tests.support.scheduler.compressing_farm import FLASH, LAYER, Farm, _form, lossy, what
from tests.support.scheduler.world import BOARD, Worker, built, ended, request
from tinymlaas.contract.device import MemoryKind
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import ReasonCode
from tinymlaas.contract.job.client_messages import JobName, JobState
from tinymlaas.contract.job.delivery import AckToken
from tinymlaas.contract.job.jobs import Outcome
from tinymlaas.contract.job.order import CompileOrder, Payload
from tinymlaas.contract.job.pool_messages import (
    CompressionOutcome,
    TaskSent,
    TaskStatus,
)
from tinymlaas.contract.models.evaluation import Evaluation, Interval, Metric
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.module.compiler import OwnMemory
from tinymlaas.contract.module.compressed_modules import suggest_compressing
from tinymlaas.contract.module.compression import Student
from tinymlaas.contract.module.coverage import SampleCheck
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus
from tinymlaas.contract.wire import parse
from tinymlaas.scheduler.rules.nearest_miss import find_nearest_miss
from tinymlaas.scheduler.rules.plan import CandidateRow, Plan
from tinymlaas.targets import catalog


def test_nothing_is_compressed_if_the_plain_module_meets_the_limits() -> None:
    farm = Farm(losses={"plain": 0.01})
    farm.submit(lossy("1", 9000))
    end, (only,) = ended(farm)
    assert farm.steps == ["check", "build plain", "measure plain"]
    assert (end.state, only.compression, only.loss.value) == (JobState.DONE, None, 0.01)


def test_a_plain_module_that_loses_too_much_does_not_win() -> None:
    farm = Farm(losses={"plain": 0.03})
    farm.submit(lossy("1", 9000))
    end, candidates = ended(farm)
    assert candidates[0].lost == "its loss is 3%, up to 1% is allowed"
    assert candidates[end.result.chosen].compression.name == "fine"


def test_a_module_that_loses_a_class_does_not_win_with_a_small_mean_loss() -> None:
    whole, none = Interval(value=1, low=0.9, high=1), Interval(value=0, low=0, high=0.1)
    figures = {"samples": 35, "original": whole, "module": none, "loss": whole}
    recall = Metric(name="recall", output="y", part="fault", **figures)
    blind = Evaluation(samples=400, labelled=True, outputs=(), metrics=(recall,))
    farm = Farm(losses={"plain": 0.007}, evaluations={"plain": blind, "fine": blind})
    farm.submit(lossy("1", 9000))
    end, _ = ended(farm)
    assert end.state is JobState.REJECTED
    assert "the recall of class 'fault' falls from 100% to 0%" in end.reasons[0]
    assert not any("it would meet" in reason for reason in end.reasons)


@pytest.mark.parametrize("first", [False, True])
def test_most_accurate_compressed_variant_that_fits_wins(first: bool) -> None:
    farm = Farm()
    farm.submit(lossy("1", 5000, first=first))
    end, candidates = ended(farm)
    assert farm.steps[2:] == ["compress", "build fine", "build middle", "measure middle"]
    assert candidates[end.result.chosen].compression.layers == (LAYER,)
    assert "the model was compressed" in farm.events[0].user_notes[-1]


def test_validation_samples_do_not_choose_the_compressed_variant() -> None:
    farm = Farm(losses={"middle": 0.021, "coarse": 0.0})
    farm.submit(lossy("1", 5000))
    end, _ = ended(farm)
    assert (end.state, farm.steps[-1]) == (JobState.REJECTED, "measure middle")
    assert "the nearest is cc middle: its loss is 2.1%" in end.reasons[0]
    assert "it would meet --max-loss 2.1%" in end.reasons


def test_smallest_variant_is_measured_if_none_fits() -> None:
    farm = Farm(losses={"coarse": 0.05})
    farm.submit(lossy("1", 3000))
    end, _ = ended(farm)
    assert (end.state, farm.steps[-1]) == (JobState.REJECTED, "measure coarse")
    # Its flash was twice the estimate, so it was compressed once more, for half the room.
    goals = [t.work.compressing.goal for _, _, t in farm.started if what(t) == "compress"]
    assert [goal.flash_bytes for goal in goals] == [3000, BOARD.capacity(MemoryKind.FLASH) // 2]
    assert "it would meet --max-flash 4000 --max-loss 5%" in end.reasons
    assert end.reasons[-1].startswith("without compression it takes 9,000 B of flash")


@dataclass
class FasterForms(Farm):
    """Its forms come fastest first, and are students; smaller modules are faster."""

    expected: float | None = None  # of every form; otherwise the slower ones lose less

    def end(self, worker: Worker, status: TaskStatus, **facts: Any) -> None:
        step, _, name = what(worker.task).partition(" ")
        if step == "compress":
            student = Student(samples=2000, generated=True)
            forms = []
            for each in map(_form, ("coarse", "middle", "fine")):
                more = {"student": student, "cycles": FLASH[each.form.name]}
                more["expected_loss"] = self.expected or 1 / FLASH[each.form.name]
                forms.append(each.model_copy(update={"form": each.form.model_copy(update=more)}))
            facts["compression"] = CompressionOutcome(checking="c" * 64, forms=tuple(forms))
        elif step == "build":
            report = facts["outcome"].report.model_copy(update={"instructions": FLASH[name]})
            facts["outcome"] = facts["outcome"].model_copy(update={"report": report})
        return super().end(worker, status, **facts)


@pytest.mark.parametrize(
    ("failing", "winner", "note"),
    [
        ((), "coarse", "a new network, which learnt the original's answers from 2,000 samples"),
        (("coarse",), "middle", "cc coarse was tried first, but lost too much"),
        (("coarse", "middle", "fine"), None, "not compressed: cc coarse loses too much"),
    ],
)
def test_fastest_compresses_a_model_that_fits_and_falls_back_to_slower_modules(
    failing: tuple[str, ...], winner: str | None, note: str
) -> None:
    farm = FasterForms(losses=dict.fromkeys(failing, 0.05))
    farm.submit(lossy("1", 9000, fastest=True))
    end, candidates = ended(farm)
    made = candidates[end.result.chosen].compression
    assert (end.state, made and made.name) == (JobState.DONE, winner)
    assert farm.steps.count("compress") == 1
    assert any(note in each for each in farm.events[0].user_notes)


@pytest.mark.parametrize("fastest", [True, False])
def test_larger_students_are_measured_although_they_are_not_expected_to_lose_less(fastest) -> None:
    farm = FasterForms(losses={"coarse": 0.05, "middle": 0.05}, expected=0.005)
    farm.submit(lossy("1", 8999, fastest=fastest))
    end, candidates = ended(farm)
    assert candidates[end.result.chosen].compression.name == "fine"


def test_given_student_reaches_the_worker() -> None:
    farm = FasterForms()
    farm.submit(lossy("1", 9000, student=Payload.of(b"student", "a")))
    end, candidates = ended(farm)
    (task,) = (task for _, _, task in farm.started if what(task) == "compress")
    assert task.work.compressing.student.digest == sha256(b"student")
    assert candidates[end.result.chosen].compression is not None


@dataclass
class StudentAndPruned(Farm):
    """Its form `fine` is a student, and `coarse` is pruned and expected to lose `expected`."""

    expected: float = 0.6
    prunes_once: bool = False

    def end(self, worker: Worker, status: TaskStatus, **facts: Any) -> None:
        if what(worker.task) == "compress":
            student = Student(samples=2000, generated=True)
            more = {"student": student}, {"expected_loss": self.expected}
            forms = tuple(
                each.model_copy(update={"form": each.form.model_copy(update=changes)})
                for each, changes in zip(map(_form, ("fine", "coarse")), more, strict=True)
            )
            if self.prunes_once and self.steps.count("compress") > 1:
                forms = forms[:1]
            facts["compression"] = CompressionOutcome(checking="c" * 64, forms=forms)
        return super().end(worker, status, **facts)


def test_ruined_pruned_form_is_built_only_after_a_second_round_of_students() -> None:
    farm = StudentAndPruned()
    farm.submit(lossy("1", 5000))
    end, candidates = ended(farm)
    assert farm.steps[2:6] == ["compress", "build fine", "compress", "build coarse"]
    assert candidates[end.result.chosen].compression.name == "coarse"


def test_form_of_an_earlier_round_is_among_the_variants_of_its_module() -> None:
    farm = StudentAndPruned(prunes_once=True)
    farm.submit(lossy("1", 5000))
    end, candidates = ended(farm)
    made = candidates[end.result.chosen].compression
    assert made.name == "coarse"
    assert [(e.name, e.expected_loss) for e in made.variants] == [("fine", 0), ("coarse", 0.6)]


@pytest.mark.parametrize("expected", [0.005, 0.6])
def test_pruned_form_is_measured_if_a_generated_student_loses_too_much(expected: float) -> None:
    farm = StudentAndPruned(losses={"fine": 0.05}, expected=expected)
    farm.submit(lossy("1", 6000))
    end, candidates = ended(farm)
    assert farm.steps[-4:] == ["build fine", "measure fine", "build coarse", "measure coarse"]
    assert candidates[end.result.chosen].compression.name == "coarse"
    assert any("fine was tried first" in each for each in farm.events[0].user_notes)


def test_student_is_the_nearest_miss_if_the_pruned_form_loses_more() -> None:
    farm = StudentAndPruned(losses={"fine": 0.05, "coarse": 0.5})
    farm.submit(lossy("1", 6000))
    end, _ = ended(farm)
    assert (end.state, farm.steps.count("compress")) == (JobState.REJECTED, 1)
    assert "the nearest is cc fine" in end.reasons[0]


@pytest.mark.parametrize("instructions", [None, 10**9])
def test_compression_gets_the_boards_timing_unless_instructions_are_limited(
    instructions: int | None,
) -> None:
    farm, board = Farm(), catalog.get("nucleo-l4r5zi")
    race = {"limits": {"flash_bytes": 6000, "loss": 0.01, "instructions": instructions}}
    samples = {"samples": Payload.of(b"samples", "a"), "only": True}
    farm.submit(request("a", "1", calibration=samples, race=race, board=None, device=board))
    ended(farm)
    task = next(task for _, _, task in farm.started if what(task) == "compress")
    assert board.timing.wait_states
    assert task.work.compressing.timing == (None if instructions else board.timing)


def test_rejection_for_size_suggests_max_loss() -> None:
    farm = Farm(judged={"check": SampleCheck()}, without_result=("measure",))
    farm.submit(lossy("1", 3000, loss=None))
    assert ended(farm)[0].state is JobState.REJECTED
    assert suggest_compressing() in farm.events[0].user_notes


def test_max_loss_is_not_suggested_where_it_would_be_refused() -> None:
    farm = Farm(judged={"check": SampleCheck()}, without_result=("measure",))
    farm.submit(lossy("1", 3000, loss=None, sequence=True))
    assert ended(farm)[0].state is JobState.REJECTED
    assert suggest_compressing() not in farm.events[0].user_notes


@dataclass
class SmallChip(Farm):
    """Its compiler has 1,800 B of its own, and a module needs half of its `FLASH` there."""

    def _done(self, worker: Worker) -> None:
        step, _, name = what(worker.task).partition(" ")
        if step != "build":
            return super()._done(worker)
        own = OwnMemory(needed_bytes=FLASH[name] // 2, available_bytes=1800)
        refusal = {"status": CandidateStatus.REJECTED, "reason_code": ReasonCode.TOO_LARGE}
        report = built(worker.task).report.model_copy(
            update=refusal | {"own_memory": own, "module_digest": None}
        )
        return self.end(worker, TaskStatus.DONE, outcome=Outcome(report=report))


def test_accelerator_memory_becomes_the_compression_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ModelSummary, "quantised", True)
    farm = SmallChip()
    farm.submit(lossy("1", 9000))
    assert ended(farm)[0].state is JobState.REJECTED
    first, *_ = (t.work.compressing.goal for _, _, t in farm.started if what(t) == "compress")
    assert (first.flash_bytes, first.own_memory.needed_bytes) == (1800, 4500)
    assert first.options == {"packing": "none"}


@pytest.mark.parametrize("ram_bytes", [1, 1000])
def test_accelerator_is_the_nearest_miss_if_no_module_fits(ram_bytes: int) -> None:
    too_large = CandidateReport(
        compiler="any",
        kernels="",
        status=CandidateStatus.REJECTED,
        reason_code=ReasonCode.TOO_LARGE,
    )
    on_cpu = too_large.model_copy(update={"flash_bytes": 4000, "ram_bytes": ram_bytes})
    memory = OwnMemory(needed_bytes=4500, available_bytes=1800)
    on_chip = too_large.model_copy(update={"own_memory": memory})
    order = CompileOrder(tenant="acme", model=Payload.of(b"model", "acme"), board="host")
    plan = Plan(order, table=[CandidateRow(report=on_cpu), CandidateRow(report=on_chip)])
    assert find_nearest_miss(plan).report is on_chip


def test_originals_with_the_same_compressed_model_share_no_module() -> None:
    """Its provenance names the original, which may be another tenant's."""
    farm = Farm()
    for name in ("one", "other"):
        farm.submit(lossy(name, 5000, model=name))
    farm.run()
    jobs = [task.work.job for _, _, task in farm.started if what(task) == "build middle"]
    assert {job.compressed_from for job in jobs} == {sha256(b"one"), sha256(b"other")}
    assert len({job.action_digest for job in jobs}) == 2


@pytest.mark.parametrize(("data", "said"), [(None, True), (b"samples", True), (b"data", False)])
def test_loss_measured_on_calibration_samples_gets_a_note(data: bytes | None, said: bool) -> None:
    farm = Farm()
    farm.submit(lossy("1", 9000, data=data and Payload.of(data, "a")))
    assert ended(farm)[0].state is JobState.DONE
    assert (
        any("the int8 model was calibrated with" in note for note in farm.events[0].user_notes)
        == said
    )


def test_jobs_share_a_compression_and_it_stops_when_none_needs_it() -> None:
    farm = Farm(seconds_of=lambda task: 10.0 if what(task) == "compress" else 0.1)
    for job in "12":
        farm.submit(lossy(job, 5000))
    farm.run()
    assert [event.data.state for event in farm.events] == [JobState.DONE] * 2
    assert len(farm.steps) == len({*farm.steps})

    farm.submit(lossy("3", 4900))
    farm.run(farm.now + 5)
    assert farm.steps[-1] == "compress"
    farm.core.cancel(JobName(tenant="a", job_id="3"), AckToken("control", farm.epoch, 0))
    farm.settle()
    assert farm.events[-1].data.state is JobState.CANCELLED
    assert not any(worker.task for worker in farm.workers)


def test_time_budget_stops_a_compression() -> None:
    farm = Farm(seconds_of=lambda task: 100.0 if what(task) == "compress" else 0.1)
    farm.beats(50)
    farm.submit(lossy("1", 5000, budget=5.0))
    end, _ = ended(farm)
    assert end.state is JobState.FAILED
    assert "compress: not finished within the budget of 5 s" in end.reasons
    assert farm.now < 20


@pytest.mark.parametrize("step", ["check", "compress", "measure"])
def test_an_answer_without_a_result_cannot_satisfy_a_loss_limit(step: str) -> None:
    farm = Farm(without_result=(step,))
    farm.submit(lossy("1", 5000))
    end, _ = ended(farm)
    assert end.state is JobState.FAILED
    assert any("returned no result" in reason for reason in end.reasons)


def test_the_messages_of_a_compression_are_read_as_they_were_sent() -> None:
    farm = Farm()
    farm.submit(lossy("1", 5000, columns=("x", "y")))
    ended(farm)
    tasks = [TaskSent(id="1", source="s", data=task) for _, _, task in farm.started]
    assert any(b'"sensor"' in event.to_json() for event in tasks)
    for event in (*tasks, farm.events[0]):
        assert parse(event.to_json(), type(event)).data.model_dump() == event.data.model_dump()
