"""Test cases for `promtool test rules`: when each alert fires, and when not.

Values use promtool's notation: ``0+2x30`` begins at 0 and adds 2 thirty times. `MINUTES` gives the
time between values for each pace. A case in which the alert stays silent uses values that just miss
firing it.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from deploy.prometheus import recording
from deploy.prometheus.alerts import ALERTS, Links, groups

Series = Mapping[str, str]
_AT = 'job="tinymlaas-scheduler", instance="a:9100"'
_ACTIVE = f"tinymlaas_scheduler_active{{{_AT}}}"


@dataclass(frozen=True)
class Case:
    """After `steps` of `series`, `alert` fires once for each of `fires` (its labels)."""

    alert: str
    series: Series
    steps: int
    fires: Sequence[Mapping[str, str]] = ()
    pace: str = "minutes"


def _scheduler(metric: str, labels: str, values: str) -> dict[str, str]:
    """Return a gauge of the active scheduler."""
    return {_ACTIVE: "1x400", f"{metric}{{{_AT}, {labels}}}": values}


def _pool(tasks: str, workers: str, state: str = "waiting") -> dict[str, str]:
    return _scheduler("tinymlaas_pool_tasks", f'pool="tvm", state="{state}"', tasks) | _scheduler(
        "tinymlaas_pool_workers", 'pool="tvm", state="idle"', workers
    )


def _compiled(failed: str, verified: str) -> dict[str, str]:
    name = 'tinymlaas_compile_seconds_count{compiler="tvm", outcome="%s"}'
    return {name % "failed": failed, name % "verified": verified}


def _jobs(bad: str, good: str) -> dict[str, str]:
    name = 'tinymlaas_jobs_ended_total{tenant_class="gold", state="%s"}'
    return {name % "failed": bad, name % "done": good, name % "cancelled": "0+9x130"}


def _waits(slow: str, all_: str) -> dict[str, str]:
    """Return a histogram of waits: its bucket at the objective's bound, and its total count."""
    name = 'tinymlaas_job_total_wait_seconds_%s{tenant_class="gold"%s}'
    return {name % ("count", ""): all_, name % ("bucket", ', le="60.0"'): slow}


def _store(errors: str, count: str) -> dict[str, str]:
    return {
        'tinymlaas_store_errors_total{operation="get", error="unavailable"}': errors,
        'tinymlaas_store_seconds_count{operation="get"}': count,
    }


def _disk(room: str) -> dict[str, str]:
    name = 'SeaweedFS_volumeServer_resource{job="tinymlaas-seaweedfs", instance="a", type="%s"}'
    return {name % "avail": room, name % "all": "1000x9"}


MINUTES = {"minutes": 1, "hours": 30}  # per step; rules that look back for days use long steps
_PAUSED = 'tinymlaas_worker_paused{pool="tvm",instance="a",cause="worker-disk"}'
_BOARD_JOBS = 'tinymlaas_board_jobs_total{pool="lab", outcome="%s"}'
_BOARD_POOL = 'tinymlaas_board_pool{pool="tvm", board="rpi-pico"}'
_FLEET = {"instance": "d:9100"}
_WENT_BACK = 'tinymlaas_rollouts_failed_total{instance="d:9100"}'
_HELD = 'tinymlaas_rollouts_held{instance="d:9100", reason="%s"}'
_ONLINE = 'tinymlaas_devices{instance="d:9100", state="online"}'
_TVM = {"pool": "tvm"}
_COUNTERS: tuple[tuple[str, str, Mapping[str, str]], ...] = (
    # alert, series of a counter that fires it when it grows by one, labels of the alert
    ("TinymlaasQuarantine", 'tinymlaas_quarantines_total{pool="tvm"}', _TVM),
    ("TinymlaasOwnCompilerDefect", "tinymlaas_own_compiler_defects_total", {}),
    ("TinymlaasSigningFails", 'tinymlaas_signatures_total{pool="tvm", outcome="failed"}', _TVM),
    (
        "TinymlaasUnroutable",
        'tinymlaas_broker_publishes_total{to="task", outcome="returned"}',
        {"to": "task"},
    ),
    (
        "TinymlaasDeadLetters",
        'tinymlaas_broker_publishes_total{to="dead_letter", outcome="taken"}',
        {},
    ),
)
_STOPS = 'tinymlaas_sandbox_stops_total{pool="tvm", step="compile", reason="%s"}'
_REFUSED = 'tinymlaas_broker_publishes_total{to="outcome", outcome="%s"}'
_STORE = 'tinymlaas_store_%s{instance="a"}'
_BROKER = 'tinymlaas_broker_connected{instance="a:9100", link="%s"}'
_OPENED = 'tinymlaas_broker_connections_total{instance="a:9100", link="publisher"}'
_BLOCKED, _AWAY = (f"tinymlaas_{each}{{{_AT}}}" for each in ("broker_blocked", "store_away"))
_FAULT = 'tinymlaas_fault{instance="%s:9100", part="tvm", cause="store-denied"}'
_LOOP = 'tinymlaas_loop_age_seconds{instance="a:9100"}'
_BUSY = f'tinymlaas_scheduler_busy_seconds_total{{{_AT}, part="processor"}}'
_SLOW = 'tinymlaas_store_seconds_bucket{operation="put", le="%s"}'
_OTHER = 'tinymlaas_scheduler_active{job="tinymlaas-scheduler", instance="b:9100"}'
_FORMER = {
    series.replace('"a:', '"b:'): values
    for series, values in (_pool("5x20", "0x20") | {_ACTIVE: "0x20"}).items()
}

_QUEUE = 'rabbitmq_detailed_%s{job="tinymlaas-queues", instance="mq-0", queue="a.%s"}'
_REQUESTS = _QUEUE % ("queue_messages", "compile.requests")
_JOB_ENDS = _QUEUE % ("channel_messages_acked_total", "compile.requests")
_TASKS = _QUEUE % ("queue_messages", "pool.tvm")
_TASK_ENDS = _QUEUE % ("channel_messages_acked_total", "pool.tvm")
_CONSUMERS = _QUEUE % ("queue_consumers", "pool.tvm")
_UNREACHABLE = 'rabbitmq_unreachable_cluster_peers_count{job="tinymlaas-rabbitmq", instance="%s"}'
_TWO_JOBS = {_REQUESTS: "2x9", _ACTIVE: "1x9", f"tinymlaas_requests_held{{{_AT}}}": "2x9"}
_TRAINING = _TWO_JOBS | {'tinymlaas_worker_busy{pool="prepare"}': "1x9"}
_WAKING = _TWO_JOBS | _pool("1x9", "0x9") | {_TASKS: "1x9", _CONSUMERS: "0x9"}


def _stall(series: Series, *waiting: str) -> Case:
    """Return the case that after five minutes of `series`, the alert fires for `waiting`."""
    fires = [{"waiting": each} | (_TVM if each == "tasks" else {}) for each in waiting]
    return Case("TinymlaasFarmStalled", series, 5, fires)


CASES: tuple[Case, ...] = (
    # RabbitMQ's metrics are enough. A job has ended in the first minute.
    _stall({_REQUESTS: "8x9", _JOB_ENDS: "0 1x9"}, "requests", "jobs"),
    _stall({_REQUESTS: "8x9", _JOB_ENDS: "0+1x9"}),
    _stall({_REQUESTS: "0x9"}),
    _stall(_TWO_JOBS, "jobs"),
    _stall(_TWO_JOBS | {_TASKS: "1x9", _CONSUMERS: "1x9", _TASK_ENDS: "0+1x9"}),
    # A training is no stall, and hides none: of requests, of sent tasks, or of the publisher.
    _stall(_TRAINING),
    _stall(_TRAINING | {_REQUESTS: "3x9"}, "requests"),
    _stall(_TRAINING | {_TASKS: "1x9", _CONSUMERS: "1x9"}, "tasks"),
    _stall(_TRAINING | _pool("1x9", "1x9", "running"), "tasks"),
    _stall(_WAKING),
    _stall(_WAKING | {_CONSUMERS: "1x9"}, "tasks", "jobs"),  # its worker is not heard
    # Only a cut-off node still reports these requests; then only a node of the majority.
    _stall({_REQUESTS: "8x9", _UNREACHABLE % "mq-0": "2x9", _UNREACHABLE % "mq-1": "1x9"}),
    _stall(_TWO_JOBS | {_UNREACHABLE % "mq-0": "1x9", _UNREACHABLE % "mq-1": "2x9"}, "jobs"),
    Case("TinymlaasBrokerNotScraped", {}, 16, [{}]),
    Case("TinymlaasBrokerNotScraped", {_REQUESTS: "0x20"}, 16),
    Case("TinymlaasNoActiveScheduler", {}, 5, [{}]),
    Case("TinymlaasNoActiveScheduler", {_ACTIVE: "0x5", _OTHER: "1x5"}, 5),
    Case("TinymlaasTwoActiveSchedulers", {_ACTIVE: "1x5", _OTHER: "1x5"}, 5, [{}]),
    Case("TinymlaasTwoActiveSchedulers", {_ACTIVE: "1x5", _OTHER: "0x3 1 0x9"}, 5),
    # The fault begins in the first minute, and fires in the third, once for all who report it.
    Case(
        "TinymlaasNeedsOperator",
        {_FAULT % "a": "0 1x9", _FAULT % "b": "0 1x9"},
        3,
        [{"part": "tvm", "cause": "store-denied"}],
    ),
    Case("TinymlaasNeedsOperator", {_FAULT % "a": "0 1 1 0x9"}, 3),
    Case("TinymlaasNeedsOperator", {_FAULT % "a": "1x5 0x9"}, 7),
    Case("TinymlaasLoopStuck", {_LOOP: "0+60x5"}, 5, [{"instance": "a:9100"}]),
    Case("TinymlaasLoopStuck", {_LOOP: "29x5"}, 5),
    Case(
        "TinymlaasSchedulerNearItsLimit",
        {_BUSY: "0+48x30"},
        25,
        [{"instance": "a:9100", "part": "processor"}],
    ),
    Case("TinymlaasSchedulerNearItsLimit", {_BUSY: "0+36x30"}, 25),
    # A takeover reads all requests again, which takes a few minutes at most.
    Case("TinymlaasSchedulerNearItsLimit", {_BUSY: "0x15 60+60x10"}, 25),
    Case("TinymlaasBrokerAlarm", {_BLOCKED: "0 1x20"}, 5, [{}]),
    Case("TinymlaasBrokerAlarm", {_BLOCKED: "0x4 1 0x9"}, 5),
    Case("TinymlaasPoolWithoutWorkers", _pool("1x20", "0x20") | {_BLOCKED: "1x20"}, 20),
    Case("TinymlaasStoreAway", {_AWAY: "0 1x20"}, 10, [{}]),
    Case("TinymlaasStoreAway", {_AWAY: "0x6 1x20"}, 10),
    Case("TinymlaasStoreAway", {_STORE % "away": "1x20", _STORE % "cut_off": "1x20"}, 10),
    Case("TinymlaasCutOffFromStore", {_STORE % "cut_off": "1x9"}, 4, [{"instance": "a"}]),
    Case("TinymlaasCutOffFromStore", {_STORE % "cut_off": "0 1 1 0x9"}, 3),
    Case("TinymlaasPoolWithoutWorkers", _pool("1x20", "0x20") | {_AWAY: "1x20"}, 20),
    Case("TinymlaasPoolWithoutWorkers", _pool("1x20", "0x20", "running"), 20, [_TVM]),
    Case("TinymlaasPoolWithoutWorkers", _pool("1x20", "0x9 1x11"), 20),
    # A pool scaled to zero; the previously active scheduler still exports its last values.
    Case("TinymlaasPoolWithoutWorkers", _pool("0x20", "0x20") | _FORMER, 20),
    Case(
        "TinymlaasQueueGrows",
        _pool("100+5x60", "2x60"),
        40,
        [{"pool": "tvm", "state": "waiting"}],
    ),
    Case("TinymlaasQueueGrows", _pool("900-5x60", "2x60"), 40),
    Case(
        "TinymlaasOldestJobWaits",
        _scheduler(
            "tinymlaas_oldest_job_seconds", 'state="queued", tenant_class="gold"', "0+120x30"
        ),
        25,
        [{"tenant_class": "gold"}],
    ),
    Case(
        "TinymlaasOldestJobWaits",
        _scheduler(
            "tinymlaas_oldest_job_seconds", 'state="planning", tenant_class="gold"', "0+120x30"
        ),
        25,
        [{"tenant_class": "gold"}],
    ),
    Case(
        "TinymlaasOldestJobWaits",
        _scheduler(
            "tinymlaas_oldest_job_seconds", 'state="compiling", tenant_class="gold"', "0+120x30"
        ),
        25,
    ),
    Case(
        "TinymlaasOldestTaskWaits",
        _pool("1x30", "1x30")
        | _scheduler("tinymlaas_oldest_task_seconds", 'pool="tvm"', "0+120x30"),
        25,
        [_TVM],
    ),
    Case(
        "TinymlaasOldestTaskWaits",
        _pool("1x30", "0x30")
        | _scheduler("tinymlaas_oldest_task_seconds", 'pool="tvm"', "0+120x30"),
        25,
    ),
    *(Case(alert, {series: "0x9 1x9"}, 12, [labels]) for alert, series, labels in _COUNTERS),
    *(Case(alert, {series: "7x20"}, 12) for alert, series, _ in _COUNTERS),
    Case("TinymlaasCompilerFails", _compiled("0+1x30", "0+4x30"), 25, [{"compiler": "tvm"}]),
    Case("TinymlaasCompilerFails", _compiled("0+1x30", "0+20x30"), 25),
    Case("TinymlaasCompilerFails", _compiled("0x5 1x30", "0x30"), 25),
    Case(
        "TinymlaasCacheCollapse",
        {'tinymlaas_cache_hits_total{found_by="scheduler"}': "0+60x30 1800x9"}
        | _compiled("0x50", "0+60x50"),
        35,
        [{}],
        "hours",
    ),
    Case(
        "TinymlaasCacheCollapse",
        {'tinymlaas_cache_hits_total{found_by="scheduler"}': "0+60x30 1800+36x9"}
        | _compiled("0x50", "0+60x50"),
        35,
        pace="hours",
    ),
    Case(
        "TinymlaasWorkerPaused",
        {_PAUSED: "1x5"},
        4,
        [_TVM | {"instance": "a", "cause": "worker-disk"}],
    ),
    Case("TinymlaasWorkerPaused", {_PAUSED: "0 1 1 0x9"}, 3),
    Case("TinymlaasBoardsAway", {_BOARD_JOBS % "no-board": "0x5 1x10"}, 10, [{"pool": "lab"}]),
    Case("TinymlaasBoardsAway", {_BOARD_JOBS % "cannot-run": "0+1x15"}, 10),
    Case("TinymlaasPoolWithoutWorkers", _pool("1x20", "0x20") | {_BOARD_POOL: "1x20"}, 20),
    Case("TinymlaasTasksRetried", {'tinymlaas_retries_total{pool="tvm"}': "0+1x40"}, 35, [_TVM]),
    Case("TinymlaasTasksRetried", {'tinymlaas_retries_total{pool="tvm"}': "0+0.5x40"}, 35),
    Case(
        "TinymlaasSandboxStops",
        {_STOPS % "memory": "0+1x10", _STOPS % "crash": "0+1x10"},
        10,
        [{"pool": "tvm", "step": "compile", "reason": "memory"}],
    ),
    Case("TinymlaasSandboxStops", {_STOPS % "memory": "0+1x4 4x30"}, 20),
    Case("TinymlaasPublishesRefused", {_REFUSED % "refused": "0+1x20"}, 15, [{"to": "outcome"}]),
    Case("TinymlaasPublishesRefused", {_REFUSED % "taken": "0+1x20"}, 15),
    Case(
        "TinymlaasBrokerAway",
        {_BROKER % "kills": "1 0x20"},
        10,
        [{"instance": "a:9100", "link": "kills"}],
    ),
    Case("TinymlaasBrokerAway", {_BROKER % "kills": "0x4 1x20", _BROKER % "requests": "0x20"}, 10),
    Case(
        "TinymlaasBrokerFlaps",
        {_OPENED: "1+1x20"},
        15,
        [{"instance": "a:9100", "link": "publisher"}],
    ),
    Case("TinymlaasBrokerFlaps", {_OPENED: "1x9 2x9"}, 15),
    Case("TinymlaasBrokerFlaps", {_OPENED.replace("publisher", "control"): "1+9x20"}, 15),
    Case("TinymlaasStoreFails", _store("0+1x20", "0+10x20"), 20, [{"operation": "get"}]),
    Case("TinymlaasStoreFails", _store("0+1x20", "0+30x20"), 20),
    Case("TinymlaasStoreFails", _store("0x5 1x15", "0+1x20"), 13),
    Case(
        "TinymlaasStoreSlow",
        {_SLOW % "2.5": "0+9x30", _SLOW % "5.0": "0+10x30", _SLOW % "+Inf": "0+10x30"},
        22,
        [{"operation": "put"}],
    ),
    Case("TinymlaasStoreSlow", {_SLOW % "2.5": "0+10x30", _SLOW % "+Inf": "0+10x30"}, 22),
    Case("TinymlaasStoreAlmostFull", _disk("100 99x9"), 5, [{"instance": "a"}]),
    Case("TinymlaasStoreAlmostFull", _disk("100x9"), 5),
    Case("TinymlaasRolloutFailed", {_WENT_BACK: "0x5 1x30"}, 10, [_FLEET]),
    Case("TinymlaasRolloutFailed", {_WENT_BACK: "0x5 1x30"}, 30),
    Case("TinymlaasRolloutHalted", {_HELD % "halted": "0 1x9"}, 5, [_FLEET | {"reason": "halted"}]),
    Case("TinymlaasRolloutHalted", {_HELD % "halted": "0x9", _HELD % "soak": "1x9"}, 5),
    Case("TinymlaasDevicesAway", {_ONLINE: "100x5 79x30"}, 25, [_FLEET | {"state": "online"}]),
    Case("TinymlaasDevicesAway", {_ONLINE: "100x5 80x30"}, 25),
    Case("TinymlaasDevicesAway", {_ONLINE: "9x5 0x30"}, 25),
    Case("TinymlaasJobsBudgetBurnsFast", _jobs("0+1x20", "0+4x20"), 12, [{"slo": "jobs"}]),
    Case("TinymlaasJobsBudgetBurnsFast", _jobs("0+1x20 20x50", "0+4x70"), 52),
    Case("TinymlaasJobsBudgetBurnsFast", _jobs("0x5 1+0.1x20", "0x30"), 12),
    Case(
        "TinymlaasJobsBudgetBurnsSlowly", _jobs("0+1x99", "0+20x99"), 60, [{"slo": "jobs"}], "hours"
    ),
    Case("TinymlaasJobsBudgetBurnsSlowly", _jobs("0+1x99", "0+200x99"), 60, pace="hours"),
    Case("TinymlaasWaitBudgetBurnsFast", _waits("0+1x20", "0+5x20"), 12, [{"slo": "wait"}]),
    Case("TinymlaasWaitBudgetBurnsFast", _waits("0+4x20", "0+5x20"), 12),
    Case(
        "TinymlaasWaitBudgetBurnsSlowly", _waits("0+4x99", "0+5x99"), 60, [{"slo": "wait"}], "hours"
    ),
    Case("TinymlaasWaitBudgetBurnsSlowly", _waits("0+24x99", "0+25x99"), 60, pace="hours"),
)


def tests(links: Links, pace: str) -> dict[str, Any]:
    """Return the cases of a pace as a file of `promtool test rules`."""
    known = {each.name: each for each in ALERTS}

    def expected(case: Case, labels: Mapping[str, str]) -> dict[str, Any]:
        alert = known[case.alert]
        expanded = {
            key: re.sub(r"\{\{ \$labels\.(\w+) \}\}", lambda found: labels[found[1]], text)
            for key, text in alert.annotations(links).items()
        }
        return {
            "exp_labels": {"severity": alert.severity, **labels},
            "exp_annotations": expanded,
        }

    def test(case: Case) -> dict[str, Any]:
        series = [{"series": name, "values": values} for name, values in case.series.items()]
        how = "fires" if case.fires else "is silent"
        return {
            "name": f"{case.alert} {how}",
            "interval": f"{MINUTES[pace]}m",
            "input_series": series,
            "alert_rule_test": [
                {
                    "eval_time": f"{case.steps * MINUTES[pace]}m",
                    "alertname": case.alert,
                    "exp_alerts": [expected(case, labels) for labels in case.fires],
                }
            ],
        }

    return {
        "rule_files": ["../rules/recording.yaml", "../rules/alerts.yaml"],
        "evaluation_interval": f"{MINUTES[pace]}m",
        "group_eval_order": [each.name for each in (*recording.GROUPS, *groups(links))],
        "tests": [test(case) for case in CASES if case.pace == pace],
    }
