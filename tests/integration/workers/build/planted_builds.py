"""Builds a module with a planted fault, and verifies it on a user's samples."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.workers.build.networks import build_with
from tests.support.workers.build.planted import Case
from tinymlaas.contract.module.coverage import SampleCheck
from tinymlaas.contract.progress import Silent
from tinymlaas.data.samples import encode_npz
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.build.evaluation.sample_check import plan_sample_check
from tinymlaas.workers.build.verification.verification_stages import (
    LinkAndRunOutcome,
    VerificationStages,
)
from tinymlaas.workers.compilers.interface import Compiler
from tinymlaas.workers.compilers.registry import CompilerRegistry


def build_case(case: Case, compiler: Compiler, cache: Path, store: MemoryStore | None = None):
    return build_with(compiler, case.model(), "model", cache, case.kernels, "host", store=store)


def unverified(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let builds pass without a run, so that only later checks can find a fault."""

    def prove(stages, files, output, library, footprint) -> LinkAndRunOutcome:
        return LinkAndRunOutcome(footprint, golden=stages._get_reference_outputs(files).golden)

    monkeypatch.setattr(VerificationStages, "_simulate_and_verify", prove)


def check_on_user_samples(
    case: Case, compiler: Compiler, cache: Path, store: MemoryStore | None = None
) -> SampleCheck:
    outcome, store, job = build_case(case, compiler, cache, store)
    registry = CompilerRegistry({job.compiler: compiler}, {})
    bench = BuildTools(registry, store, LocalSigner.generate(), cache, Silent())
    file = UserFile.of(encode_npz(case.samples), "samples.npz")
    work = plan_sample_check(outcome.archive_digest, job, [file], "test", bench)
    return work.load_or_compute(bench.store)
