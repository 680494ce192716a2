"""The private servers: state survives stop and crash, and nothing is left behind."""

from __future__ import annotations

import os
import queue
import re
import shutil
import socket
import stat
import time
import urllib.request
from pathlib import Path

import pika
import pytest
from prometheus_client.parser import text_string_to_metric_families

from tests.support import processes, running
from tests.support.seaweedfs import find_weed
from tinymlaas.broker.connection import connect
from tinymlaas.broker.consumer import Consumer, Subscription
from tinymlaas.contract.errors import Failure
from tinymlaas.contract.job.delivery import Delivery
from tinymlaas.farm.services import seaweedfs
from tinymlaas.farm.services.ports import COMPANION, reuse_or_pick_port
from tinymlaas.farm.services.process import ServerProcess
from tinymlaas.farm.services.rabbitmq import RabbitMQ
from tinymlaas.farm.services.seaweedfs import SeaweedFS
from tinymlaas.storage import keys
from tinymlaas.storage.s3 import open_s3

QUORUM = {"x-queue-type": "quorum"}


def processes_in(folder: Path) -> list[str]:
    """Command lines of processes that work in `folder` or name it."""
    seen = [
        (processes.command_line(pid), processes.working_folder(pid)) for pid in processes.pids()
    ]
    return [line for line, place in seen if place.startswith(str(folder)) or str(folder) in line]


def sockets(ports: tuple[int, ...]) -> list[Path]:
    """Those of the server with these ports, by kind: one that was killed with its owner may have
    left the socket of another kind at one of them.
    """
    kinds = zip(("master", "volume", "filer", "metrics", "s3"), ports, strict=True)
    paths = [Path(f"/tmp/seaweedfs-{kind}-grpc-{port + COMPANION}.sock") for kind, port in kinds]
    return [path for path in paths if path.exists()]


def put_message(url: str) -> None:
    with pika.BlockingConnection(pika.URLParameters(url)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("kept", durable=True, arguments=QUORUM)
        channel.basic_publish(
            "", "kept", b"hello", pika.BasicProperties(delivery_mode=2), mandatory=True
        )


def take_message(url: str) -> bytes:
    """Take the message with our own consumer: a quorum queue has no leader yet when the server is
    ready, and pika's blocking calls would then wait for ever.
    """
    bodies: queue.SimpleQueue[bytes] = queue.SimpleQueue()
    consumer = Consumer(url, "test", [Subscription("kept", 1)])

    def deliver(delivery: Delivery) -> None:
        consumer.ack(delivery.token)
        bodies.put(delivery.body)

    consumer.start(deliver)
    try:
        return bodies.get(timeout=60)
    finally:
        consumer.close()


@pytest.mark.slow
def test_rabbitmq_keeps_its_messages_through_a_crash(own_rabbitmq: RabbitMQ) -> None:
    url = own_rabbitmq.url
    put_message(url)
    time.sleep(2)  # RabbitMQ keeps the names of new quorum queues in memory for half a second
    own_rabbitmq.kill()
    own_rabbitmq.start()
    assert own_rabbitmq.url == url
    assert take_message(url) == b"hello"


def test_private_seaweedfs_leaves_nothing_behind(tmp_path: Path) -> None:
    folder = tmp_path / "s3"
    with SeaweedFS(folder) as server:
        ports = server._started_state.ports
        assert sockets(ports)
        server.kill()
        assert not sockets(ports)
        server.start()
        assert sockets(ports), "it is found on the same ports"
        server.kill()
    assert not sockets(ports)
    assert processes_in(tmp_path) == []
    assert stat.S_IMODE((folder / "s3.json").stat().st_mode) == 0o600


def test_seaweedfs_may_fill_its_disk_and_reports_its_room() -> None:
    server = running.seaweedfs()
    flags = processes.command_line(find_weed(server))
    (volume_mib,) = re.findall(r"volumeSizeLimitMB=(\d+)", flags)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
        server.metrics_url
    ) as page:
        values = {
            (sample.name.removeprefix("SeaweedFS_volumeServer_"), sample.labels.get("type")): (
                sample.value
            )
            for family in text_string_to_metric_families(page.read().decode())
            for sample in family.samples
        }
    disk_bytes = shutil.disk_usage(server._folder).total
    assert values["max_volumes", None] * (int(volume_mib) << 20) > disk_bytes
    assert values["resource", "all"] == disk_bytes
    assert 0 < values["resource", "free"] - values["resource", "avail"] <= disk_bytes / 10


def test_seaweedfs_repairs_the_hidden_objects_in_an_earlier_releases_log(tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    (tmp_path / "seaweedfs.log.1").write_text(  # a line of 4.48
        "E0105 14:33:34.665504 filer.go:316 request_id:f1ed592d create parent directories of "
        "/buckets/tinymlaas/jobs/a/j/result.json: mkdir /buckets/tinymlaas/jobs/a/j: persisting "
        "/buckets/tinymlaas/jobs/a/j : write data/filerldb2/00/1.log: no space left on device\n"
    )
    seaweedfs._note_hidden_objects(tmp_path)
    repairs = (tmp_path / "data" / "repairs").read_text()
    assert repairs == "/buckets/tinymlaas/jobs/a/j/result.json\n"


def test_seaweedfs_opens_a_folder_in_which_its_master_resumed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As the first release ran it. Each new bucket needs a volume whose number no older one has."""
    command, written = seaweedfs._server_command, []
    for number, more in enumerate((["-master.resumeState=true"], [])):
        monkeypatch.setattr(
            seaweedfs, "_server_command", lambda ports, more=more: command(ports) + more
        )
        with SeaweedFS(tmp_path) as server:
            for name, value in server.environment.items():
                monkeypatch.setenv(name, value)
            data = bytes([number]) * 100_000
            store = open_s3(f"bucket{number}", endpoint=server.endpoint)
            store.put(keys.blob_of(data), data)
            written.append((store, data))
            assert all(each.get(keys.blob_of(kept)) == kept for each, kept in written)


@pytest.fixture(scope="module")
def used(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, dict[str, str]]:
    """The folder and the variables of both servers, which have run and hold a message."""
    folder = tmp_path_factory.mktemp("both")
    with SeaweedFS(folder / "s3", "things") as store, RabbitMQ(folder / "rabbitmq") as broker:
        variables = {**broker.environment, **store.environment}
        assert len(processes_in(folder)) >= 3  # weed, the Erlang machine, its port mapper
        with pytest.raises(Failure, match="belong to a running process"):
            RabbitMQ(folder / "rabbitmq").start()
        put_message(variables["TINYMLAAS_AMQP_URL"])
    return folder, variables


def test_private_servers_export_their_variables_and_leave_nothing_behind(used) -> None:
    folder, variables = used
    assert sorted(variables) == [
        "AWS_ACCESS_KEY_ID",
        "AWS_DEFAULT_REGION",
        "AWS_SECRET_ACCESS_KEY",
        "TINYMLAAS_AMQP_URL",
        "TINYMLAAS_S3_BUCKET",
        "TINYMLAAS_S3_ENDPOINT",
    ]
    assert variables["TINYMLAAS_S3_BUCKET"] == "things"
    assert stat.S_IMODE((folder / "rabbitmq").stat().st_mode) == 0o700
    with pytest.raises(Failure, match="not started"):
        _ = RabbitMQ(folder / "rabbitmq").url
    assert processes_in(folder) == []


@pytest.mark.slow
def test_rabbitmq_keeps_its_messages_when_its_folder_is_moved(used, tmp_path: Path) -> None:
    """RabbitMQ's quorum queues remember the folder that they were made in."""
    folder = first = used[0] / "rabbitmq"
    try:
        for name in ('a "new" häuschen', "moved"):
            folder = folder.rename(tmp_path / name)
            with RabbitMQ(folder) as server, connect(server.url, "test") as connection:
                assert connection.channel().basic_get("kept", auto_ack=True)[2] == b"hello"
                put_message(server.url)
    finally:
        folder.rename(first)


def test_a_server_that_cannot_start_says_why(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(seaweedfs, "_server_command", lambda _: ["/bin/false"])
    with pytest.raises(Failure, match="ended while starting"):
        SeaweedFS(tmp_path).start()
    monkeypatch.undo()
    SeaweedFS(tmp_path)._hold.close()
    assert processes_in(tmp_path) == []


def test_saved_port_is_reused_while_it_is_free(tmp_path: Path) -> None:
    file = tmp_path / "scheduler.port"
    port = reuse_or_pick_port(file)
    assert reuse_or_pick_port(file) == port
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", port))
        taken.listen()
        assert reuse_or_pick_port(file) != port
    for odd in ("", "x", "80"):
        file.write_text(odd)
        assert reuse_or_pick_port(file) == int(file.read_text()) >= 11_000


def test_long_server_log_is_rotated(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tinymlaas.farm.services.process._MAX_LOG_BYTES", 1000)
    command = ["sh", "-c", "while :; do echo a line; sleep 0.01; done"]
    server = ServerProcess("talker", command, dict(os.environ), tmp_path)
    log, aside = tmp_path / "talker.log", tmp_path / "talker.log.1"
    server.start()
    try:
        deadline = time.monotonic() + 60
        while not aside.exists() or not log.stat().st_size:
            assert time.monotonic() < deadline
            server.rotate_log()
            time.sleep(0.05)
    finally:
        server.kill()
    assert aside.stat().st_size > 1000
    assert set(log.read_bytes().splitlines()) == {b"a line"}, "no hole where the old end was"
