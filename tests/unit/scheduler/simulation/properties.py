"""What must hold for the whole farm, whatever happens. `clients` checks each job's results.

Most properties allow the farm some time. A stall counts from when a fault last began or ended.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING

from tests.unit.scheduler.simulation.rabbitmq import NAMES
from tests.unit.scheduler.simulation.schedule import EVERYBODY, POOLS, Kind
from tinymlaas.contract.job.pool_messages import TaskEnd

if TYPE_CHECKING:
    from tests.unit.scheduler.simulation.clients import Client
    from tests.unit.scheduler.simulation.faulty_world import FaultyWorld
    from tests.unit.scheduler.simulation.processes import FarmProcess

MAX_STALL_SECONDS = 75
_MAX_DOUBLED_SECONDS = 15  # three heartbeats
_MAX_UNWANTED_SECONDS = 50
_MAX_UNNOTICED_SECONDS = 45
_MAX_LEFTOVER_SECONDS = 100
MAX_REQUESTS_IN_A_ROW = 12  # between two signs of progress; a slow link delays each
_MAX_TURNS_IN_A_ROW = 3
_MAX_PAUSES = 3
_WORK_QUEUES = (
    NAMES.compile_queue,
    NAMES.control_queue,
    NAMES.outcome_queue,
    *map(NAMES.pool_queue, POOLS),
)

Complaint = tuple[str, float]  # what is wrong, and for how many seconds it may be


class Properties:
    """Watches a world, and raises AssertionError."""

    def __init__(self, world: FaultyWorld) -> None:
        self.longest_stall = 0  # in seconds, on links that are not slow
        self._world = world
        self._stalled_seconds = 0
        self._changed_at = 0.0
        self._lasting: dict[str, int] = {}
        self._finished_actions: set[str] = set()
        self._paused: set[str] = set()
        self._pauses: Counter[str] = Counter()
        self._begun_models: set[str] = set()
        self._passed_over: Counter[tuple[str, str]] = Counter()

    def on_faults_changed(self) -> None:
        self._changed_at = self._world.now
        self._stalled_seconds = 0
        self._passed_over.clear()
        self._pauses.clear()

    def on_job_end(self) -> None:
        self._stalled_seconds = 0

    def on_task_end(self, end: TaskEnd) -> None:
        self._world.note(
            f"{end.worker}: task {end.task_id[:4]} of {end.action[:4]} is {end.status}"
        )
        if end.status == "done" and end.action not in self._finished_actions:
            self._finished_actions.add(end.action)
            self._stalled_seconds = 0

    def on_build_begun(self, worker: FarmProcess, client: Client) -> None:
        """Check that no tenant gets many turns while another gets none."""
        world = self._world
        job = client.job
        task = worker.building
        world.note(
            f"{worker.name}: task {task.task_id[:4]} of {task.action[:4]} builds {job.model}"
        )
        self._begun_models.add(job.model)
        served = {each.job.tenant for each in world.clients if each.job.model == job.model}
        waiting = {
            each.job.tenant
            for each in world.clients
            if each.is_waiting
            and each.job.model not in self._begun_models
            and each.sent_at < world.now - 5
        } - served
        self._passed_over = Counter({k: n for k, n in self._passed_over.items() if k[0] in waiting})
        is_calm = not world.faults and (not self._changed_at or world.now > self._changed_at + 45)
        if is_calm and len(served) == 1 and len(world.list_releases()) == 1:
            for tenant in sorted(waiting):
                self._passed_over[tenant, job.tenant] += 1
                turns = self._passed_over[tenant, job.tenant]
                assert turns <= _MAX_TURNS_IN_A_ROW, f"tenant {tenant} does not get its share"

    def check(self) -> None:
        """Check all that takes time. Call this every second."""
        running = [each for each in self._world.list_running() if not each.is_frozen]
        self._check_flow(running)
        self._check_steadiness(running)
        self._check_handovers(running)
        complaints = dict(self._find_unnoticed_faults(running))
        if self._is_scheduler_undisturbed():
            complaints.update(self._find_wasted_builds(running))
            if all(fault.kind in (Kind.SLEEP, Kind.KILL) for fault in self._world.faults):
                complaints.update((each, _MAX_LEFTOVER_SECONDS) for each in self.find_leftovers())
        self._lasting = {text: self._lasting.get(text, 0) + 1 for text in complaints}
        for text, seconds in self._lasting.items():
            assert seconds <= complaints[text], f"{text} for {seconds} s"

    def _check_flow(self, running: list[FarmProcess]) -> None:
        """Jobs flow while the broker has a majority, and each role has a healthy process."""
        world = self._world
        if not world.can_work or not any(client.is_waiting for client in world.clients):
            self._stalled_seconds = 0
        elif not any(each.building for each in running):
            self._stalled_seconds += 1
            delay = max((f.delay for f in world.faults if f.kind is not Kind.REPEAT), default=0)
            if not delay:
                self.longest_stall = max(self.longest_stall, self._stalled_seconds)
            limit = MAX_STALL_SECONDS + MAX_REQUESTS_IN_A_ROW * delay
            assert self._stalled_seconds <= limit, f"no job has moved for {self._stalled_seconds} s"

    def _check_steadiness(self, running: list[FarmProcess]) -> None:
        """A process whose store is steadily slow does not step back again and again."""
        paused = {each.name: each.slot for each in running if not each.health.may_take_work}
        for name, slot in paused.items():
            if name not in self._paused and self._world.has_only_slow_store(slot):
                self._pauses[name] += 1
                assert self._pauses[name] <= _MAX_PAUSES, f"{name} pauses again and again"
        self._paused = set(paused)

    def _check_handovers(self, running: list[FarmProcess]) -> None:
        """Nobody hands its work over for a fault of the store that all have had from the start."""
        world = self._world
        begun = [f for f in world.schedule.faults if f.link == "store" and f.at <= world.now]
        if all(f.target == EVERYBODY and not f.delay and f in world.faults for f in begun):
            for each in running:
                assert not each.health.store.is_cut_off, f"{each.name} steps back in vain"

    def _is_scheduler_undisturbed(self) -> bool:
        world = self._world
        active = world.find_active_scheduler()
        return active is not None and self._is_undisturbed(active)

    def _is_undisturbed(self, process: FarmProcess) -> bool:
        faults = self._world.find_faults(process.slot)
        has_fault = any(fault.link not in ("tasks", "peers") for fault in faults)
        return not has_fault and all(link.is_clear for link in process.list_needed_links())

    def _find_wasted_builds(self, running: list[FarmProcess]) -> Iterator[Complaint]:
        world = self._world
        busy = [each for each in running if each.building and self._is_undisturbed(each)]
        for worker in busy:
            action = worker.building.action
            model = worker.building.work.job.task.name
            # Copies that have piled up in a queue begin in turn, so each pair has its own time.
            for other in busy:
                if other is not worker and other.building.action == action:
                    tasks = sorted(each.building.task_id[:4] for each in (worker, other))
                    yield f"{model} is built twice at once, by {tasks}", _MAX_DOUBLED_SECONDS
            if not any(each.is_waiting and each.job.model == model for each in world.clients):
                yield f"{worker.name} builds {model} for nobody", _MAX_UNWANTED_SECONDS

    def _find_unnoticed_faults(self, running: list[FarmProcess]) -> Iterator[Complaint]:
        """A process that cannot do its work says so."""
        for each in running:
            line = each.publisher.connection
            is_mute = line.up.is_cut or line.up.is_unread or not line.is_open
            if is_mute and not each.health.why_unready():
                yield f"{each.name} says it is ready without the broker", _MAX_UNNOTICED_SECONDS
            if each.store.unanswered_since and not each.health.store.describe_outage():
                faults = self._world.find_link_faults(each.slot, "store")
                if faults.keys() & {Kind.SILENT, Kind.NO_ANSWERS, Kind.NO_REQUESTS}:
                    yield f"{each.name} does not say it lacks the store", _MAX_UNNOTICED_SECONDS

    def find_leftovers(self) -> Iterator[str]:
        """Yield what a farm without jobs and faults must not have."""
        world = self._world
        if any(client.is_waiting for client in world.clients):
            return
        for name in _WORK_QUEUES:
            if world.broker.queues[name].count():
                yield f"a message is left in {name}"
        running = world.list_running()
        for each in running:
            is_deaf = each.role in POOLS and not (each.tasks and each.tasks.is_ready)
            if is_deaf or each.health.why_unready() or not each.health.may_take_work:
                yield f"{each.name} does not work again"
        if (active := world.find_active_scheduler()) is None:
            yield "no scheduler is active"
            return
        if len(active.core) or len(active.core.actions) or active.core.faults:
            yield "the scheduler keeps a job, a task or a fault"
        for pool, load in active.core.current_pool_loads().items():
            if load.waiting or load.running or load.busy or load.oldest:
                yield f"a gauge of {pool} stays raised"
            if load.workers != sum(each.role == pool for each in running):
                yield f"the workers of {pool} are miscounted"
