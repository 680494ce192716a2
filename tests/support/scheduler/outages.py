"""Takes a simulated farm through outages and through faults that only its operator can mend."""

from __future__ import annotations

from tests.support.scheduler import world as worlds
from tests.support.scheduler.world import World, request
from tinymlaas.contract.job.client_messages import JobName, JobStanding
from tinymlaas.contract.job.delivery import Reply
from tinymlaas.contract.job.faults import Cause, Fault
from tinymlaas.contract.job.pool_messages import TaskStatus

DENIED = Fault(cause=Cause.STORE_DENIED, summary="the store denies it")


def begun(world: World, **order: object) -> World:
    slow(world).submit(request("a", "1", **order))
    world.settle()
    return world


def deny(world: World) -> None:
    world.end(
        world.workers[0], TaskStatus.RETRY, fault=DENIED, waits_for=DENIED.waiting_status_text("cc")
    )


STORE, BROKER = "the store, which does not answer", "RabbitMQ, which does not answer"


def wait(world: World, seconds: int, step: int = 1) -> None:
    for _ in range(0, seconds, step):
        world.now += step
        world.beat()
        world.settle()


def standing(world: World) -> JobStanding:
    world.core.answer_status_query(JobName(tenant="a", job_id="1"), Reply("reply.me"))
    world.settle()
    return world.replies[-1][1].data


def slow(world: World) -> World:
    """Return `world` with builds that end only when the test says so."""
    world.seconds_of = lambda task: 1e9
    return world


def build_all(world: World) -> None:
    for worker in world.workers:
        if worker.task is not None:
            world.end(worker, TaskStatus.DONE, outcome=worlds.built(worker.task))
