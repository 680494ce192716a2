"""The model that hostile compilers are given, and the job of compiling it."""

from __future__ import annotations

import functools

from tests.support.stub_compiler import FAST, model
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.job.jobs import CandidateJob, Inspection
from tinymlaas.contract.module.compiler import CompilerDescription, CompileTask
from tinymlaas.models.summary import inspect
from tinymlaas.scheduler.rules.candidate_jobs import make_job
from tinymlaas.scheduler.rules.candidates import Candidate
from tinymlaas.targets import catalog

BOARD = "nucleo-l4r5zi"  # linked, and run in QEMU


@functools.cache
def inspected() -> tuple[bytes, Inspection]:
    """The model and what is known of it."""
    found = inspect(model(4), "relu.onnx")
    digests = {"source_digest": sha256(found.model), "static_digest": sha256(found.model)}
    return found.model, Inspection(summary=found.summary, **digests)


def job(
    does: str, compiler: CompilerDescription, board: str = FAST, name: str = "net"
) -> CandidateJob:
    """The job that has `compiler` do that."""
    return make_job(
        Candidate(compiler, "", {"does": does}),
        inspected()[1],
        name=name,
        target=catalog.get(board).capability_class(),
        shapes={},
        service="test",
    )


def task(does: str) -> CompileTask:
    """The task of such a job."""
    described = CompilerDescription(name="hostile", version="1", cores=(), operators=())
    return job(does, described).task
