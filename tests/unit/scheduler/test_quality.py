"""A damaged quantised candidate does not win unasked, and ``--limit`` holds for all candidates."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest

from tests.support.scheduler import world as worlds
from tests.support.scheduler.facts import quantisation
from tests.support.scheduler.world import World, built, ended, request
from tests.unit.scheduler.judged_jobs import DATA, LABELS, SAMPLES, compared, recall
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.job.client_messages import JobEnd, JobEnded, JobState
from tinymlaas.contract.job.jobs import Outcome
from tinymlaas.contract.job.pool_messages import JudgeTask, QuantiseTask
from tinymlaas.contract.models.evaluation import Evaluation, MetricLimit, MetricName
from tinymlaas.contract.module.own_arithmetic import OwnArithmetic
from tinymlaas.contract.requests.race import Limits
from tinymlaas.contract.results.quantisation import LayerPrecision, QuantisationOutcome
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus, name_of
from tinymlaas.contract.tensors import DType
from tinymlaas.data.evaluate.evaluation import evaluate
from tinymlaas.data.evaluate.meanings import Context
from tinymlaas.prepare.compression.judging import summarise_loss
from tinymlaas.scheduler.rules.quality import QualityChecks, check_own_arithmetic
from tinymlaas.scheduler.rules.race_rules import broken_limits

WIDER = (LayerPrecision(operator="SUB", origin="", dtype=DType.FLOAT32, reason="its input"),)


def world_with(evaluation: Evaluation | None, layers: Any = None, **more: Any) -> World:
    report = quantisation(0.03).model_copy(update={"evaluation": evaluation, "layers": layers})
    outcome = QuantisationOutcome(model_digest=sha256(b"int8"), report=report)
    return World(quantised={"quantisation": outcome}, **more)


def raced(
    world: World, limits: dict[str, Any] | None = None, only: bool = False, **order: Any
) -> tuple[JobEnd, CandidateReport | None, tuple[CandidateReport, ...]]:
    calibration = {"samples": SAMPLES, "only": only}
    world.submit(request("a", "1", calibration=calibration, race={"limits": limits or {}}, **order))
    end, candidates = ended(world)
    assert end.result is not None
    return end, None if end.result.chosen is None else candidates[end.result.chosen], candidates


@pytest.mark.parametrize("labels", [LABELS, None])
def test_float_model_beats_a_damaged_quantised_model(labels: np.ndarray | None) -> None:
    _, chosen, (plain, damaged) = raced(world_with(compared(0, 60, labels)))
    assert chosen == plain
    assert "the recall of class 'fault'" in damaged.lost
    assert damaged.lost.endswith("--accept-loss allows that")


def evaluate_guesses(count: int, right: int) -> Evaluation:
    """Compare two equal models of two classes, which are `right` in so many of `count` samples."""
    labels = np.arange(count) % 2
    answers = np.eye(2)[np.where(np.arange(count) < right, labels, 1 - labels)]
    return evaluate([answers], [answers], Context(["y"], labels=labels))


def test_float_model_beats_one_that_was_quantised_on_samples_that_it_cannot_read() -> None:
    _, chosen, (plain, quantised) = raced(world_with(evaluate_guesses(200, 104)))
    assert chosen == plain
    assert [reason.code for reason in quantised.shortfalls or ()] == ["quantised-at-chance"]


@pytest.mark.parametrize(
    ("count", "right", "limits", "stops"),
    [
        (200, 104, {}, True),
        (200, 104, {"loss": 0.01}, True),
        (200, 104, {"accept_loss": True}, False),
        (200, 104, {"accept_loss": True, "loss": 0.01}, False),
        (200, 130, {}, False),
        (10, 6, {}, False),  # a model with 80% gets that on one in eight such sets
    ],
)
def test_only_evidence_of_guessing_stops_a_quantisation(
    count: int, right: int, limits: dict[str, Any], stops: bool
) -> None:
    report = quantisation(0.03).model_copy(update={"evaluation": evaluate_guesses(count, right)})
    checks = QualityChecks.from_limits(Limits(**limits), report, quantised=True)
    assert bool(checks and checks.check_evaluation(None, None).broken) == stops


@pytest.mark.parametrize("first", [False, True])
def test_damaged_quantised_only_model_is_rejected_without_accept_loss(first: bool) -> None:
    end, _, _ = raced(world_with(compared(0, 60)), only=True, first=first)
    assert end.state is JobState.REJECTED
    assert "falls from 100% to 40% on 100 samples" in end.reasons[0]
    assert "--accept-loss" in end.reasons[0]
    end, _, _ = raced(world_with(compared(0, 60)), {"accept_loss": True}, only=True, first=first)
    assert end.state is JobState.DONE


@pytest.mark.parametrize(
    ("missed", "layers", "with_state", "races"),
    [
        (60, None, False, True),
        (0, WIDER, True, True),
        (0, WIDER, False, False),
        (0, None, True, False),
    ],
)
def test_int8_weights_race_if_int8_does_harm(missed, layers, with_state, races) -> None:
    facts = {"evaluation": compared(0, 0), "int8_weights": True}
    report = quantisation(0.01).model_copy(update=facts)
    rounded = QuantisationOutcome(model_digest=sha256(b"rounded"), report=report)
    evaluation = compared(0, missed).model_copy(update={"with_state": with_state})
    end, chosen, candidates = raced(world_with(evaluation, layers, rounded=rounded), only=True)
    assert [each.int8_weights for each in candidates] == ([False, True] if races else [False])
    assert chosen.int8_weights or not missed
    assert end.result.quantisation.int8_weights == chosen.int8_weights


def test_a_crash_while_rounding_the_weights_is_reported() -> None:
    _, chosen, candidates = raced(world_with(compared(0, 60), rounding_crashes=True))
    assert not chosen.quantised
    (failed,) = (each for each in candidates if each.int8_weights)
    assert (failed.status, failed.reasons) == (CandidateStatus.FAILED, ("it crashed",))


def test_stored_damaged_candidate_does_not_end_a_first_mode_race() -> None:
    world = world_with(compared(0, 60))
    raced(world, {"accept_loss": True}, only=True)
    world.submit(request("a", "2", calibration={"samples": SAMPLES}, first=True))
    world.run()
    result = world.events[-1].data.result
    assert result is not None
    assert [(each.cached, bool(each.won)) for each in result.candidates] == [
        (False, True),
        (True, False),
    ]


@pytest.mark.parametrize("evaluation", [compared(0, 3), None], ids=["healthy", "older worker"])
def test_a_model_without_measurable_damage_may_win(evaluation: Evaluation | None) -> None:
    end, _, _ = raced(world_with(evaluation), only=True)
    assert end.state is JobState.DONE


@pytest.mark.parametrize(
    ("bound", "allowed"), [(0.8, [True, True]), (0.88, [True, False]), (0.95, [False, False])]
)
def test_limit_applies_to_float_and_quantised_on_calibration_samples(
    bound: float, allowed: list[bool]
) -> None:
    _, chosen, candidates = raced(world_with(compared(10, 15)), recall(bound))
    assert [not each.shortfalls for each in candidates] == allowed
    assert (chosen is not None) == any(allowed)


def test_the_original_meets_any_limit_on_the_difference_from_it() -> None:
    limits = {"metrics": [{"name": "disagreement", "bound": 0.001}]}
    _, chosen, (plain, quantised) = raced(world_with(compared(0, 5, None)), limits)
    assert chosen == plain
    assert quantised.lost == "the disagreement is 0.5%, and must be at most 0.1%"


def test_limit_on_an_unmeasured_metric_is_not_met() -> None:
    end, _, _ = raced(world_with(None), recall(0.5))
    assert end.state is JobState.REJECTED
    assert "was not measured" in end.reasons[0]


@pytest.mark.parametrize(("bound", "state"), [(0.88, JobState.DONE), (0.95, JobState.REJECTED)])
def test_metric_limit_applies_to_a_module_evaluated_on_data(bound: float, state: JobState) -> None:
    own = compared(None, 10)
    world = World(pools={"cc": 1, "dd": 1}, judged={"accuracy": 0.99, "evaluation": own})
    world.submit(request("a", "1", data=DATA, race={"limits": recall(bound)}))
    end, candidates = ended(world)
    assert end.state is state
    work, *_ = (task.work for _, _, task in world.started if isinstance(task.work, JudgeTask))
    assert work.criteria == end.order.criteria
    assert [each.evaluation for each in candidates] == [own if c.won else None for c in candidates]
    if state is JobState.DONE:
        assert world.events[-1].user_notes[0].startswith("cannot tell whether the recall of class")


def test_modules_that_differ_on_data_show_damage_that_the_quantiser_could_not_see(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def distinct(task: Any) -> Outcome:
        instructions = 1 if task.work.job.source_digest == sha256(b"int8") else 5
        facts = {"module_digest": task.action, "instructions": instructions}
        return Outcome(
            report=built(task).report.model_copy(update=facts), archive_digest=task.action
        )

    monkeypatch.setattr(worlds, "built", distinct)
    world = world_with(compared(0, 0))
    answers = iter([compared(None, 0), compared(None, 60)])

    def seconds_of(task: Any) -> float:
        if isinstance(task.work, JudgeTask):  # the one worker takes the float module first
            world.judged = {"accuracy": 0.9, "evaluation": next(answers)}
        return 1.0

    world.seconds_of = seconds_of
    _, chosen, (plain, quantised) = raced(world, data=DATA, sequence=True)
    assert chosen == plain
    assert "falls from 100% to 40%" in quantised.lost


@pytest.mark.parametrize(("sequence", "given"), [(False, True), (True, False)])
def test_the_quantiser_gets_the_data_unless_they_are_a_sequence(
    sequence: bool, given: bool
) -> None:
    world = world_with(None)
    raced(world, data=DATA, sequence=sequence)
    (work,) = (task.work for _, _, task in world.started if isinstance(task.work, QuantiseTask))
    assert (work.data is not None) == given


def test_repaired_model_is_labelled_mixed_precision() -> None:
    _, _, candidates = raced(world_with(compared(0, 0), WIDER))
    assert [*map(name_of, candidates)] == ["cc", "cc mixed"]


def test_the_final_event_has_the_evaluation() -> None:
    judged = {"accuracy": 1.0, "evaluation": compared(None, 0)}
    world = world_with(compared(0, 60), WIDER, judged=judged)
    raced(world, recall(0.999), data=DATA)
    sent = world.events[-1].to_json()
    assert JobEnded.model_validate_json(sent).data == world.events[-1].data
    for word in ("evaluation", "shortfalls", "doubts", "metrics", "mixed"):
        assert word in sent.decode()


def test_false_alarms_are_limited_at_the_originals_threshold() -> None:
    rng = np.random.default_rng(0)
    signal = rng.normal(size=(1000, 20))
    original = signal + rng.normal(0, 0.01, signal.shape)
    module = original + rng.normal(0, 0.008, signal.shape)
    context = Context(["y"], labels=np.zeros(1000, int), signal=signal)
    limit = MetricLimit(name=MetricName.FALSE_ALARMS, bound=0.02)
    limits = Limits(metrics=(limit,), accept_loss=True)
    quality = QualityChecks(limits, True, evaluate([original], [module], context))
    report = CandidateReport(compiler="native", kernels="", status=CandidateStatus.VERIFIED)
    (reason,) = quality.apply_to_report(report, evaluate(None, [module], context)).shortfalls or ()
    assert "false alarms" in reason


FEW_CHANGES = Limits(metrics=(MetricLimit(name=MetricName.DISAGREEMENT, bound=0.01),))


def evaluate_changed_classes(changed: int, samples: int = 1000) -> Evaluation:
    original = np.eye(2)[np.arange(samples) % 2]
    module = np.concatenate([1 - original[:changed], original[changed:]])
    return evaluate([original], [module], Context(["y"]))


def chip_report(evaluation: Evaluation | None, **facts: Any) -> CandidateReport:
    own = OwnArithmetic(reference="r", loss=evaluation and summarise_loss(evaluation), **facts)
    return CandidateReport(
        compiler="npu", kernels="", status=CandidateStatus.BUILT, own_arithmetic=own
    )


def test_max_loss_replaces_the_default_limits_for_a_chips_own_arithmetic() -> None:
    report = chip_report(evaluate_changed_classes(250))
    assert check_own_arithmetic(report, Limits()).shortfalls
    assert check_own_arithmetic(report, Limits(loss=0.3)).shortfalls is None


def test_vendors_quantiser_is_stopped_by_samples_at_chance_as_ours_is() -> None:
    guesses = evaluate_guesses(200, 104)
    quantised = chip_report(guesses, calibration=sha256(b"samples"))
    (reason,) = check_own_arithmetic(quantised, Limits()).shortfalls or ()
    assert reason.code == "quantised-at-chance"
    assert check_own_arithmetic(quantised, Limits(accept_loss=True)).shortfalls is None
    assert check_own_arithmetic(chip_report(guesses), Limits()).shortfalls is None


def test_too_few_samples_for_a_limit_on_a_chips_arithmetic_leave_a_doubt() -> None:
    report = check_own_arithmetic(chip_report(evaluate_changed_classes(0, 20)), FEW_CHANGES)
    assert report.shortfalls is None
    assert "cannot tell whether" in (report.doubts or ("",))[0]


def test_chips_agreement_with_the_quantised_model_does_not_hide_the_quantisers_loss() -> None:
    quality = QualityChecks(FEW_CHANGES, True, evaluate_changed_classes(20))
    own = evaluate_changed_classes(0)
    (reason,) = quality.apply_to_report(chip_report(own), own).shortfalls or ()
    assert "must be at most 1" in reason


@pytest.mark.parametrize("unseen", [False, True])
def test_compilers_own_calibration_samples_do_not_meet_a_limit_on_the_error(unseen: bool) -> None:
    report = chip_report(evaluate_changed_classes(0) if unseen else None, calibration_samples=16)
    broken = broken_limits(report.model_copy(update={"max_rel_error": 0.0}), Limits(error=0.1))
    assert ["its error is not known" in each for each in broken] == ([] if unseen else [True])
