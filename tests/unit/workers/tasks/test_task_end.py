"""What a task's process says is held against the task: it may have been taken over."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.workers.tasks.build_tasks import build_task
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import StoreError
from tinymlaas.contract.job.jobs import Inspection, Outcome
from tinymlaas.contract.job.pool_messages import PoolTask, TaskEnd, TaskStatus
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus
from tinymlaas.storage import keys
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.workers.tasks.task_end import validate_task_end

ZIP = b"archive"
TASK = build_task("cc")
WORKER = "cc@here"


def outcome(**changes: Any) -> Outcome:
    named: dict[str, Any] = {
        "compiler": "cc",
        "kernels": "k",
        "status": CandidateStatus.BUILT,
        "action_digest": TASK.action,
        "module_digest": sha256(ZIP),
    }
    digest = changes.pop("archive_digest", sha256(ZIP))
    return Outcome(report=CandidateReport(**{**named, **changes}), archive_digest=digest)


def end(task: PoolTask = TASK, **changes: Any) -> TaskEnd:
    named: dict[str, Any] = {
        "task_id": task.task_id,
        "action": task.action,
        "pool": task.pool,
        "worker": WORKER,
        "status": TaskStatus.DONE,
        "outcome": outcome(),
    }
    return TaskEnd(**{**named, **changes})


def store() -> MemoryStore:
    made = MemoryStore()
    made.put(keys.module_archive(sha256(ZIP)), ZIP)
    return made


def test_valid_task_result_passes_the_check() -> None:
    assert validate_task_end(end(), TASK, WORKER, store()) == end()
    refused = outcome(status=CandidateStatus.REJECTED, module_digest=None, archive_digest=None)
    assert validate_task_end(end(outcome=refused), TASK, WORKER, store()) == end(outcome=refused)
    broken = end(status=TaskStatus.FAILED, reasons=("no",), outcome=None)
    assert validate_task_end(broken, TASK, WORKER, store()) == broken


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"task_id": "f" * 32}, "another task"),
        ({"action": "f" * 64}, "another task"),
        ({"pool": "tvm"}, "another task"),
        ({"worker": "else@where"}, "another task"),
        ({"outcome": outcome(action_digest="f" * 64)}, "another action"),
        ({"outcome": outcome(compiler="tvm")}, "another action"),
        ({"outcome": outcome(module_digest="f" * 64)}, "another action"),
        (
            {"outcome": outcome(module_digest="f" * 64, archive_digest="f" * 64)},
            "does not match its digest",
        ),
        ({"accuracy": 1.0}, "wrong kind"),
        (
            {"inspection": Inspection.model_construct(source_digest="0" * 64), "outcome": None},
            "wrong kind",
        ),
    ],
)
def test_mismatched_task_result_becomes_a_failure(changes: dict[str, Any], reason: str) -> None:
    said = end().model_copy(update=changes)
    found = validate_task_end(said, TASK, WORKER, store())
    assert found.status is TaskStatus.FAILED
    assert reason in found.reasons[0]
    assert (found.outcome, found.accuracy, found.inspection) == (None, None, None)
    own = (TASK.task_id, TASK.action, TASK.pool, WORKER)
    assert (found.task_id, found.action, found.pool, found.worker) == own


def test_module_that_does_not_match_its_digest_is_detected() -> None:
    made = store()
    made._objects[keys.module_archive(sha256(ZIP))] = b"another"
    assert "does not match its digest" in validate_task_end(end(), TASK, WORKER, made).reasons[0]


def test_store_outage_during_the_result_check_causes_a_retry() -> None:
    class Away(MemoryStore):
        def get(self, key: keys.Key) -> bytes:
            raise StoreError("away")

    assert validate_task_end(end(), TASK, WORKER, Away()).status is TaskStatus.RETRY
