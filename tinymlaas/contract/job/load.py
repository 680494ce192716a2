"""Defines the current counts of a farm's jobs, tasks and workers."""

from __future__ import annotations

from typing import NamedTuple


class TenantLoad(NamedTuple):
    """Unfinished jobs of one tenant in one state; `oldest` is the age of the oldest in seconds."""

    number: int
    oldest: float


class PoolLoad(NamedTuple):
    """Workers and tasks of a pool.

    `busy` workers are among the `workers` alive. Tasks are `waiting` in the scheduler, or sent and
    `running`. `oldest` is how many seconds the oldest unstarted task has waited.
    """

    workers: int
    busy: int
    waiting: int
    running: int
    oldest: float
