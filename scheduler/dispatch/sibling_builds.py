"""Holds back a build while the same one runs for another board, so that it finds the shared steps.

This only saves work: a worker decides by a step's own inputs whether a stored result applies. A
build waits for one task at most, and all that waited for it are then sent side by side.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Set

from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.job.jobs import CandidateJob
from tinymlaas.scheduler.work_items import WorkItem


class SiblingBuilds:
    """The tasks of one pool that wait for one which differs from them only in the memory map."""

    def __init__(self, out: Set[str]) -> None:
        """Start with none. `out` is the pool's own set of the actions that were sent to it."""
        self._out = out
        self._first: dict[Hashable, tuple[str, CapabilityClass]] = {}  # action, target; by family
        self._families: dict[str, Hashable] = {}  # of the first ones, by action
        self._held: dict[str, list[str]] = {}  # by the action that they wait for

    def hold(self, need: WorkItem) -> bool:
        """Return whether `need` has to wait; if not, the caller must send it now."""
        job = need.kind.candidate(need.work)
        if job is None or not job.task.target.memory:
            return False
        family = need.kind, _family_of(job)
        target = job.task.target
        first, its_target = self._first.get(family, ("", target))
        if first not in self._out:
            self.forget(first)
            self._first[family], self._families[need.action] = (need.action, target), family
            return False
        if its_target == target:  # then something else differs, which the steps may depend on
            return False
        self._held.setdefault(first, []).append(need.action)
        return True

    def release(self) -> Iterator[str]:
        """Yield the actions whose sibling's task has ended, in whatever way."""
        for first in [each for each in self._held if each not in self._out]:
            yield from self._held.pop(first)

    def forget(self, action: str) -> None:
        """Drop what is known of an action that is no longer pending."""
        if (family := self._families.pop(action, None)) is not None:
            del self._first[family]


def _family_of(job: CandidateJob) -> Hashable:
    task = job.task
    variant = (task.kernels, frozenset(task.options.items()))
    return job.source_digest, task.name, variant, task.target.without_memory()
