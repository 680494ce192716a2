"""A build task for a pool's worker."""

from __future__ import annotations

from tests.support.scheduler.facts import BOARD, compiler, inspection, summary
from tinymlaas.contract.job.pool_messages import (
    BuildTask,
    PoolTask,
)
from tinymlaas.contract.tensors import DType
from tinymlaas.scheduler.rules.candidate_jobs import make_job
from tinymlaas.scheduler.rules.candidates import Candidate


def build_task(behaviour: str, version: str = "1", **changes: object) -> PoolTask:
    candidate = Candidate(compiler("cc"), "generated")
    found = inspection(summary(Relu=DType.FLOAT32))
    job = make_job(candidate, found, name=behaviour, target=BOARD, shapes={}, service="s")
    work = BuildTask(job=job.model_copy(update={"compiler": behaviour}), version=version, build="b")
    whole = {"task_id": "1" * 32, "service": "s", "seconds": 60.0} | changes
    return PoolTask(action=job.action_digest, pool="cc", work=work, **whole)
