"""The benchmarks' stand-in workers load the schedulers as real workers do."""

from __future__ import annotations

import json
import re
from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import unquote

import pytest

from tests.support.farm import RunningFarm, farm, stop
from tests.support.farms.measuring import endurance
from tests.support.farms.measuring.figure import table
from tests.support.farms.measuring.load import Client, connected
from tests.support.farms.measuring.new_models import build_new_models, watch_schedulers_requests
from tests.support.farms.measuring.stand_ins import listen, record, stand_ins
from tests.support.waiting import until
from tinymlaas.contract.job.pool_messages import TaskEnded, TaskProgressed
from tinymlaas.storage.ledger import read_ledger

pytestmark = pytest.mark.slow


@dataclass
class Counts:
    """What one job has caused."""

    requests: Counter[str]  # of the schedulers to S3, by the path without digests and numbers
    reports: Counter[str]  # of workers about tasks, by type
    heartbeats: int  # that announce a task; the periodic ones depend on the time
    events: int  # for clients


def build_and_await_history(running: RunningFarm, client: Client) -> None:
    build_new_models(client)
    jobs = len(client.jobs)
    until(lambda: sum(m.jobs for m in read_ledger(running.store, "a").months.values()) == jobs)


def count_job(running: RunningFarm, client: Client, paths: list[str]) -> Counts:
    paths.clear()
    with (
        listen(running, running.names.workers_exchange) as heard,
        listen(running, running.names.results) as events,
    ):
        build_and_await_history(running, client)
    reports = Counter[str]()
    announced = set()
    for message in (json.loads(body) for _, body in heard):
        if message["type"] in (TaskEnded.TYPE, TaskProgressed.TYPE):
            reports[message["type"]] += 1
        elif message["data"].get("task_id"):
            announced.add(message["data"]["task_id"])
    # Probes, and looks at the note of a garbage collection, follow the clock and not the job.
    own_paths = (path for path in paths if ".probe" not in path and "/gc/" not in path)
    kinds = (re.sub(r"\b[0-9a-f]+\b", "N", unquote(path)) for path in own_paths)
    return Counts(Counter(kinds), reports, len(announced), len(events))


def test_stand_ins_cause_the_same_messages_and_requests_as_real_workers(tmp_path: Path) -> None:
    with (
        farm(tmp_path, ["native"], schedulers=0) as running,
        watch_schedulers_requests(running) as paths,
        connected(running.amqp_url, running.names) as client,
    ):
        build_and_await_history(running, client)
        counts = []
        recordings = record(running, lambda: counts.append(count_job(running, client, paths)))
        stop([worker for pool in running.workers.values() for worker in pool])
        with stand_ins(running, recordings, client.publisher) as workers:
            workers.grow_to(2)
            counts.append(count_job(running, client, paths))
    real, replayed = counts
    print(real, replayed, sep="\n")
    assert any("/tenants/N/modules/N/images/" in path for path in real.requests)
    assert replayed.requests == real.requests
    assert replayed.reports == real.reports
    tasks = real.reports[TaskEnded.TYPE]
    assert replayed.heartbeats == real.heartbeats == tasks
    # A task's last progress comes by another queue than its end, and gives no event if it is later.
    assert abs(replayed.events - real.events) < tasks


def test_many_jobs_end_once_and_fairly_although_replicas_are_killed(tmp_path: Path) -> None:
    policy = tmp_path / "policy.toml"
    policy.write_text(endurance.POLICY)
    with farm(tmp_path / "farm", ["native"], TINYMLAAS_POLICY=str(policy)) as running:
        figures = endurance.endurance(running, jobs=400)
    print(table(figures))
    assert all(figure.met for figure in figures), table(figures)
