"""Divides a long run of independent samples into sandbox jobs, which idle processors can share.

A run is divided in the same way on every machine, so its result does not depend on their number.
"""

from __future__ import annotations

import functools
import math
import threading
from collections.abc import Callable
from dataclasses import replace
from itertools import pairwise

from tinymlaas.contract.progress import get_input_listener, report_inputs_to
from tinymlaas.module.verify.run_job import JobResult, RunJob
from tinymlaas.system import side_work

_LATER_PARTS = 3  # each part links the module again, and starts a simulator


def run_in_parts(
    job: RunJob, run: Callable[[RunJob], JobResult], on_first_sample: Callable[[JobResult], None]
) -> JobResult:
    """Return what `run` would return for the whole `job`.

    The first sample runs alone: it is the one that is traced, and gives the module's time.
    """
    total = len(job.samples)
    bounds = [0, *range(1, total, math.ceil(total / _LATER_PARTS)), total]
    listener = get_input_listener()
    done_by_part: dict[int, int] = {}
    lock = threading.Lock()

    def count_inputs(start: int, done: int, _part_total: int = 0) -> None:
        with lock:
            if done > done_by_part.get(start, 0):
                done_by_part[start] = done
                listener(sum(done_by_part.values()), total)

    def run_part(start: int, stop: int) -> JobResult:
        with report_inputs_to(functools.partial(count_inputs, start)):
            result = run(_select_samples(job, start, stop))
        count_inputs(start, stop - start)
        if start == 0:
            on_first_sample(result)
        return result

    results = side_work.run_all([functools.partial(run_part, *span) for span in pairwise(bounds)])
    if len({result.run_target_index for result in results}) > 1:
        return run(job)  # some samples needed the stack of a larger machine, which all must use
    return replace(
        results[0],
        parts=tuple(part for result in results for part in result.parts),
        instructions=tuple(count for result in results for count in result.instructions),
        cycles=tuple(count for result in results for count in result.cycles),
    )


def _select_samples(job: RunJob, start: int, stop: int) -> RunJob:
    script = job.script and replace(job.script, orders=job.script.orders[start:stop])
    part = replace(job, samples=job.samples[start:stop], script=script)
    return part if start == 0 else replace(part, tracing=None, bounds_stack=False)
