"""Jobs that begin with recordings, in the simulated farm."""

from __future__ import annotations

import pytest

from tests.support.scheduler.training_farm import TRAINED, TrainingFarm, trains
from tests.support.scheduler.world import ended, request
from tinymlaas.contract.job.client_messages import JobName, JobState
from tinymlaas.contract.job.delivery import AckToken
from tinymlaas.contract.job.pool_messages import PREPARE_POOL
from tinymlaas.contract.job.training import TrainingOutcome
from tinymlaas.contract.models.evaluation import Interval
from tinymlaas.scheduler.rules.training import list_shortfalls


def test_the_trained_model_is_compiled_and_the_record_keeps_the_order_as_given() -> None:
    farm = TrainingFarm()
    farm.submit(request("a", "1", training={"seed": 3}, race={"limits": {"flash_bytes": 900}}))
    end, _ = ended(farm)
    training, inspection, build = (task.work for _, _, task in farm.started[:3])
    assert (training.training.asked.seed, training.training.flash_bytes) == (3, 900)
    assert inspection.model.digest == build.job.source_digest == TRAINED.model
    assert build.job.classes == ("up", "down")
    assert (end.state, end.order.training.seed, end.order.data) == (JobState.DONE, 3, None)
    assert "a note of the search" in farm.events[0].user_notes


def test_the_training_task_has_the_capacity_of_an_updatable_module() -> None:
    farm = TrainingFarm()
    farm.submit(request("a", "1", training={}, updatable=True, capacity=2048))
    farm.run(until=30)
    assert [task.work.training.capacity for _, _, task in farm.started] == [2048]


def test_trainings_leave_a_worker_for_new_models_and_equal_ones_run_once() -> None:
    farm = TrainingFarm(pools={"cc": 1, PREPARE_POOL: 2})
    for number, seed in enumerate((0, 1, 1)):
        farm.submit(request("a", f"long-{number}", training={"seed": seed}))
    farm.submit(request("b", "small", model="small"))
    farm.run(until=60)
    assert [each.data.job_id for each in farm.events] == ["small"]
    farm.run()
    assert [each.data.state for each in farm.events] == [JobState.DONE] * 4
    assert sum(trains(task) for _, _, task in farm.started) == 2


def test_cancelling_stops_the_training() -> None:
    farm = TrainingFarm()
    farm.submit(request("a", "1", training={}))
    farm.run(until=30)
    assert any(trains(each.task) for each in farm.workers)
    farm.core.cancel(JobName(tenant="a", job_id="1"), AckToken("control", 1, 1))
    farm.dispatch()
    farm.run(until=40)
    assert [each.data.state for each in farm.events] == [JobState.CANCELLED]
    assert not any(each.task for each in farm.workers)


def test_recordings_that_a_worker_refuses_are_rejected() -> None:
    refusal = {"refused": True, "reasons": ("they have no labels",)}
    farm = TrainingFarm(answer=refusal)
    farm.submit(request("a", "1", training={}))
    rejected, _ = ended(farm)
    assert (rejected.state, rejected.reasons) == ("rejected", refusal["reasons"])


@pytest.mark.parametrize(("farm_judges", "state"), [(False, "done"), (True, "rejected")])
def test_a_useless_model_is_delivered_only_to_a_client_that_judges_it(
    farm_judges: bool, state: str
) -> None:
    report = TRAINED.report.model_copy(update={"learnt": False})
    outcome = TrainingOutcome(trained=TRAINED.model_copy(update={"report": report}))
    farm = TrainingFarm(answer={"training": outcome})
    farm.submit(request("a", "1", training={}, prepared={"farm_judges": farm_judges}))
    end, _ = ended(farm)
    assert (end.state, "has learnt nothing" in end.reasons[0]) == (state, True)


@pytest.mark.parametrize("auc", [None, 1.0])
@pytest.mark.parametrize(("alarms", "codes"), [(0.49, []), (0.5, ["mostly-false-alarms"])])
def test_a_detector_with_half_false_alarms_is_rejected_whatever_its_auc(
    auc: float | None, alarms: float, codes: list[str]
) -> None:
    figures = {
        "false_alarms": Interval(value=alarms, low=0.3, high=0.7),
        "auc": auc and Interval(value=auc, low=0.9, high=1),
        "learnt": bool(auc) or not codes,
    }
    reasons = list_shortfalls(TRAINED.report.model_copy(update=figures), None)
    assert [reason.code for reason in reasons] == codes
