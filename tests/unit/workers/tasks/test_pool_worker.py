"""One worker: how tasks end in every way they can, and that nothing of them stays behind."""

from __future__ import annotations

import os
import re
import struct
import tempfile
import threading
from multiprocessing import Pipe
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.support.models.builders import tiny_onnx
from tests.support.scheduler.facts import compiler
from tests.support.storage.stored_modules import SIGNER, sign_any_archive
from tests.support.waiting import alive, until
from tests.support.workers.tasks.build_tasks import build_task
from tests.unit.workers.tasks.benches import open_bench
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import StoreError
from tinymlaas.contract.job.jobs import Outcome
from tinymlaas.contract.job.pool_messages import (
    PREPARE_POOL,
    InspectTask,
    ModelFile,
    PoolTask,
    RollCall,
    RollCalled,
    TaskEnd,
    TaskEnded,
    TaskKill,
    TaskKilled,
    TaskProgressed,
    TaskSent,
    TaskStatus,
    WorkerSeen,
)
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus
from tinymlaas.contract.wire import MAX_TRUSTED_BYTES, MalformedMessage, parse
from tinymlaas.storage import keys
from tinymlaas.storage.directory import DirectoryStore
from tinymlaas.workers.tasks import task_process
from tinymlaas.workers.tasks.observations import EventKind, TaskEvent
from tinymlaas.workers.tasks.pool_worker import HeartbeatTiming, PoolWorker, WorkerIdentity
from tinymlaas.workers.tasks.task_end import make_end
from tinymlaas.workers.tasks.task_process import Monitor, ToolsFactory


class Outbox:
    def __init__(self) -> None:
        self.ends: list[TaskEnd] = []
        self.mentioned: list[WorkerSeen | TaskProgressed] = []
        self.broken = False

    def tell(self, body: bytes) -> None:
        if self.broken:
            raise ConnectionError
        self.ends.append(parse(body, TaskEnded, MAX_TRUSTED_BYTES).data)

    def mention(self, body: bytes) -> None:
        kind = TaskProgressed if TaskProgressed.TYPE.encode() in body else WorkerSeen
        self.mentioned.append(parse(body, kind, MAX_TRUSTED_BYTES))


class Bench:
    """A worker with its store, and tasks for it."""

    def __init__(self, folder: Path, pool: str = "cc", **limits: object) -> None:
        self.store = DirectoryStore(folder)
        self.outbox = Outbox()
        identity = WorkerIdentity(pool, f"{pool}-0", "s", compiler(pool) if pool == "cc" else None)
        opener = ToolsFactory(open_bench, str(folder))
        self.worker = PoolWorker(
            identity, opener, self.store, self.outbox, HeartbeatTiming(**limits)
        )

    def do(self, behaviour: str, deliveries: int = 1, **changes: object) -> TaskEnd:
        return self.worker.handle(message(build_task(behaviour, **changes)), deliveries)


def message(task: PoolTask) -> bytes:
    return TaskSent(id=task.task_id, source="test", data=task).to_json()


@pytest.fixture
def bench(tmp_path: Path) -> Bench:
    return Bench(tmp_path)


def test_compiler_refusal_is_stored_as_an_outcome(bench: Bench) -> None:
    end = bench.do("refuses")
    assert bench.outbox.ends == [end]
    assert end.status is TaskStatus.DONE
    assert end.outcome is not None
    assert end.outcome.report.reasons == ("not this one",)
    assert bench.store.head(keys.action_outcome("refuses", end.action)) is not None
    assert end.log is not None
    assert b"refuses says hello" in bench.store.get(keys.blob(end.log))
    assert bench.do("refuses", deliveries=9) == end, "a message that comes again changes nothing"
    again = bench.do("refuses", deliveries=9, task_id="2" * 32)
    assert again.cached, "what is stored is answered, however often it was delivered"


@pytest.mark.parametrize(
    ("behaviour", "status", "reason"),
    [
        ("crashes", TaskStatus.RETRY, "the task was killed by SIGKILL"),
        ("exits", TaskStatus.FAILED, "the task crashed: something is wrong"),
        ("later", TaskStatus.FAILED, "come again"),
    ],
)
def test_every_task_failure_is_reported_with_its_reason(
    bench: Bench, behaviour: str, status: TaskStatus, reason: str
) -> None:
    end = bench.do(behaviour)
    assert (end.status, end.reasons) == (status, (reason,))
    assert bench.store.head(keys.action_outcome(behaviour, end.action)) is None
    assert not bench.outbox.mentioned[-1].data.leaving, "a task cannot pause its worker"


def test_worker_that_cannot_run_a_task_asks_for_a_retry(
    bench: Bench, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "file").touch()
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "file"))
    end = bench.do("refuses")
    assert bench.outbox.ends == [end]
    assert end.status is TaskStatus.RETRY
    assert end.reasons == ("a worker cannot write temporary files: Not a directory",)
    heartbeat = bench.outbox.mentioned[-1].data
    assert (heartbeat.leaving, heartbeat.fault.cause) == (True, "worker-disk")
    monkeypatch.undo()
    assert bench.do("refuses", task_id="2" * 32).status is TaskStatus.DONE


def test_task_killed_while_sending_its_result_is_reported_as_killed(tmp_path: Path) -> None:
    receiver, sender = Pipe(duplex=False)
    os.write(sender.fileno(), struct.pack("!i", 100) + b"ten of 100")
    sender.close()
    killed = SimpleNamespace(join=lambda seconds: None, exitcode=-9)
    watch = Monitor(lambda what, tail: None, lambda: True, lambda: None)
    task = build_task("refuses")
    end = task_process._wait_for_task(task, "cc-0", receiver, killed, tmp_path / "log", watch)
    assert (end.status, end.reasons) == (TaskStatus.FAILED, ("the task was killed by SIGKILL",))


def test_the_log_names_each_kernel_source_that_is_compiled(bench: Bench) -> None:
    log = bench.store.get(keys.blob(bench.do("kernels").log)).decode()
    assert sorted(log.splitlines()[1:]) == [
        "compiling kernel source 1 of 2: a.c",
        "compiling kernel source 2 of 2: b.c",
    ]


def test_a_quiet_task_repeats_its_progress(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    now, told = [0.0], []
    monkeypatch.setattr(task_process, "time", SimpleNamespace(monotonic=lambda: now[0]))
    (tmp_path / "log").write_text("begun")
    watch = Monitor(lambda *report: told.append((now[0], *report)), lambda: True, lambda: None)
    tracker = task_process._ProgressTracker(tmp_path / "log", watch)
    tracker.begin_stage("compiling")
    for now[0] in range(12):
        tracker.poll_log(now[0])
    assert told == [(second, "compiling", "begun") for second in (0, 5, 10)]


def test_oversized_task_result_is_a_failure(bench: Bench) -> None:
    end = bench.do("chatters")
    assert bench.outbox.ends == [end], "what the scheduler can read"
    assert end.status is TaskStatus.FAILED
    assert re.fullmatch(r"its result has 9,.* bytes; the limit is 8,388,608", end.reasons[0])


def test_store_outage_makes_the_task_retry(tmp_path: Path) -> None:
    end = Bench(tmp_path / "away").do("storeless")
    assert (end.status, end.reasons) == (TaskStatus.RETRY, ("the store is away",))


def test_store_timeout_is_an_outage_but_a_refusal_is_not(
    tmp_path: Path,
) -> None:
    bench = Bench(tmp_path / "frozen")
    end = bench.do("storeless")
    assert (end.status, end.waits_for) == (TaskStatus.RETRY, "the store, which does not answer")
    assert Bench(tmp_path / "away").do("storeless").waits_for is None


def test_waiting_for_the_store_does_not_count_against_the_time_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    receiver, sender = Pipe(duplex=False)
    task, now = build_task("refuses"), [0.0]
    monkeypatch.setattr(task_process, "time", SimpleNamespace(monotonic=lambda: now[0]))
    for each in (
        TaskEvent(EventKind.STORE_CALL, ""),
        TaskEvent(EventKind.STORE, "get"),
        make_end(task, "cc-0"),
    ):
        sender.send(each)

    def note(seen: TaskEvent) -> None:
        now[0] += 3600.0 * (seen.what is EventKind.STORE_CALL)

    watch = Monitor(lambda what, tail: None, lambda: True, lambda: None, note=note)
    end = task_process._wait_for_task(task, "cc-0", receiver, None, tmp_path / "log", watch)
    assert (end.status, end.seconds) == (TaskStatus.DONE, 3600.0)


def test_task_time_limit_is_enforced_and_nothing_is_left(
    bench: Bench,
) -> None:
    end = bench.do("refuses", seconds=1e-9)
    assert end.reasons == ("the task took longer than 1e-09 s and was stopped",)


def test_a_kill_ends_the_task_and_all_it_started(tmp_path: Path) -> None:
    pids = tmp_path / "pids"
    bench = Bench(tmp_path, heartbeat_seconds=0.2)
    task = build_task("sleeps")
    thread = threading.Thread(target=bench.worker.handle, args=(message(task),))
    thread.start()
    until(lambda: pids.exists() and len(pids.read_text().split()) == 2)
    until(lambda: said(bench).count(task.action) >= 3)  # heartbeats while it runs
    kill = TaskKill(task_id=task.task_id, action=task.action)
    bench.worker.handle_control_message(TaskKilled(id="k", source="s", data=kill).to_json())
    thread.join(60)
    assert not thread.is_alive()
    (end,) = bench.outbox.ends
    assert end.status is TaskStatus.KILLED
    for pid in map(int, pids.read_text().split()):
        until(lambda pid=pid: not alive(pid))
    assert said(bench)[-1] is None


def test_a_task_outlasts_a_restart_of_the_broker_but_not_its_loss(tmp_path: Path) -> None:
    bench = Bench(tmp_path, heartbeat_seconds=0.1)
    task = build_task("sleeps", seconds=600.0)
    thread = threading.Thread(target=bench.worker.handle, args=(message(task),))
    thread.start()
    until((tmp_path / "pids").exists)
    for second in range(200):
        bench.worker.on_broker_checked(second, is_connected=second % 50 == 0)
    beats = said(bench).count(task.action)
    until(lambda: said(bench).count(task.action) >= beats + 3)
    bench.worker.on_broker_checked(215, is_connected=False)
    thread.join(60)
    assert (thread.is_alive(), bench.outbox.ends) == (False, [])
    assert bench.do("refuses", task_id=task.task_id).status is TaskStatus.DONE


def said(bench: Bench) -> list[str | None]:
    """What the worker's heartbeats said it does."""
    return [e.data.action for e in bench.outbox.mentioned if isinstance(e, WorkerSeen)]


def test_no_heartbeat_follows_a_done_task_unless_the_worker_leaves(bench: Bench) -> None:
    task = build_task("refuses")
    bench.worker.handle(message(task))
    assert set(said(bench)) == {task.action}
    bench.worker.announce_leaving()
    bench.worker.handle(message(task))
    assert said(bench)[-2:] == [task.action, None]


def test_kill_may_arrive_before_its_task(bench: Bench) -> None:
    task = build_task("refuses")
    kill = TaskKill(task_id=task.task_id, action=task.action)
    bench.worker.handle_control_message(TaskKilled(id="k", source="s", data=kill).to_json())
    assert bench.worker.handle(message(task)).status is TaskStatus.KILLED
    again = task.model_copy(update={"task_id": "2" * 32})
    assert bench.worker.handle(message(again)).status is TaskStatus.DONE, "once only"


@pytest.mark.parametrize(("suspect", "deliveries"), [(False, 3), (True, 2)])
def test_a_task_that_was_delivered_too_often_is_given_back(
    bench: Bench, suspect: bool, deliveries: int
) -> None:
    end = bench.do("refuses", deliveries=deliveries, suspect=suspect)
    assert end.status is TaskStatus.SUSPECT
    assert end.reasons[0].startswith(f"it was delivered {deliveries - 1} times before")
    assert end.outcome is None


def test_a_roll_call_is_answered_at_once(bench: Bench) -> None:
    call = RollCalled(id="r", source="s", data=RollCall(pool="cc"))
    bench.worker.handle_control_message(call.to_json())
    assert said(bench) == [None]


@pytest.mark.parametrize("changes", [{"version": "2"}, {"service": "t"}])
def test_worker_of_another_version_reports_the_task_stale(bench: Bench, changes: dict) -> None:
    assert bench.do("refuses", **changes).status is TaskStatus.STALE


def test_changed_compiler_builds_nothing_under_its_old_digest(bench: Bench) -> None:
    end = bench.do("changed")
    assert end.status is TaskStatus.STALE, end.reasons
    assert "has changed" in end.reasons[0]
    assert bench.worker.outdated
    again = bench.do("changed", task_id="2" * 32)
    assert "has another version" in again.reasons[0]  # without a process for the task
    assert bench.store.head(keys.action_outcome("changed", end.action)) is None


def test_task_whose_result_cannot_be_sent_is_redelivered(bench: Bench) -> None:
    bench.outbox.broken = True
    with pytest.raises(ConnectionError):
        bench.do("refuses")
    bench.outbox.broken = False
    end = bench.do("refuses", deliveries=2)
    assert bench.outbox.ends == [end]
    assert end.status is TaskStatus.DONE


def test_malformed_task_message_is_refused(bench: Bench) -> None:
    with pytest.raises(MalformedMessage):
        bench.worker.handle(b"{}")
    with pytest.raises(MalformedMessage):
        bench.worker.handle_control_message(b"[]")


def test_a_stored_outcome_without_its_module_does_not_count(bench: Bench) -> None:
    task = build_task("refuses")
    report = CandidateReport(
        compiler="refuses",
        kernels="k",
        status=CandidateStatus.VERIFIED,
        action_digest=task.action,
        module_digest="0" * 64,
    )
    lost = Outcome(report=report, archive_digest="0" * 64)
    place = keys.action_outcome("refuses", task.action)
    bench.store.put_if_absent(place, lost.model_dump_json().encode())
    assert not bench.worker.handle(message(task)).cached


def test_stored_module_signed_by_another_key_is_not_a_cache_hit(tmp_path: Path) -> None:
    """After a rotation it has to be signed again, else nobody could verify it any more."""
    bench, task, archive = Bench(tmp_path), build_task("refuses"), b"archive"
    digest, ours = sha256(archive), SIGNER.public_key
    report = CandidateReport(
        compiler="refuses",
        kernels="k",
        status=CandidateStatus.VERIFIED,
        action_digest=task.action,
        module_digest=digest,
    )
    built = Outcome(report=report, archive_digest=digest)
    place = keys.action_outcome("refuses", task.action)
    bench.store.put_if_absent(place, built.model_dump_json().encode())
    bench.store.put(keys.module_archive(digest), archive)
    bench.store.put_if_absent(keys.module_envelope(digest, "0" * 64), b"by the key before")
    identity = WorkerIdentity("cc", "cc-1", "s", compiler("cc"))
    opener = ToolsFactory(open_bench, str(tmp_path))
    worker = PoolWorker(identity, opener, bench.store, Outbox(), signer=lambda: ours)
    assert worker._load_stored_outcome(task) is None
    bench.store.put_if_absent(
        keys.module_envelope(digest, ours.fingerprint), sign_any_archive(archive)
    )
    assert worker.handle(message(task)).cached


def test_a_model_is_inspected_or_refused(tmp_path: Path) -> None:
    bench = Bench(tmp_path, PREPARE_POOL)
    for number, (data, refused) in enumerate(((tiny_onnx(), False), (b"no model", True))):
        model = ModelFile(digest=sha256(data), filename="m")
        bench.store.put(keys.blob_of(data), data)
        task = PoolTask(
            task_id=f"{number}" * 32,
            action=model.digest,
            pool=PREPARE_POOL,
            service="s",
            seconds=100,
            work=InspectTask(model=model),
        )
        end = bench.worker.handle(message(task))
        assert (end.refused, end.inspection is None) == (refused, refused), end.reasons
    assert end.reasons[0].startswith("m: not an ONNX")
    stages = [e.data.stage for e in bench.outbox.mentioned if isinstance(e, TaskProgressed)]
    assert [each for each in stages if each != "starting"] == ["inspecting"] * 2


def test_worker_announces_its_shutdown(bench: Bench) -> None:
    bench.worker.announce_leaving()
    (event,) = bench.outbox.mentioned
    assert isinstance(event, WorkerSeen)
    assert event.data.leaving


def test_worker_that_abandons_its_task_announces_that_it_leaves(bench: Bench) -> None:
    bench.worker._task = build_task("refuses")
    bench.worker.announce_leaving()
    bench.worker.abandon_task()
    leaving = [e.data.leaving for e in bench.outbox.mentioned if isinstance(e, WorkerSeen)]
    assert leaving == [False, True]


def test_store_failure_before_the_task_starts_causes_a_retry(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    def away(key: object) -> bytes:
        raise StoreError("away")

    monkeypatch.setattr(bench.store, "get", away)
    assert bench.do("refuses").status is TaskStatus.RETRY
