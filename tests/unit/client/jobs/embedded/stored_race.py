"""A race on this machine whose candidates are already stored."""

from __future__ import annotations

import threading
from pathlib import Path
from typing import Any

import pytest

from tests.support.scheduler.candidate_reports import report
from tests.support.scheduler.facts import compiler, inspection, summary
from tests.support.storage.stored_modules import sign_any_archive
from tinymlaas import Client
from tinymlaas.client.jobs.embedded import engine
from tinymlaas.contract.digest import digest_of, sha256
from tinymlaas.contract.errors import Failure
from tinymlaas.contract.job.jobs import CandidateJob, Outcome
from tinymlaas.contract.job.order import CompileOrder, Payload
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus
from tinymlaas.contract.tensors import DType
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.module.signing.result_keys import open_local_results
from tinymlaas.module.verify.replay import accuracy
from tinymlaas.scheduler.rules.candidate_jobs import BuildSettings, make_candidate_jobs
from tinymlaas.scheduler.work_items import inspection_hash
from tinymlaas.storage import keys
from tinymlaas.storage.finished_work import CachedWork
from tinymlaas.storage.keys import LOCAL_POOL
from tinymlaas.system import guardian
from tinymlaas.system.settings import Settings
from tinymlaas.targets import catalog
from tinymlaas.workers.compilers.registry import CompilerRegistry

BOARD = "nucleo-l4r5zi"
MODEL, DATA = b"model", b"labelled"
NAMES = ("aa", "bb", "cc", "dd")
SKIPPED, VERIFIED = CandidateStatus.SKIPPED, CandidateStatus.VERIFIED


class Described:
    """A compiler that is only asked what it is."""

    def __init__(self, name: str) -> None:
        self.describe = lambda: compiler(name)


class Signer(LocalSigner):
    new_key_report = None


class Race:
    """Four candidates that are stored. Judging takes as long as the race goes on, but `quick`."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, quick: int) -> None:
        self.settings = Settings(tmp_path / "store", tmp_path, tmp_path, ())
        self.store = open_local_results(self.settings)
        self.quick = quick
        self.judged: list[str] = []
        self.over, self.guard = threading.Event(), threading.Lock()
        signer = Signer.generate()
        self._keep(signer)
        found = CompilerRegistry({name: Described(name) for name in NAMES}, {})  # type: ignore[misc]
        monkeypatch.setattr(engine, "discover", lambda _: found)
        monkeypatch.setattr(engine, "UserSigner", lambda _: signer)
        monkeypatch.setattr(engine, "service_digest", lambda: "s")
        monkeypatch.setattr(engine.InProcessFarm, "check_labelled_samples", lambda *_: ())
        monkeypatch.setattr(accuracy, "plan_accuracy", self.plan_judging)
        monkeypatch.setattr(guardian.TaskProcessScope, "kill_all", lambda _: self.over.set())

    def _keep(self, signer: Signer) -> None:
        """Have the store know the model, and of each candidate but how often it is right."""
        static = b"static"
        facts = inspection(summary(Relu=DType.FLOAT32))
        facts = facts.model_copy(
            update={"static_digest": sha256(static), "source_digest": sha256(static)}
        )
        order = CompileOrder(tenant="t", model=Payload.of(MODEL, "t"), board=BOARD)
        self.store.put(keys.blob_of(static), static)
        inspector = inspection_hash(order, "s")[:40]
        self._put(keys.model_summary(sha256(MODEL), inspector), facts.model_dump_json())
        making = BuildSettings(catalog.get(BOARD).capability_class(), race=True)
        for job in make_candidate_jobs(
            facts, [compiler(name) for name in NAMES], making, lambda _: "s"
        ):
            assert isinstance(job, CandidateJob)
            module = job.compiler.encode()
            named = {"action_digest": job.action_digest, "module_digest": sha256(module)}
            stored = report(VERIFIED, 9, 9, 9, job.compiler).model_copy(update=named)
            outcome = Outcome(report=stored, archive_digest=sha256(module))
            self.store.put(keys.module_archive(sha256(module)), module)
            place = keys.module_envelope(sha256(module), signer.public_key.fingerprint)
            self._put(place, sign_any_archive(module, signer).decode())
            self._put(
                keys.action_outcome(job.compiler, job.action_digest), outcome.model_dump_json()
            )

    def _put(self, key: keys.Key, text: str) -> None:
        assert self.store.put_if_absent(key, text.encode())

    def know(self, name: str) -> None:
        """Have the store know how often a module is right."""
        facts = {"module": sha256(name.encode()), "data": sha256(DATA), "service": "s"}
        found = accuracy.Accuracy(module=facts["module"], data=facts["data"], samples=1, accuracy=1)
        self._put(keys.accuracy(LOCAL_POOL, digest_of(facts)), found.model_dump_json())

    def plan_judging(
        self, module: str, data: UserFile, **_: object
    ) -> CachedWork[accuracy.Accuracy]:
        key = keys.accuracy(LOCAL_POOL, module)
        return CachedWork(
            key, accuracy.Accuracy, lambda: self.judge(module, data), keep=lambda _: False
        )

    def judge(self, module: str, data: UserFile) -> accuracy.Accuracy:
        with self.guard:
            self.judged.append(module)
            slow = len(self.judged) > self.quick
        if slow:
            assert self.over.wait(20), "the race waits for what it need not wait for"
            raise Failure("killed")
        return accuracy.Accuracy(module=module, data=data.digest, samples=1, accuracy=0.9)

    def run(self, **hurry: Any) -> list[CandidateReport]:
        with Client.local(self.settings) as client:
            done = client.submit(MODEL, BOARD, data=DATA, **hurry).result(60)
            return list(done.candidates)
