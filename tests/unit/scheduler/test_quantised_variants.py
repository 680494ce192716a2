"""Tests jobs with a calibration, which compile the model as given and quantised."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.scheduler.facts import quantisation
from tests.support.scheduler.world import World, ended, request
from tests.unit.scheduler.calibrated_jobs import SAMPLES, calibrated
from tinymlaas.contract.job.client_messages import JobName, JobState
from tinymlaas.contract.job.delivery import AckToken
from tinymlaas.contract.job.order import Calibration, Payload
from tinymlaas.contract.job.pool_messages import PREPARE_POOL, TaskStatus
from tinymlaas.contract.results.quantisation import FloatFormat, QuantisationOutcome
from tinymlaas.contract.results.report import CandidateStatus

UNSUPPORTED = {"refused": True, "unsupported": True, "reasons": ("Einsum has no integer form",)}


def kinds(world: World) -> list[str]:
    return [task.work.kind for _, _, task in world.started]


@pytest.mark.parametrize("inspected", [True, False])
def test_float_and_quantised_models_race_together(inspected: bool) -> None:
    world = World(pools={"cc": 1, "dd": 1}, inspected=inspected)
    world.submit(calibrated("1"))
    end, candidates = ended(world)
    assert end.state is JobState.DONE
    told = [(each.compiler, each.quantised, each.quantisation_error) for each in candidates]
    plain, whole = (
        [("cc", False, None), ("dd", False, None)],
        [("cc", True, 0.03), ("dd", True, 0.03)],
    )
    assert told == [*plain, *whole]
    assert end.result is not None
    assert end.result.quantisation is not None
    assert end.result.quantisation.model == request("a", "1").data.model.filename
    assert len({each.action_digest for each in candidates}) == 4
    assert kinds(world).count("inspect") == (1 if inspected else 2)


def test_quantised_only_builds_no_float_candidate() -> None:
    world = World()
    world.submit(calibrated("1", only=True))
    _, candidates = ended(world)
    assert [each.quantised for each in candidates] == [True]
    assert kinds(world) == ["quantise", "inspect", "build"]


@pytest.mark.parametrize(
    ("compared", "state"),
    [
        ({"compared_samples": 7}, JobState.DONE),
        ({"refused": True, "reasons": ("on your samples: it differs",)}, JobState.REJECTED),
    ],
)
def test_keras_model_is_compared_on_the_samples_before_any_build(compared, state) -> None:
    report = quantisation(0.03).model_copy(update={"source": FloatFormat.KERAS})
    done = QuantisationOutcome(model_digest="f" * 64, report=report)
    world = World(quantised={"quantisation": done}, compared=compared)
    world.submit(calibrated("1", only=True))
    world.run()
    assert [event.data.state for event in world.events] == [state]
    assert kinds(world) == ["quantise", "inspect", "inspect", *["build"] * (state is JobState.DONE)]
    assert [each.digest for each in world.started[2][2].work.compare_on] == [SAMPLES.digest]


def test_original_model_is_inspected_during_quantisation() -> None:
    world = World(pools={"cc": 1, PREPARE_POOL: 2}, inspected=False)
    world.submit(calibrated("1"))
    world.settle()
    assert kinds(world) == ["inspect", "quantise"]


@pytest.mark.parametrize(
    ("end", "status"),
    [
        (UNSUPPORTED, CandidateStatus.REJECTED),
        ({"reasons": ("TensorFlow crashed",)}, CandidateStatus.FAILED),
    ],
)
def test_unquantisable_model_is_built_unquantised(
    end: dict[str, Any], status: CandidateStatus
) -> None:
    world = World(quantised=end)
    world.submit(calibrated("1"))
    done, candidates = ended(world)
    assert done.state is JobState.DONE
    assert [each.status for each in candidates] == [CandidateStatus.VERIFIED, status]
    assert (candidates[1].compiler, candidates[1].quantised) == ("quantise", True)
    assert candidates[1].reasons == end["reasons"]
    assert done.result is not None
    assert done.result.quantisation is None


def test_quantised_only_rejects_an_unquantisable_model() -> None:
    world = World(quantised=UNSUPPORTED)
    world.submit(calibrated("1", only=True))
    end, _ = ended(world)
    assert (end.state, end.reasons) == (JobState.REJECTED, UNSUPPORTED["reasons"])
    assert kinds(world) == ["quantise"]


def test_unusable_calibration_samples_reject_the_job() -> None:
    world = World(quantised={"refused": True, "reasons": ("calibration: holds no samples",)})
    world.submit(calibrated("1"))
    end, _ = ended(world)
    assert (end.state, end.reasons) == (JobState.REJECTED, ("calibration: holds no samples",))


def test_quantiser_crash_does_not_block_the_original_model() -> None:
    world = World(deadly=lambda task: task.work.kind == "quantise")
    world.submit(calibrated("1"))
    world.submit(calibrated("2", only=True))
    world.beats(60)
    world.run()
    ends = {event.data.job_id: event.data for event in world.events}
    assert {job: end.state for job, end in ends.items()} == {
        "1": JobState.DONE,
        "2": JobState.QUARANTINED,
    }
    assert ends["1"].result is not None
    (_, lost) = ends["1"].result.candidates
    assert lost.reasons[0].startswith("it killed its worker 2 times")


def test_jobs_of_two_tenants_share_preparation_tasks() -> None:
    """The task of one tenant names the file of the other, so each job finds its model by digest."""
    world = World(inspected=False)
    world.submit(calibrated("1"))
    order = calibrated("2").data
    files = (order.model, SAMPLES)
    model, samples = (Payload.of(file.content(), "b") for file in files)
    theirs = order.model_copy(
        update={"tenant": "b", "model": model, "calibration": Calibration(samples=samples)}
    )
    world.submit(request("b", "2").model_copy(update={"data": theirs}))
    world.run()
    assert {event.data.state for event in world.events} == {JobState.DONE}
    assert sorted(kinds(world)) == ["build", "build", "inspect", "inspect", "quantise"]


def test_new_scheduler_races_both_float_and_quantised_models() -> None:
    world = World(inspected=False, seconds_of=lambda task: 3.0)
    world.submit(calibrated("1"))
    for second in (2, 5, 8, 11):
        world.run(until=second)
        world.kill_scheduler()
    world.beats(60)
    _, candidates = ended(world)
    assert [each.quantised for each in candidates] == [False, True]
    assert not world.recompiled


def test_cancel_stops_preparation_tasks() -> None:
    world = World(pools={"cc": 1, PREPARE_POOL: 2}, inspected=False, seconds_of=lambda task: 1e9)
    world.submit(calibrated("1"))
    world.settle()
    assert all(worker.task for worker in world.workers if worker.pool == PREPARE_POOL)
    world.core.cancel(JobName(tenant="a", job_id="1"), AckToken("control", 1, -1))
    end, _ = ended(world)
    assert end.state is JobState.CANCELLED
    assert not any(worker.task for worker in world.workers)


def test_worker_version_mismatch_replans_float_and_quantised_builds() -> None:
    world = World(pools={"cc": 1, PREPARE_POOL: 2}, inspected=False, seconds_of=lambda task: 1e9)
    world.submit(calibrated("1"))
    world.settle()
    first = next(w for w in world.workers if w.task and w.task.work.kind == "quantise")
    world.seconds_of = lambda task: 1.0
    for worker in world.workers:
        worker.service = "service-2"
    world.beat()
    world.end(first, TaskStatus.STALE)
    _, candidates = ended(world)
    assert [each.quantised for each in candidates] == [False, True]
