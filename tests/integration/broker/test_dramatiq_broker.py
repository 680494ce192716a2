"""dramatiq on quorum queues, on a real RabbitMQ, with worker processes that are killed."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import dramatiq
import pika.exceptions
import pytest

from tests.integration.broker.helpers import count, opened, to
from tests.support.project.project import ROOT
from tests.support.waiting import until
from tinymlaas.broker.connection import connect
from tinymlaas.broker.dramatiq_broker import QuorumBroker, make_worker, task_message
from tinymlaas.broker.topology import Names, topology
from tinymlaas.farm.services.rabbitmq import RabbitMQ


@contextlib.contextmanager
def worker(url: str, queue: str, folder: Path) -> Iterator[subprocess.Popen[bytes]]:
    process = subprocess.Popen(
        [sys.executable, "-m", "tests.integration.broker.pool_worker", url, queue, str(folder)],
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        stderr=(folder / "stderr").open("ab"),
    )
    try:
        until(lambda: (folder / f"up.{process.pid}").exists() or process.poll() is not None)
        yield process
    finally:
        process.kill()
        process.wait()


def send(url: str, names: Names, *words: str) -> None:
    with opened(url) as publisher:
        for word in words:
            queue, body = task_message("p", word.encode(), names)
            publisher.publish_and_wait(to(queue, body), 60)


def given(folder: Path, word: str) -> list[str]:
    return sorted(path.name for path in folder.glob(f"{word}.*"))


def dead(url: str, names: Names) -> list[str]:
    found = []
    with connect(url, "test") as connection:
        channel = connection.channel()
        while (body := channel.basic_get(names.pool_dead_queue("p"), auto_ack=True)[2]) is not None:
            found.append(json.loads(body)["args"][0])
    return found


def test_dramatiq_broker_declares_the_queues_of_the_topology(amqp_url: str, names: Names) -> None:
    """Else RabbitMQ refuses the second of two declarations."""
    assert {queue.name for queue in topology(["p"], names).queues} >= {
        names.pool_queue("p"),
        names.pool_retry_queue("p"),
        names.pool_dead_queue("p"),
    }
    broker = QuorumBroker(amqp_url, "test")
    broker.declare_queue(names.pool_queue("p"), ensure=True)
    broker.close()


def test_dramatiq_version_matches_the_one_we_override() -> None:
    assert dramatiq.__version__ == "2.2.1"


def test_a_worker_fetches_one_task_and_publishes_with_confirms(amqp_url: str) -> None:
    broker = QuorumBroker(amqp_url, "test")
    made = make_worker(broker, "q")
    assert (made.queue_prefetch, made.worker_threads, broker.confirm_delivery) == (1, 1, True)
    assert made.delay_prefetch < 100
    broker.close()


def test_tasks_are_done_once_and_a_draining_worker_ends_its_task(
    amqp_url: str, names: Names, tmp_path: Path
) -> None:
    queue = names.pool_queue("p")
    with worker(amqp_url, queue, tmp_path) as process:
        send(amqp_url, names, *(f"ok {n}" for n in range(20)), "sleep", "ok later")
        until(lambda: bool(given(tmp_path, "sleep")))
        process.terminate()
        assert process.wait(60) == 0
    assert len(list(tmp_path.glob("ok_*"))) == 20
    assert [name for name in given(tmp_path, "sleep") if name.endswith(".done")]
    assert not given(tmp_path, "ok_later")
    assert count(amqp_url, queue) == 1


def test_worker_killing_task_sees_its_delivery_count_and_others_finish(
    amqp_url: str, names: Names, tmp_path: Path
) -> None:
    queue = names.pool_queue("p")
    send(amqp_url, names, "die", "ok")
    for _ in range(2):
        with worker(amqp_url, queue, tmp_path) as process:
            process.wait(60)
    with worker(amqp_url, queue, tmp_path):
        until(lambda: bool(given(tmp_path, "ok")))
        until(lambda: len(given(tmp_path, "die")) == 3)
        until(lambda: count(amqp_url, queue) == 0)
    assert [name.split(".")[1] for name in given(tmp_path, "die")] == ["0", "1", "2"]
    assert [name.split(".")[1] for name in given(tmp_path, "ok")] == ["0"]


def test_failing_task_is_retried_and_then_dead_lettered(
    amqp_url: str, names: Names, tmp_path: Path
) -> None:
    with worker(amqp_url, names.pool_queue("p"), tmp_path):
        send(amqp_url, names, "raise")
        until(lambda: count(amqp_url, names.pool_dead_queue("p")) == 1)
    assert len(given(tmp_path, "raise")) == 3
    assert dead(amqp_url, names) == ["raise"]


def test_undecodable_task_message_is_dead_lettered(
    amqp_url: str, names: Names, tmp_path: Path
) -> None:
    with worker(amqp_url, names.pool_queue("p"), tmp_path), opened(amqp_url) as publisher:
        publisher.publish_and_wait(to(names.pool_queue("p"), b"\xff not a task"), 30)
        until(lambda: count(amqp_url, names.pool_dead_queue("p")) == 1)
        send(amqp_url, names, "ok")
        until(lambda: bool(given(tmp_path, "ok")))


@pytest.mark.slow
def test_a_worker_loses_no_task_when_the_broker_is_restarted_and_then_killed_mid_task(
    own_rabbitmq: RabbitMQ, names: Names, tmp_path: Path
) -> None:
    url, queue = own_rabbitmq.url, names.pool_queue("p")
    with worker(url, queue, tmp_path) as process:
        send(url, names, "ok before")
        until(lambda: bool(given(tmp_path, "ok_before")))
        own_rabbitmq.restart()
        send(url, names, "ok after")
        until(lambda: bool(given(tmp_path, "ok_after")))
        send(url, names, "sleep 0")
        until(lambda: bool(given(tmp_path, "sleep_0")))
        own_rabbitmq.kill()
        own_rabbitmq.start()
        until(lambda: bool(list(tmp_path.glob("sleep_0.*.done"))))
        send(url, names, "ok last")
        until(lambda: bool(given(tmp_path, "ok_last")))
        until(lambda: count(url, queue) == 0)
        assert process.poll() is None
        process.terminate()  # killed, it might leave what it has done unacknowledged
        assert process.wait(60) == 0
    assert count(url, queue) == 0
    assert count(url, names.pool_dead_queue("p")) == count(url, names.pool_retry_queue("p")) == 0
    hands_dead_letters_over(url, names)


def hands_dead_letters_over(url: str, names: Names) -> None:
    """Wait until every queue of a broker that has just started does that.

    RabbitMQ 3.10 goes round in circles, and hears nobody, if a queue is deleted before.
    """
    queues = [
        each.name
        for each in topology(["p"], names).queues
        if each.arguments.get("x-dead-letter-strategy") == "at-least-once"
    ]
    assert queues
    kept = (names.pool_dead_queue("p"), names.dead_letters)
    before = sum(count(url, name) for name in kept)
    with connect(url, "test") as connection:
        channel = connection.channel()
        for queue in queues:
            channel.basic_publish("", queue, b"given up")
            give_up(channel, queue)
    until(lambda: sum(count(url, name) for name in kept) >= before + len(queues))


def give_up(channel: Any, queue: str) -> None:
    method, _, _ = next(channel.consume(queue, inactivity_timeout=60))
    channel.basic_nack(method.delivery_tag, requeue=False)
    channel.cancel()


def test_a_worker_whose_queue_is_gone_declares_it_anew(
    amqp_url: str, names: Names, tmp_path: Path
) -> None:
    """A broker that is killed right after a declaration may come back without the queue."""
    with worker(amqp_url, names.pool_queue("p"), tmp_path):
        send(amqp_url, names, "ok before")
        until(lambda: bool(given(tmp_path, "ok_before")))
        with connect(amqp_url, "test") as connection:
            connection.channel().queue_delete(names.pool_queue("p"))
        until(lambda: exists(amqp_url, names.pool_queue("p")))
        send(amqp_url, names, "ok after")
        until(lambda: bool(given(tmp_path, "ok_after")))


def exists(url: str, queue: str) -> bool:
    try:
        count(url, queue)
    except pika.exceptions.ChannelClosedByBroker:
        return False
    return True
