"""A simulated farm with a board on which candidates are timed."""

from __future__ import annotations

from tests.support.scheduler.world import Worker, World, built
from tinymlaas.contract.job.jobs import Outcome
from tinymlaas.contract.job.pool_messages import TaskStatus, WorkerStanding
from tinymlaas.contract.module.board_times import PROTOCOL, BoardOffer, BoardTime, BoardTimes
from tinymlaas.contract.module.timing import Work
from tinymlaas.scheduler.jobs.admission import Policy

MODELLED = {"aa": 1000, "bb": 1100, "cc": 1200, "dd": 1300}
REAL = {"aa": 2000, "bb": 1500, "cc": 1800, "dd": 900}
FLASH = {"aa": 100, "bb": 200, "cc": 300, "dd": 50}
OFFER = BoardOffer(board="board", tenants=("a",), place="flash", clock_hz=50_000_000)
WAIT = 30


def module(pool: str) -> str:
    return pool * 32


class Lab(World):
    """Four compilers, and the boards `lab-0`, `lab-1` … in the pool `lab`."""

    def __init__(self, boards: int = 1, **changes) -> None:
        self.offers = {f"lab-{number}": OFFER for number in range(boards)}
        self.skipped: dict[str, str] = {}
        self.broken: dict[str, str] = {}
        self.fails = self.unsteady = False
        policy = Policy(boards={"lab": "board"}, board_seconds=WAIT)
        super().__init__(policy, dict.fromkeys(MODELLED, 1), **changes)
        self.workers += [Worker("lab", name) for name in self.offers]
        self.beat()

    def timed(self) -> list[list[str]]:
        """The compilers of the modules in each task that a board has begun."""
        tasks = [task.work for _, _, task in self.started if task.pool == "lab"]
        return [[each[:2] for each in work.modules] for work in tasks]

    def plug(self, name: str, problem: str | None) -> None:
        self.offers[name] = self.offers[name].model_copy(update={"problem": problem})
        (worker,) = (each for each in self.workers if each.name == name)
        if problem and worker.task:
            self.end(worker, TaskStatus.RETRY, reasons=(problem,))
        self._hello(worker)
        self.dispatch()

    def dispatch(self) -> None:
        everybody, offers = self.workers, self.offers
        self.workers = [w for w in everybody if w.pool != "lab" or not offers[w.name].problem]
        try:
            super().dispatch()
        finally:
            self.workers = everybody

    def _hello(self, worker: Worker, leaving: bool = False) -> None:
        if worker.pool != "lab":
            super()._hello(worker, leaving)
            return
        offer, task = self.offers[worker.name], worker.task
        facts = {"action": task.action, "task_id": task.task_id} if task else {}
        standing = WorkerStanding(
            pool="lab",
            worker=worker.name,
            service=PROTOCOL,
            board=offer,
            leaving=offer.problem is not None,
            **facts,
        )
        self.core.on_heartbeat(standing)

    def _done(self, worker: Worker) -> None:
        task = worker.task
        if task.work.kind == "build":
            digest, work = module(task.pool), Work(cycles=MODELLED[task.pool], instructions=5)
            facts = {"module_digest": digest, "work": work, "flash_bytes": FLASH[task.pool]}
            report = built(task).report.model_copy(update=facts)
            self.outcomes[task.action] = Outcome(report=report, archive_digest=digest)
        if task.work.kind != "measure":
            super()._done(worker)
        elif not self.offers[worker.name].is_usable_by(task.work.board, task.work.tenant):
            self.end(worker, TaskStatus.STALE, reasons=("not for this tenant",))
        elif self.unsteady:
            self.end(worker, TaskStatus.FAILED, reasons=("the counts are unsteady",))
        elif self.fails:
            self.end(worker, TaskStatus.RETRY, reasons=("the link was lost",))
        else:
            timed = {
                each: BoardTime(**dict(self.offers[worker.name].conditions), cycles=REAL[each[:2]])
                for each in task.work.modules
                if each not in self.skipped | self.broken
            }
            self.board_times |= timed
            found = BoardTimes(timed=timed, skipped=self.skipped, broken=self.broken)
            self.end(worker, TaskStatus.DONE, board_times=found)
