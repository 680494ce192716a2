"""Defines all metrics: name, type, labels, unit, and which processes export them.

The exported objects and the reference page (docs/reference/metrics.md) are generated from it. Tests
check that the dashboards and rules in deploy/ use only these.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum

SECONDS = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 180, 600, 1800)
BYTES = tuple(float(1024 * 4**power) for power in range(9))  # 1 KiB to 64 MiB


class Kind(StrEnum):
    """A metric's type in Prometheus; `info` is a gauge that is always 1."""

    COUNTER = "counter"
    GAUGE = "gauge"
    HISTOGRAM = "histogram"
    INFO = "info"


class ExportingProcess(StrEnum):
    """A process that exports metrics."""

    SCHEDULER = "scheduler"
    WORKER = "worker"
    DEVICES = "devices"


SCHEDULER = (ExportingProcess.SCHEDULER,)
WORKER = (ExportingProcess.WORKER,)
DEVICE_SERVER = (ExportingProcess.DEVICES,)
ALL = tuple(ExportingProcess)


@dataclass(frozen=True)
class Metric:
    """One metric: its name without the suffix of its type, its help text `about`, its exporters
    `of`, its labels in the order of their values, and the buckets of a histogram.
    """

    name: str
    kind: Kind
    about: str
    of: tuple[ExportingProcess, ...]
    labels: tuple[str, ...] = ()
    buckets: tuple[float, ...] = ()

    @property
    def exposed(self) -> str:
        """The metric's name in Prometheus queries. A histogram's name has no suffix."""
        return self.name + {Kind.COUNTER: "_total", Kind.INFO: "_info"}.get(self.kind, "")

    @property
    def series(self) -> tuple[str, ...]:
        """The names of the metric's time series; a histogram has three."""
        if self.kind is Kind.HISTOGRAM:
            return tuple(f"{self.name}_{part}" for part in ("bucket", "count", "sum"))
        return (self.exposed,)

    @property
    def unit(self) -> str:
        """The metric's unit: ``seconds``, ``bytes``, or empty for a count."""
        return next((unit for unit in ("seconds", "bytes") if self.name.endswith(f"_{unit}")), "")


def _time_metric(name: str, about: str, of: tuple[ExportingProcess, ...], *labels: str) -> Metric:
    return Metric(name, Kind.HISTOGRAM, about, of, labels, SECONDS)


def _bytes_metric(name: str, about: str, of: tuple[ExportingProcess, ...], *labels: str) -> Metric:
    return Metric(name, Kind.HISTOGRAM, about, of, labels, BYTES)


def _counter(name: str, about: str, of: tuple[ExportingProcess, ...], *labels: str) -> Metric:
    return Metric(name, Kind.COUNTER, about, of, labels)


def _gauge(name: str, about: str, of: tuple[ExportingProcess, ...], *labels: str) -> Metric:
    return Metric(name, Kind.GAUGE, about, of, labels)


BUILD = Metric(
    "tinymlaas_build",
    Kind.INFO,
    "Version of tinymlaas; service identifies the code that affects results.",
    ALL,
    ("version", "service", "process"),
)
LOOP_AGE_SECONDS = _gauge(
    "tinymlaas_loop_age_seconds", "Time since the process last ran its main loop.", ALL
)
BROKER_CONNECTED = _gauge(
    "tinymlaas_broker_connected", "1 while the connection to RabbitMQ is open.", ALL, "link"
)
BROKER_CONNECTIONS = _counter(
    "tinymlaas_broker_connections", "Times a connection to RabbitMQ was opened.", ALL, "link"
)
BROKER_BLOCKED = _gauge(
    "tinymlaas_broker_blocked",
    "1 while RabbitMQ takes no messages from the process, because of a memory or disk alarm.",
    (*SCHEDULER, *WORKER),
)
STORE_AWAY = _gauge(
    "tinymlaas_store_away",
    "1 while the process's requests to the object store fail or hang.",
    (*SCHEDULER, *WORKER),
)
STORE_CUT_OFF = _gauge(
    "tinymlaas_store_cut_off",
    "1 while the process cannot reach the object store, and leaves its work to a peer that can.",
    (*SCHEDULER, *WORKER),
)
FAULT = _gauge(
    "tinymlaas_fault",
    "1 while the scheduler or a pool (`part`) has a fault that only the operator can fix.",
    (*SCHEDULER, *WORKER),
    "part",
    "cause",
)
BROKER_PUBLISHES = _counter(
    "tinymlaas_broker_publishes",
    "Messages published, by RabbitMQ's answer: taken, returned for lack of a queue, or refused.",
    ALL,
    "to",
    "outcome",
)
STORE_SECONDS = _time_metric(
    "tinymlaas_store_seconds", "Duration of requests to the object store.", ALL, "operation"
)
STORE_ERRORS = _counter(
    "tinymlaas_store_errors",
    "Failed requests to the object store; a missing object does not count.",
    ALL,
    "operation",
    "error",
)
STORE_UNUSABLE_OBJECTS = _counter(
    "tinymlaas_store_unusable_objects",
    "Stored objects that were found missing, damaged or unauthenticated, and are made again.",
    ALL,
    "reason",
)

SCHEDULER_ACTIVE = _gauge(
    "tinymlaas_scheduler_active", "1 if this scheduler is active, 0 in standby.", SCHEDULER
)
SCHEDULER_BUSY_SECONDS = _counter(
    "tinymlaas_scheduler_busy_seconds",
    "Time for which a part of the scheduler was busy: processor, loop or store. Its rate is the"
    " load, and 1 is the limit.",
    SCHEDULER,
    "part",
)
SCHEDULER_FINISHERS = _gauge(
    "tinymlaas_scheduler_finishers",
    "Standby replicas that copy files and write records for this scheduler.",
    SCHEDULER,
)
FINISHER_WORK = _counter(
    "tinymlaas_finisher_work",
    "Copies and writes that this replica has begun: uploads, inputs, result, race or history.",
    SCHEDULER,
    "kind",
)
JOBS = _gauge("tinymlaas_jobs", "Unfinished jobs.", SCHEDULER, "state", "tenant_class")
OLDEST_JOB_SECONDS = _gauge(
    "tinymlaas_oldest_job_seconds",
    "Age of the oldest unfinished job, since this scheduler read its request.",
    SCHEDULER,
    "state",
    "tenant_class",
)
JOBS_ACCEPTED = _counter(
    "tinymlaas_jobs_accepted",
    "Accepted requests; after a takeover, those of unfinished jobs count again.",
    SCHEDULER,
    "tenant_class",
)
REQUESTS_BUSY = _counter(
    "tinymlaas_requests_busy",
    "Requests that were told to try later, because a limit was reached.",
    SCHEDULER,
    "tenant_class",
)
REQUESTS_REFUSED = _counter(
    "tinymlaas_requests_refused",
    "Malformed requests, and requests that reuse another request's id.",
    SCHEDULER,
)
JOBS_ENDED = _counter("tinymlaas_jobs_ended", "Finished jobs.", SCHEDULER, "state", "tenant_class")
JOB_WAIT_SECONDS = _time_metric(
    "tinymlaas_job_wait_seconds",
    "Time from request to the start of planning.",
    SCHEDULER,
    "tenant_class",
)
JOB_TOTAL_WAIT_SECONDS = _time_metric(
    "tinymlaas_job_total_wait_seconds",
    "Time that a finished job waited: for its turn, and for any worker while none worked for it.",
    SCHEDULER,
    "tenant_class",
)
TASK_WAIT_SECONDS = Metric(
    "tinymlaas_task_wait_seconds",
    Kind.HISTOGRAM,
    "Time from when a job needs a task until a worker begins it.",
    SCHEDULER,
    ("pool", "kind"),
    (1, 5, 30, 60, 180, 600, 1800),
)
JOB_SECONDS = _time_metric(
    "tinymlaas_job_seconds",
    "Time from request to published result.",
    SCHEDULER,
    "state",
    "tenant_class",
)
JOB_STAGE_SECONDS = _time_metric(
    "tinymlaas_job_stage_seconds",
    "Time jobs spend in each stage: planning, compiling, publishing.",
    SCHEDULER,
    "stage",
)
PREPARE_SECONDS = _time_metric(
    "tinymlaas_prepare_seconds",
    "Time to inspect, quantise, evaluate, compress or train a model.",
    SCHEDULER,
    "kind",
    "outcome",
)
COMPILE_SECONDS = _time_metric(
    "tinymlaas_compile_seconds",
    "Time to build and verify a candidate.",
    SCHEDULER,
    "compiler",
    "outcome",
)
JUDGE_SECONDS = _time_metric(
    "tinymlaas_judge_seconds",
    "Time to run a module on labelled samples.",
    SCHEDULER,
    "compiler",
    "outcome",
)
MODEL_WEIGHT_BYTES = _bytes_metric(
    "tinymlaas_model_weight_bytes", "Size of the weights of inspected models.", SCHEDULER
)
CACHE_HITS = _counter(
    "tinymlaas_cache_hits",
    "Candidates whose result was in the store already.",
    SCHEDULER,
    "found_by",
)
MERGES = _counter("tinymlaas_merges", "Jobs that joined a task of another job.", SCHEDULER)
RETRIES = _counter(
    "tinymlaas_retries",
    "Tasks sent again because the store or the broker was unavailable.",
    SCHEDULER,
    "pool",
)
TASKS_LOST = _counter(
    "tinymlaas_tasks_lost",
    "Tasks sent again because no idle worker had begun them.",
    SCHEDULER,
    "pool",
)
TASKS_DOUBLED = _counter(
    "tinymlaas_tasks_doubled",
    "Second copies of tasks that were found running, as after a worker's connection closed.",
    SCHEDULER,
    "pool",
)
REQUESTS_HELD = _gauge(
    "tinymlaas_requests_held",
    "Requests that stay unacknowledged in RabbitMQ until their jobs end.",
    SCHEDULER,
)
QUARANTINES = _counter(
    "tinymlaas_quarantines", "Tasks quarantined because they killed workers.", SCHEDULER, "pool"
)
POOL_TASKS = _gauge(
    "tinymlaas_pool_tasks",
    "Tasks waiting in the scheduler, or sent to the pool (running).",
    SCHEDULER,
    "pool",
    "state",
)
OLDEST_TASK_SECONDS = _gauge(
    "tinymlaas_oldest_task_seconds",
    "Waiting time of the oldest task that no worker has started.",
    SCHEDULER,
    "pool",
)
POOL_WORKERS = _gauge(
    "tinymlaas_pool_workers", "Live workers, busy or idle.", SCHEDULER, "pool", "state"
)
POOL_MISSING_KERNELS = _gauge(
    "tinymlaas_pool_missing_kernels",
    "1 while a pool cannot build with a kernel library; `variable` is the one to set, if any.",
    SCHEDULER,
    "pool",
    "kernels",
    "variable",
)
PAGE_REQUESTS = _counter(
    "tinymlaas_page_requests",
    "Requests to the status page and the API, by HTTP status.",
    SCHEDULER,
    "code",
)

CANDIDATES_FAILED = _counter(
    "tinymlaas_candidates_failed",
    "Candidates that had failed when their job ended, whatever the cause and the job's state.",
    SCHEDULER,
    "compiler",
)
OWN_COMPILER_DEFECTS = _counter(
    "tinymlaas_own_compiler_defects",
    "Candidates of `native`, or of our adapters for other compilers, that did not build or gave "
    "wrong numbers.",
    SCHEDULER,
)
BOARD_POOL = _gauge(
    "tinymlaas_board_pool", "1 for each pool of real boards.", SCHEDULER, "pool", "board"
)
BOARD_JOBS = _counter(
    "tinymlaas_board_jobs",
    "Jobs that asked for a real board: measured, or why their time is only modelled.",
    SCHEDULER,
    "pool",
    "outcome",
)
WEBHOOK_ATTEMPTS = _counter(
    "tinymlaas_webhook_attempts",
    "Requests to tenants' webhooks: delivered, or failed and then retried or abandoned.",
    SCHEDULER,
    "outcome",
)

WORKER_CPU_SECONDS = _counter(
    "tinymlaas_worker_cpu_seconds",
    "Processor time of the worker with all its children: tasks, sandboxes, compilers.",
    WORKER,
    "pool",
)
WORKER_MEMORY_BYTES = _gauge(
    "tinymlaas_worker_memory_bytes", "Memory of the worker with all its children.", WORKER, "pool"
)
WORKER_BUSY = _gauge("tinymlaas_worker_busy", "1 while the worker runs a task.", WORKER, "pool")
WORKER_PAUSED = _gauge(
    "tinymlaas_worker_paused",
    "1 while the worker takes no tasks, because its machine has a fault.",
    WORKER,
    "pool",
    "cause",
)
WORKER_BUSY_SECONDS = _counter(
    "tinymlaas_worker_busy_seconds", "Time the worker spent on tasks.", WORKER, "pool"
)
WORKER_TASKS = _counter(
    "tinymlaas_worker_tasks", "Tasks the worker finished.", WORKER, "pool", "outcome"
)
TASK_STAGE_SECONDS = _time_metric(
    "tinymlaas_task_stage_seconds", "Time tasks spend in each stage.", WORKER, "pool", "stage"
)
MODULE_BYTES = _bytes_metric("tinymlaas_module_bytes", "Size of module archives.", WORKER, "pool")
SIGNATURES = _counter(
    "tinymlaas_signatures", "Signatures requested from the signer.", WORKER, "pool", "outcome"
)
SANDBOX_STOPS = _counter(
    "tinymlaas_sandbox_stops",
    "Sandbox jobs that were stopped or crashed.",
    WORKER,
    "pool",
    "step",
    "reason",
)
BOARD_UP = _gauge("tinymlaas_board_up", "1 while the worker's board answers.", WORKER, "pool")
BOARD_CLOCK = _gauge(
    "tinymlaas_board_clock_hertz", "The board's clock when it last answered.", WORKER, "pool"
)
BOARD_MODULES = _counter(
    "tinymlaas_board_modules",
    "Modules that the board was asked for: timed, known already, skipped, or broken on it.",
    WORKER,
    "pool",
    "outcome",
)

DEVICES = _gauge("tinymlaas_devices", "Known devices, online or offline.", DEVICE_SERVER, "state")
ROLLOUTS = _gauge("tinymlaas_rollouts", "Rollouts by their state.", DEVICE_SERVER, "state")
ROLLOUT_DEVICES = _gauge(
    "tinymlaas_rollout_devices", "Devices of the newest rollout.", DEVICE_SERVER, "step"
)
ROLLOUT_CONDITIONS = _gauge(
    "tinymlaas_rollout_devices_by_condition",
    "Devices of the newest rollout that run it, cannot be reached, are on trial or were excluded.",
    DEVICE_SERVER,
    "condition",
)
ROLLOUTS_IN_MEMORY = _gauge(
    "tinymlaas_rollouts_in_memory", "Rollouts whose devices are held in memory.", DEVICE_SERVER
)
ROLLOUTS_HELD = _gauge(
    "tinymlaas_rollouts_held", "Rollouts by what they wait for.", DEVICE_SERVER, "reason"
)
ROLLOUT_VERDICT = _gauge(
    "tinymlaas_rollout_verdict",
    "1 for the result of comparing the newest rollout's module with the former one.",
    DEVICE_SERVER,
    "verdict",
)
DEVICE_FAULTS = _counter(
    "tinymlaas_device_faults", "Modules that devices have given up.", DEVICE_SERVER, "fault"
)


def _field_gauge(name: str, about: str, *labels: str) -> Metric:
    return _gauge(f"tinymlaas_field_{name}", about, DEVICE_SERVER, "version", *labels)


FIELD_DEVICES = _field_gauge("devices", "Devices that report counters, for the 5 newest versions.")
FIELD_INFERENCES = _field_gauge(
    "inferences", "Inferences on devices, each counted since the device's update."
)
FIELD_ERRORS = _field_gauge("errors", "Inferences on devices that returned an error.")
FIELD_SATURATED = _field_gauge(
    "saturated_inputs", "Inferences with an input that was clipped or not finite."
)
FIELD_RESETS = _field_gauge("resets", "Resets of the devices since they activated the version.")
FIELD_CRASHES = _field_gauge("crashes", "Resets of devices that a fault or the watchdog caused.")
FIELD_SECONDS = _field_gauge("inference_seconds", "Mean time of an inference; 0 without a clock.")
FIELD_CLASSES = _field_gauge(
    "class_ratio", "Share of inferences by their class, modulo 16.", "class"
)
FIELD_CONFIDENCE = _field_gauge(
    "confidence_ratio", "Share of inferences by their best score.", "up_to"
)
ROLLOUTS_FAILED = _counter(
    "tinymlaas_rollouts_failed",
    "Rollouts that were rolled back after too many failures.",
    DEVICE_SERVER,
)
DEVICE_UPDATES = _counter(
    "tinymlaas_device_updates", "Updates and rollbacks of devices.", DEVICE_SERVER, "outcome"
)
DEVICE_TRAFFIC_BYTES = _counter(
    "tinymlaas_device_traffic_bytes", "Payload of all UDP datagrams.", DEVICE_SERVER, "direction"
)
DEVICE_PACKAGE_BYTES = _counter(
    "tinymlaas_device_package_bytes", "Images and deltas delivered.", DEVICE_SERVER, "kind"
)
DEVICE_HANDSHAKES = _counter(
    "tinymlaas_device_handshakes", "DTLS handshakes with devices.", DEVICE_SERVER, "outcome"
)


def _collect_metrics(definitions: Sequence[object]) -> tuple[Metric, ...]:
    return tuple(definition for definition in definitions if isinstance(definition, Metric))


# Every `Metric` that is defined above, in that order.
METRICS = _collect_metrics(tuple(globals().values()))
