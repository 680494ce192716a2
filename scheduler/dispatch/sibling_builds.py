"""Delays a build while the same build runs for another board, so that it can reuse cached steps.

This only saves work. The worker still checks each step's inputs before it uses a stored result. A
build waits for at most one task. When that task ends, all builds that waited for it are sent.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Set

from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.job.jobs import CandidateJob
from tinymlaas.scheduler.work_items import WorkItem


class SiblingBuilds:
    """Holds a build back while its sibling runs, so that it can reuse that one's cached steps.

    A sibling is the same build for a board that differs only in its memory map.
    """

    def __init__(self, out: Set[str]) -> None:
        """Start with no waiting build.

        `out` has the digests of the tasks that were sent to the pool. The caller keeps it current.
        """
        self._out = out
        # A family is a set of siblings. This has the digest and target of the one that was sent.
        self._first: dict[Hashable, tuple[str, CapabilityClass]] = {}
        self._families: dict[str, Hashable] = {}  # the family of each digest in `_first`
        self._held: dict[str, list[str]] = {}  # by the action that they wait for

    def hold(self, item: WorkItem) -> bool:
        """Hold the task `item` back if a sibling build is running, and return whether it is held.

        If it is not held, the caller must send it now.
        """
        job = item.kind.candidate(item.work)
        # Only the build of a candidate, for a board with a memory map, can have siblings.
        if job is None or not job.task.target.memory:
            return False
        family = item.kind, _family_of(job)
        target = job.task.target
        sibling_digest, sibling_target = self._first.get(family, ("", target))
        if sibling_digest not in self._out:
            self.forget(sibling_digest)
            self._first[family] = (item.digest, target)
            self._families[item.digest] = family
            return False
        if sibling_target == target:  # then something else differs, which the steps may depend on
            return False
        self._held.setdefault(sibling_digest, []).append(item.digest)
        return True

    def release(self) -> Iterator[str]:
        """Yield the digests of the held builds whose sibling has ended, successfully or not."""
        for first in [digest for digest in self._held if digest not in self._out]:
            yield from self._held.pop(first)

    def forget(self, action: str) -> None:
        """Stop holding further builds back for the task with the digest `action`."""
        if (family := self._families.pop(action, None)) is not None:
            del self._first[family]


def _family_of(job: CandidateJob) -> Hashable:
    """Return what siblings share: the model, module name, variant, and target without memory."""
    task = job.task
    variant = (task.kernels, frozenset(task.options.items()))
    return job.source_digest, task.name, variant, task.target.without_memory()
