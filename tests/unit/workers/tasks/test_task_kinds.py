"""Tests the table of kinds of work, and the adapter between it and the released messages."""

from __future__ import annotations

import json
import threading
from dataclasses import replace
from fnmatch import fnmatch
from pathlib import Path
from typing import Any
from unittest.mock import Mock, patch

import pytest

from tests.support.scheduler.facts import BOARD
from tests.support.scheduler.world import World, request
from tinymlaas.contract.base import Model
from tinymlaas.contract.job import task_kinds as kinds
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.pool_messages import (
    BuildTask,
    Compressing,
    ModelFile,
    NamedTask,
    PoolTask,
    TaskEnd,
    TaskEnded,
    TaskSent,
    TaskStatus,
    TimeTask,
)
from tinymlaas.contract.job.task_adapter import decode_result, decode_task, encode_task
from tinymlaas.contract.job.training import Training, TrainingGoal
from tinymlaas.contract.module.compression import Goal
from tinymlaas.contract.module.timing import Times
from tinymlaas.contract.progress import Silent
from tinymlaas.contract.wire import parse
from tinymlaas.module.signing.authenticated_store import AuthenticatedStore
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.scheduler.phases.base import JobPhase
from tinymlaas.scheduler.phases.lifecycle import SEQUENCE, Step
from tinymlaas.scheduler.rules.plan import Phase
from tinymlaas.scheduler.work_items import WorkItem
from tinymlaas.storage import keys, rights
from tinymlaas.storage.finished_work import read_input_digests
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.storage.observed import ObservedStore
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.tasks.execution import execute_task
from tinymlaas.workers.tasks.handlers import HANDLERS, handles
from tinymlaas.workers.tasks.task_end import validate_task_end

FILE = ModelFile(digest="a" * 64)
QUANTISED: dict[str, Any] = {"model": FILE, "samples": FILE, "activations": "int8"}
TRAIN = kinds.TrainTask(recordings=FILE, goal=TrainingGoal(asked=Training(), target=BOARD))
COMPARE = kinds.CompareTask(model=FILE, shapes={}, samples=(FILE,), sensor=None)
ORIGINAL = kinds.RunOriginalTask(**QUANTISED, compressing=Compressing())
COMPRESS = kinds.CompressTask(**QUANTISED, compressing=Compressing(goal=Goal()))
DISTIL = kinds.CompressTask(**QUANTISED, compressing=Compressing(goal=Goal(), student=FILE))


@pytest.fixture
def tools(tmp_path: Path) -> BuildTools:
    unused: Any = None
    return BuildTools(unused, MemoryStore(), unused, tmp_path, Silent())


def test_every_kind_has_a_handler() -> None:
    assert set(HANDLERS) == set(kinds.KINDS.values())


@pytest.mark.parametrize(
    ("task", "released_kind", "released_field", "label", "is_long"),
    [
        (TRAIN, "inspect", "training", "train", True),
        (COMPARE, "inspect", "compare_on", "inspect", False),
        (ORIGINAL, "quantise", "compressing", "evaluate", False),
        (COMPRESS, "quantise", "compressing", "compress", True),
        (DISTIL, "quantise", "compressing", "train", True),
    ],
)
def test_kinds_that_share_a_message_keep_their_released_form_and_label(
    task: Model, released_kind: str, released_field: str, label: str, is_long: bool
) -> None:
    sent = encode_task(task)
    assert sent.kind == released_kind
    assert released_field in sent.model_dump()
    assert decode_task(sent) == (kinds.kind_of(task), task)
    item = WorkItem.of(task, "prepare", "1")
    assert (item.label, item.is_long) == (label, is_long)


def test_a_build_is_read_from_the_named_task_that_release_0_7_may_send() -> None:
    sent = json.loads((Path(__file__).parents[4] / "docs/reference/examples.json").read_text())
    example = next(x for x in sent.values() if x.get("type") == TaskSent.TYPE)
    build = parse(json.dumps(example).encode(), TaskSent).data.work
    assert isinstance(build, BuildTask)
    named = NamedTask(name="build", inputs=build.model_dump_json())
    assert decode_task(named) == (kinds.BUILD, build)


@pytest.mark.parametrize("name", ["of-the-future", "build"])
def test_a_task_of_an_unknown_kind_fails_with_advice(name: str, tools: BuildTools) -> None:
    work = NamedTask(name=name, inputs="{}")
    task = PoolTask(task_id="a" * 32, action="b" * 64, pool="p", service="1", seconds=1, work=work)
    end = execute_task(task, "worker", tools)
    assert end.status is TaskStatus.FAILED
    assert end.reasons == (f"the workers of pool p cannot do '{name}': upgrade them",)


class CountWordsTask(Model):
    text: str


@patch.dict(kinds.KINDS)
@patch.dict(HANDLERS)
@patch.dict(SEQUENCE)
def test_a_new_kind_needs_only_its_declaration_and_its_handler(tools: BuildTools) -> None:
    count_words = kinds.declare(kinds.TaskKind("count-words", CountWordsTask, int, lane="long"))

    @handles(count_words)
    def _count(work: CountWordsTask, *_: object) -> int:
        return len(work.text.split())

    counts = {}

    class UseNewKind(JobPhase):
        def start(self) -> None:
            self.wait_for(self.shared.pools.work_item(CountWordsTask(text="a b c")), self.on_end)

        def on_end(self, _: WorkItem, end: TaskEnd) -> None:
            counts[self.job.tenant] = decode_result(count_words, end)

    SEQUENCE[Phase.COMPARING] = Step(UseNewKind)
    world = World()
    world.submit(request("a", "1"))
    world.submit(request("b", "1"))
    world.settle()
    ((_, worker, task),) = world.started  # the two jobs share it
    assert world.core.actions.is_long(task.action)

    end = validate_task_end(execute_task(task, worker, tools), task, worker, tools.store)
    received = parse(TaskEnded(id="1", source="test", data=end).to_json(), TaskEnded).data
    (busy,) = (each for each in world.workers if each.task)
    world.end(busy, received.status, result=received.result)
    world.run()
    assert counts == {"a": 3, "b": 3}
    assert [each.data.state for each in world.events] == [JobState.DONE, JobState.DONE]


class ReadFilesTask(Model):
    files: tuple[ModelFile, ...]


@pytest.mark.parametrize(
    ("pool", "role", "result"),
    [
        ("prepare", rights.for_prepare_pool(), 7),
        ("tvm", rights.worker_rights("tvm"), CountWordsTask(text="7")),
    ],
)
@patch.dict(kinds.KINDS)
@patch.dict(HANDLERS)
def test_the_result_of_a_new_kind_is_stored_and_authenticated(
    pool: str, role: rights.Rights, result: object, tools: BuildTools
) -> None:
    kind = kinds.declare(kinds.TaskKind("read-files", ReadFilesTask, type(result)))
    handler = Mock(return_value=result)
    handles(kind)(handler)
    bucket = tools.store
    tools = replace(tools, store=AuthenticatedStore(bucket, LocalSigner.generate()), pool=pool)

    def run(*files: ModelFile) -> int:
        work = encode_task(ReadFilesTask(files=files))
        task = PoolTask(
            task_id="a" * 32, action="b" * 64, pool=pool, service="1", seconds=1, work=work
        )
        assert decode_result(kind, execute_task(task, "worker", tools)) == result
        return handler.call_count

    assert (run(FILE), run(FILE)) == (1, 1)
    (key,) = (each.key for each in bucket.list())
    assert any(fnmatch(key.path, pattern) for pattern in role.write)
    assert read_input_digests(bucket.get(key)) == {FILE.digest}
    bucket.overwrite(key, bucket.get(key).replace(b"7", b"8", 1))
    assert (run(FILE), run(FILE, FILE)) == (2, 3)


def test_a_tasks_result_and_inputs_are_read_together_and_once(tools: BuildTools) -> None:
    modules = ("1" * 64, "2" * 64)
    times = Times(milliseconds=dict.fromkeys(modules, 1.0))
    tools.store.overwrite(keys.timings_key(tools.pool, modules), times.model_dump_json().encode())
    all_at_once = threading.Barrier(3, timeout=60)
    tools = replace(tools, store=ObservedStore(tools.store, lambda *_: None, all_at_once.wait))
    work = TimeTask(modules=modules)
    task = PoolTask(task_id="a" * 32, action="b" * 64, pool="p", service="1", seconds=1, work=work)
    end = execute_task(task, "worker", tools, is_store_distant=True)
    assert (decode_result(kinds.TIME, end), all_at_once.broken) == (times, False)
