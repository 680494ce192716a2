"""Submits jobs whose models the farm has never seen, and counts the schedulers' S3 requests."""

from __future__ import annotations

import contextlib
import itertools
import time
from collections.abc import Iterator
from pathlib import Path

from tests.support.farm import FarmProcess, RunningFarm, stop
from tests.support.farms.measuring.load import Client, Sent, metric_total
from tests.support.farms.measuring.stand_ins import StandIns, record, stand_ins
from tests.support.full_store import full_store
from tests.support.waiting import eventually
from tinymlaas.contract.job.order import CompileOrder, Payload
from tinymlaas.module.signing.own_keyring import add_folder_keys
from tinymlaas.system.settings import KEYRING_VARIABLE, KEYS_VARIABLE

MODEL = Path(__file__).parents[4] / "examples" / "digits" / "digits.onnx"
BOARD = "nucleo-l4r5zi"
BUILD_SECONDS = 900.0
_UNCONFIRMED = 500  # requests at a time
_START_SECONDS = 120.0
_numbers = itertools.count()


def fresh_model(number: int) -> bytes:
    """Return the same model with another digest."""
    import onnx

    model = onnx.load(MODEL, load_external_data=False)
    model.doc_string = f"copy {number}"
    return bytes(model.SerializeToString())


def submit_new_model(client: Client, tenant: str = "a") -> Sent:
    """Submit the digits with a new digest, and under a new name so that no step is shared."""
    while len(client.jobs) - client.confirmed >= _UNCONFIRMED:
        time.sleep(0.01)
    number = next(_numbers)
    model = Payload.of(fresh_model(number), tenant, MODEL.name)
    order = CompileOrder(tenant=tenant, model=model, board=BOARD, name=f"digits{number}")
    return client.submit(order)


def build_new_models(client: Client, count: int = 1) -> None:
    """Submit `count` new models at once, and wait until they are done."""
    for _ in range(count):
        submit_new_model(client)
    client.await_ended(len(client.jobs), BUILD_SECONDS)
    check_all_done(client)


def await_queued(farm: RunningFarm, jobs: int) -> None:
    """Wait until the farm has queued `jobs` new models in all, which it does as it stores them."""
    deadline = time.monotonic() + BUILD_SECONDS
    name = "tinymlaas_finisher_work_total"
    while sum(metric_total(each, name, kind="uploads") for each in farm.schedulers) < jobs:
        if time.monotonic() > deadline:
            raise TimeoutError("the models in the requests were not stored")
        time.sleep(1)


def check_all_done(client: Client) -> None:
    """Raise AssertionError if a job has ended in another state than ``done``."""
    if states := {job.state for job in client.jobs.values()} - {"done", ""}:
        raise AssertionError(f"jobs ended {', '.join(sorted(states))}")


@contextlib.contextmanager
def replace_workers(farm: RunningFarm, client: Client) -> Iterator[StandIns]:
    """Record a job of the farm's real workers, stop them, and yield their stand-ins."""
    build_new_models(client)  # the first job also pays for imports and toolchains' caches
    recordings = record(farm, lambda: build_new_models(client))
    stop([worker for pool in farm.workers.values() for worker in pool])
    with stand_ins(farm, recordings, client.publisher) as workers:
        yield workers


@contextlib.contextmanager
def watch_schedulers_requests(farm: RunningFarm) -> Iterator[list[str]]:
    """Start a farm's first scheduler, and yield the list of the paths that it asks S3 for.

    A proxy makes the list. Processes that are started later use that proxy too.
    The schedulers are given the keyring, as by ``farm up``.
    """
    farm.environment[KEYRING_VARIABLE] = str(add_folder_keys(Path(farm.environment[KEYS_VARIABLE])))
    with full_store(farm.environment["TINYMLAAS_S3_ENDPOINT"]) as proxy:
        farm.environment["TINYMLAAS_S3_ENDPOINT"] = proxy.endpoint
        farm.scheduler()
        farm.await_ready()
        yield proxy.requests
        stop(farm.schedulers)


def add_standbys(farm: RunningFarm, count: int) -> list[FarmProcess]:
    """Start `count` more schedulers, and wait until they take work from the first."""
    standbys = [farm.scheduler() for _ in range(count)]
    farm.await_ready()
    active = farm.schedulers[0]
    name = "tinymlaas_scheduler_finishers"
    if not eventually(lambda: metric_total(active, name) == count, _START_SECONDS):
        raise TimeoutError("the standby schedulers take no work")
    return standbys
