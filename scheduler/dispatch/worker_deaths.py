"""Decides whether a task kills its workers, or workers die for other reasons.

A dead worker sends no message, and no system reports a SIGKILL or a lack of memory. The broker only
delivers the task again, with a higher count. But it also does so after a lost connection or a
restart of the broker. Therefore a worker that receives a task for the third time does not try it,
but returns it as `TaskStatus.SUSPECT`. The heartbeats of its earlier workers, and of all others,
then decide. (This is about whole workers. If only a compiler crashes, its worker survives and
reports that.)

- A worker that reports again had only lost its connection. A worker that announced that it
  stops is not dead either.
- A silent worker has died by the task if it had reported that the work itself had begun. While a
  worker only starts, the task cannot harm it.
- After `DEATHS` such deaths the task is quarantined, with the last reports about it, unless other
  workers have died too. Deaths of idle workers, or at other tasks, show that there is another
  cause. Each requires one more death. Several deaths at one other task count once, as that task may
  be their cause. Deaths at other suspect or quarantined tasks do not count.
- Other deaths count from `_BEFORE_SECONDS` before the task's own first death. A death is known only
  after a long silence, so the decision comes late (`suspect_tasks`), and later with more
  deaths.
- A task that was returned `_SUSPICIONS` times is quarantined in any case.

So if workers die at random, a task is quarantined only after nine deaths in about twenty minutes,
or `_SUSPICIONS` returns. This is evidence, not proof: if somebody kills exactly the two workers
that had a task, and no others, an innocent job is quarantined. Its order is kept and can be sent
again.

A task that is not quarantined is sent again. All counts are in memory: a scheduler that takes over
starts anew and watches for a while before it decides, which may cost a few more workers.
"""

from __future__ import annotations

from collections.abc import Collection, Sized
from dataclasses import dataclass, replace

from tinymlaas.contract.job.pool_messages import TaskStanding, WorkerStanding

DEATHS = 2  # of workers at one task, from which that task may be blamed
_BEFORE_SECONDS = 300.0
_SUSPICIONS = 8  # then the task is quarantined, whatever else has died
_MAX_DEATHS_KEPT = 1000
# The stages of a task that do not show that its work has begun.
STARTING = "starting"
UNKNOWN = "at an unknown stage"


@dataclass(frozen=True, slots=True)
class Death:
    """The death of a worker, and the action that it was working on. None if it was idle."""

    worker: str
    action: str | None
    at: float


class RecentDeaths:
    """The recent deaths of workers of all pools."""

    def __init__(self) -> None:
        """Start with no recorded worker deaths."""
        self._dead: dict[str, Death] = {}  # by worker, in order of time

    def add(self, death: Death) -> None:
        """Record that a worker has died, dropping the oldest record if there are too many."""
        self._dead[death.worker] = death
        while len(self._dead) > _MAX_DEATHS_KEPT:
            del self._dead[next(iter(self._dead))]

    def retract_death(self, worker: str) -> None:
        """Withdraw the death recorded for a worker that had only lost its connection."""
        self._dead.pop(worker, None)

    def attribute_to_action(self, action: str, workers: Collection[str]) -> None:
        """Record that the dead `workers` were running `action`; their heartbeats may predate it."""
        for name in workers:
            if (death := self._dead.get(name)) is not None:
                self._dead[name] = replace(death, action=action)

    def forget_caused_by(self, action: str) -> None:
        """Forget the worker deaths that a quarantined task was found to have caused."""
        self._dead = {name: death for name, death in self._dead.items() if death.action != action}

    def count_other_causes(self, action: str, suspects: Collection[str], now: float) -> int:
        """Count the other causes of worker deaths around the time of `action`,
        except `suspects`.
        """
        death_times = (death.at for death in self._dead.values() if death.action == action)
        since = min(death_times, default=now) - _BEFORE_SECONDS
        # All deaths at one action are one cause, and each death of an idle worker is its own.
        causes = {
            death.action or death.worker for death in self._dead.values() if death.at >= since
        }
        return len(causes - {action, *suspects})


def heartbeat_to_progress(heartbeat: WorkerStanding) -> TaskStanding:
    """Convert a worker's heartbeat into a progress report for its task, at an unknown stage."""
    return TaskStanding(
        task_id=heartbeat.task_id or "0" * 32,
        action=heartbeat.action or "",
        pool=heartbeat.pool,
        worker=heartbeat.worker,
        attempt=1,
        stage=UNKNOWN,
    )


def has_begun(progress: TaskStanding) -> bool:
    """Return whether a worker has reported getting past the start-up stage of its task."""
    return progress.stage not in {STARTING, UNKNOWN}


def can_blame(died: Sized) -> bool:
    """Return whether enough workers died on a task to blame it, if no others have died."""
    return len(died) >= DEATHS


def is_guilty(deaths: int, suspicions: int, other_causes: int) -> bool:
    """Return whether a task must be quarantined for crashing its workers.

    `deaths` counts the workers that died on it, `suspicions` how often it was returned unstarted,
    and `other_causes` what else killed workers at the time.
    """
    return deaths >= DEATHS + other_causes or suspicions >= _SUSPICIONS


def explain(died: Collection[TaskStanding], deliveries: int, other_causes: int) -> str:
    """Return the one-line message that explains why a task that crashes workers is quarantined."""
    if not died:
        return f"it was delivered {deliveries} times and never finished"
    descriptions = (
        f"{standing.worker} while {standing.stage}{_last_line_suffix(standing)}"
        for standing in died
    )
    other_reasons = f"{other_causes} other reasons" if other_causes else "no other reason"
    return (
        f"it killed its worker {len(died)} times: {'; '.join(descriptions)}; "
        f"at that time workers died for {other_reasons}"
    )


def _last_line_suffix(progress: TaskStanding) -> str:
    return f" ({progress.line})" if progress.line else ""


def last_log_lines(died: Collection[TaskStanding]) -> bytes | None:
    """Return the last log lines received from the workers that died on a task, or None."""
    parts = [
        f"== {standing.worker}, attempt {standing.attempt}, {standing.stage}: "
        "the last log lines received\n"
        f"{standing.tail or standing.line}\n"
        for standing in died
        if standing.tail or standing.line
    ]
    return "\n".join(parts).encode() if parts else None
