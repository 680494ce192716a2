"""A simulated farm whose jobs end with a step that finishes the winner, and that step's files."""

from __future__ import annotations

from tests.support.scheduler.world import Worker, World, built, ended, request
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.job.jobs import Outcome
from tinymlaas.contract.job.pool_messages import TaskStatus
from tinymlaas.scheduler.runtime.finisher_work import StoreResult
from tinymlaas.storage import keys

ARCHIVE = keys.module_archive(sha256(b"archive"))
IMAGE = keys.module_image(sha256(b"archive"), sha256(b"image"))
ENVELOPE = keys.module_envelope(sha256(b"archive"), "1" * 64)
FILES = {ARCHIVE: b"archive", IMAGE: b"image", ENVELOPE: b"envelope"}
RESULT = StoreResult(
    tenant="a", job_id="1", record=b"\xff{}", module=ARCHIVE.sha256, signers=("1" * 64,)
)


BUILT = "e" * 64


class Finishing(World):
    """Its workers know the last step, which ends with `status`."""

    status = TaskStatus.DONE
    notes: tuple[str, ...] = ()

    def _done(self, worker: Worker) -> None:
        task = worker.task
        if task.work.kind == "build":
            report = built(task).report.model_copy(update={"built_digest": BUILT})
            self.outcomes[task.action] = Outcome(report=report, archive_digest=BUILT)
        if task.work.kind != "finish":
            super()._done(worker)
        elif self.status is TaskStatus.DONE:
            digest = sha256(task.work.facts.model_dump_json().encode())
            named = {"action_digest": task.action, "module_digest": digest, "reasons": self.notes}
            report = self.outcomes[task.work.job.action_digest].report.model_copy(update=named)
            self.outcomes[task.action] = Outcome(report=report, archive_digest=digest)
            self.end(worker, TaskStatus.DONE, outcome=self.outcomes[task.action])
        else:
            status, self.status = self.status, TaskStatus.DONE
            self.end(worker, status, reasons=("no space left",))

    def list_kinds(self) -> list[str]:
        return [task.work.kind for _, _, task in self.started]

    def run_job(self, job_id: str, **order: object):
        self.events.clear()
        self.submit(request("a", job_id, **order))
        return ended(self)[0]
