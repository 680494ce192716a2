"""Times modules on this machine. They take turns, so that other load hits all of them alike."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from tinymlaas import sandbox
from tinymlaas.contract.module.timing import Times
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.module.verify.replay.archive_run import make_golden_run_job
from tinymlaas.module.verify.run_job import RunFailed
from tinymlaas.module.verify.simulators.host import time_interleaved
from tinymlaas.sandbox import WorkKind
from tinymlaas.storage import keys
from tinymlaas.storage.finished_work import CachedWork
from tinymlaas.storage.port import ObjectStore

_MAX_NANOSECONDS = 10**12  # nanoseconds; a sandbox job is ended sooner


def plan_timing(
    modules: Sequence[str], store: ObjectStore, cache: Path, pool: str
) -> CachedWork[Times]:
    """Return the work of timing `modules` (digests).

    The work raises:
        StoreError: a module is missing from the store.
        Failure: a module crashed, or a tool is missing or failed.
    """
    files = [keys.module_archive(digest) for digest in modules]

    def measure() -> Times:
        archives = (read_archive(store.get(key)) for key in files)
        return Times(milliseconds=dict(zip(modules, time_modules(archives, cache), strict=True)))

    return CachedWork(keys.timings_key(pool, modules), Times, measure, reads=files)


def time_modules(archives: Iterable[Archive], cache: Path) -> list[float]:
    """Time each module on this machine: its fastest inference on its first golden sample.

    Equal libraries are timed once: chance must not choose between them.
    """
    # A loop's variable would keep an archive in memory while the next one is read.
    jobs = list(map(partial(make_golden_run_job, cache=cache), archives))
    distinct = {job.library: replace(job, samples=job.samples[:1]) for job in jobs}
    durations = sandbox.call(
        time_interleaved,
        list(distinct.values()),
        step=WorkKind.SIMULATE,
        what="timing the modules",
    )
    if len(durations) != len(distinct) or not all(
        0 <= nanoseconds < _MAX_NANOSECONDS for nanoseconds in durations
    ):
        raise RunFailed("the harness has measured an impossible time. Please report this bug")
    by_library = dict(zip(distinct, durations, strict=True))
    return [max(by_library[job.library], 1) / 1e6 for job in jobs]
