"""Runs many jobs of five tenants on stand-in workers, and kills scheduler replicas on the way."""

from __future__ import annotations

import json
import time
from collections import Counter, defaultdict

from tests.support.farm import RunningFarm
from tests.support.farms.measuring.figure import Figure
from tests.support.farms.measuring.load import Client, connected, rss_bytes
from tests.support.farms.measuring.new_models import (
    add_standbys,
    await_queued,
    replace_workers,
    submit_new_model,
)
from tests.support.farms.measuring.stand_ins import Heard, listen
from tests.support.waiting import eventually
from tinymlaas.contract.job.client_messages import JobEnded
from tinymlaas.storage import job_history, keys
from tinymlaas.storage.ledger import read_ledger

FULL_JOBS = 10_000
POLICY = '[classes.gold]\nweight = 2\ntenants = ["t5"]\n'
_WEIGHTS = {"t1": 1, "t2": 1, "t3": 1, "t4": 1, "t5": 2}
_JOBS_PER_WORKER = 50
_JOBS_PER_SECOND = 10.0  # about what two cores can do for schedulers, servers and stand-ins
_STANDBY_KILLED_AT = 15  # percent of the jobs
_ACTIVE_KILLED_AT = 30
_ALL_TENANTS_WAIT_UNTIL = 50
_PATIENCE_SECONDS = 600.0  # for one percent
_MAX_SHARE_ERROR_PERCENT = 10
_MAX_MIB = 512  # what the manifests request for a scheduler
_MAX_GROWTH_MIB = 32


def endurance(farm: RunningFarm, jobs: int = FULL_JOBS) -> list[Figure]:
    """Run `jobs` new models on three replicas and a stand-in for every 50. It needs `POLICY`."""
    count = max(2, jobs // _JOBS_PER_WORKER)
    add_standbys(farm, 2)
    with (
        connected(farm.amqp_url, farm.names) as recorder,
        replace_workers(farm, recorder) as workers,
        connected(farm.amqp_url, farm.names, _WEIGHTS) as client,
        listen(farm, farm.names.results) as events,
    ):
        # One tenant after the other, so that the order of arrival is not a fair one.
        owners = [tenant for tenant in _WEIGHTS for _ in range(jobs // len(_WEIGHTS))]
        tenants = {submit_new_model(client, tenant).job_id: tenant for tenant in owners}
        await_queued(farm, len(recorder.jobs) + len(tenants))
        began = time.monotonic()
        workers.grow_to(count, _JOBS_PER_SECOND)
        mib = _run_and_kill(farm, client)
        pace = f"{count} stand-ins, {len(tenants) / (time.monotonic() - began):.1f} jobs/s"
    total = len(tenants)
    eventually(lambda: _count_usage(farm) >= total, 30)
    early = client.order_of_ends[: total * _ALL_TENANTS_WAIT_UNTIL // 100]
    growth = max(mib[50:]) - max(mib[:50])
    results = _count_single_results(farm, events)
    return [
        Figure("endurance", "done, with one result and a module", results, "", None, total, pace),
        Figure("endurance", "jobs in the history", _count_history(farm), "", total, total),
        Figure("endurance", "jobs in the usage", _count_usage(farm), "", total, total),
        _judge_shares(Counter(tenants[job_id] for job_id in early)),
        Figure("endurance", "memory of the largest scheduler", max(mib), "MiB", _MAX_MIB),
        Figure("endurance", "its growth in the second half", growth, "MiB", _MAX_GROWTH_MIB),
    ]


def _run_and_kill(farm: RunningFarm, client: Client) -> list[float]:
    """Wait for all jobs. Return the MiB of the largest scheduler after each percent of them."""
    victims = {_STANDBY_KILLED_AT: farm.schedulers[1], _ACTIVE_KILLED_AT: farm.schedulers[0]}
    mib = []
    for percent in range(1, 101):
        client.await_ended(len(client.jobs) * percent // 100, _PATIENCE_SECONDS)
        mib.append(max(rss_bytes(each.pid or 0) for each in farm.schedulers) / 2**20)
        if percent in victims:
            victims[percent].kill()
            victims[percent].start()
    return mib


def _count_single_results(farm: RunningFarm, events: Heard) -> int:
    """Count the jobs whose final events all equal their record, and whose module is delivered."""
    ends = defaultdict(list)
    for _, body in events:
        if JobEnded.TYPE.encode() in body:
            data = json.loads(body)["data"]
            ends[data["tenant"], data["job_id"]].append(body)
    count = 0
    for job, bodies in ends.items():
        record = json.loads(farm.store.get(keys.job_result(*job)))
        if record["data"]["state"] == "done" and all(json.loads(b) == record for b in bodies):
            count += farm.store.head(keys.Key(record["data"]["result"]["module"])) is not None
    return count


def _count_history(farm: RunningFarm) -> int:
    histories = (job_history.summaries_since(farm.store, tenant, None) for tenant in _WEIGHTS)
    return len({(line.job_id, line.time) for lines in histories for line in lines})


def _count_usage(farm: RunningFarm) -> int:
    ledgers = (read_ledger(farm.store, tenant) for tenant in _WEIGHTS)
    return sum(month.jobs for ledger in ledgers for month in ledger.months.values())


def _judge_shares(ended: Counter[str]) -> Figure:
    unit = ended.total() / sum(_WEIGHTS.values())
    error = max(abs(ended[tenant] / (unit * weight) - 1) for tenant, weight in _WEIGHTS.items())
    beside = ", ".join(f"{ended[tenant]} at weight {weight}" for tenant, weight in _WEIGHTS.items())
    what = "largest error of a tenant's share"
    return Figure("endurance", what, 100 * error, "%", _MAX_SHARE_ERROR_PERCENT, beside=beside)
